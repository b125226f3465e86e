"""Tests the page with hostile names, rare states, lost files and very many nodes."""

import re
import time
from contextlib import ExitStack
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from swarm import api
from swarm.manager.core.planning.explanation import explain
from swarm.model.messages import copy_with
from tests.support.cores.data_cluster import shop
from tests.support.cores.programs_cluster import NEVER, ProgramsCluster, service
from tests.support.dashboard.browser import press, take_pictures
from tests.support.dashboard.made_up_cluster import MadeUpCluster
from tests.support.waiting import until

MARKUP = '<img src=x onerror="document.body.remove()">'
RECORD_MAP_TEXTS = """window.drawn = new Set();
CanvasRenderingContext2D.prototype.fillText = (text) => drawn.add(text);"""


def test_markup_in_names_and_errors_is_shown_as_text(open_dashboard, tmp_path):
    with (
        MadeUpCluster(nodes=2, tasks=20, changes_per_s=0, text=MARKUP).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        name = quote(MARKUP, safe="")
        for path in ("", "services", f"services/{name}app-0", "nodes", f"nodes/{name}node-0"):
            page.goto(f"/{path}")
            expect(page.get_by_role("main")).to_contain_text(MARKUP)
            expect(page.locator("main img")).to_have_count(0)
        page.goto("/services/100%")
        expect(page.get_by_role("main")).to_contain_text('"100%" doesn\'t exist')


def test_stack_is_up_only_if_its_services_can_answer(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=2, tasks=0, changes_per_s=0)
    real = ProgramsCluster()
    for stack, image in {"migrated": "exits", "blocked": "crashes", "migrating": "runs"}.items():
        job = f"{stack}_migrate"
        real.deploy(stack, service(job, image, restart=NEVER), service(f"{stack}_web", after=job))
    real.deploy("unhealthy", service("unhealthy_web", "sickens"))
    real.deploy("weakened", service("weakened_web", "sickens:999", 2))
    exited = service("exited_web", "exits", port=8080, restart=NEVER)
    real.deploy("exited", service("exited_db"), exited)
    crashed = service("limping_mail", "crashes", restart=NEVER)
    real.deploy("limping", service("limping_web", port=8082), crashed)
    real.deploy("stopped", service("stopped_db"), service("stopped_web", replicas=0, port=8083))
    nightly = service("nightly_report", "exits", restart=NEVER)
    nightly.replicated_job.max_concurrent = nightly.replicated_job.total_completions = 1
    nightly.ClearField("update")
    nightly.annotations.labels["swarm.schedule"] = "0 3 * * *"
    real.deploy("nightly", nightly)
    real.deploy("finished", service("finished_script", "exits", restart=NEVER))
    nowhere = {"constraints": ["node.hostname==none"]}
    real.deploy("nowhere", service("nowhere_proxy", replicas=None, port=8081, placement=nowhere))
    real.deploy("deaf", service("deaf_web", port=8084))
    real.pass_time(2)
    deaf = copy_with(real.tasks(real.store.service_by_name("deaf_web").id)[0])
    (port,) = real.store.service(deaf.service_id).ports
    deaf.status.closed_ports.MergeFrom(api.ClosedPorts(targets=[port.target_port], are_all=True))
    real.propose(lambda draft: draft.replace(deaf))
    weak = real.tasks(real.store.service_by_name("weakened_web").id)[0]
    real.report(weak, api.TASK_STATE_RUNNING, health="unhealthy")
    made_up.add_rows(real.store, real.problems())
    word_by_stack = {
        "migrated": "Up",
        "blocked": "Down",
        "migrating": "Starting",
        "unhealthy": "Down",
        "weakened": "Up",
        "exited": "Down",
        "limping": "Partly down",
        "stopped": "Partly idle",
        "nightly": "Scheduled",
        "finished": "Idle",
        "nowhere": "Down",
        "deaf": "Down",
    }
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        attention = page.get_by_role("region", name="Needs attention")
        for name in ("blocked_migrate", "exited_web", "nowhere_proxy", "unhealthy_web"):
            expect(attention).to_contain_text(name)
        page.goto("/stacks")
        for stack, word in word_by_stack.items():
            expect(page.get_by_role("row", name=f"{stack} {word} ")).to_be_visible()


@pytest.mark.parametrize("file", ["store.js", "app.css"])
def test_page_loads_again_if_a_file_is_dropped(open_dashboard, tmp_path, file):
    with (
        MadeUpCluster(nodes=2, tasks=20, changes_per_s=0).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        # Only the reason "aborted" leaves the browser's console clean, which `open_page` checks.
        page.route(f"/static/{file}", lambda route: route.abort("aborted"), times=1)
        page.goto("/nodes", wait_until="commit")
        expect(page.get_by_role("banner")).to_have_css("display", "flex")
        expect(page.get_by_role("link", name="node-1")).to_be_visible()


@pytest.mark.parametrize("slow", ["/static/store.js", "/session*"])
def test_page_says_that_it_is_loading(open_dashboard, tmp_path, slow):
    made_up, held = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0), []
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.route(slow, lambda route: held.append(route))
        page.goto("/nodes", wait_until="commit")
        until(lambda: page.get_by_text("Loading…").is_visible() and held, saying="a waiting page")
        expect(page.get_by_text("Loading…")).to_be_visible()
        held[0].continue_()
        expect(page.get_by_role("link", name="node-1")).to_be_visible()
        expect(page.get_by_text("Loading…")).to_have_count(0)


def test_page_is_not_green_if_its_manager_is_silent(open_dashboard, tmp_path):
    with ExitStack() as manager:
        made_up = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0)
        env = manager.enter_context(made_up.serve(tmp_path / "s"))
        with open_dashboard(env) as page:
            expect(page.get_by_role("main")).to_contain_text("Nothing is broken.")
            manager.close()
            expect(page.get_by_role("main")).to_contain_text("The last report from a manager is")
            expect(page.locator(".stale .applications")).to_be_visible()


@pytest.mark.parametrize("name", ["blog_wordpress_", "documents_paperless_webserver_and_its_"])
def test_map_shows_long_names_in_full(open_dashboard, tmp_path, name):
    made_up = MadeUpCluster(nodes=3, tasks=20, changes_per_s=0, text=name)
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.add_init_script(RECORD_MAP_TEXTS)
        page.reload()
        until(lambda: f"{name}app-0.20" in page.evaluate("[...drawn]"), saying="the whole name")


def test_thousand_nodes_can_be_pointed_at_and_listed(open_dashboard, tmp_path):
    with (
        MadeUpCluster(nodes=1000, tasks=10_000, changes_per_s=50).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        expect(page.get_by_role("link", name="495 more")).to_be_visible()
        page.screenshot(path=tmp_path / "cells.png", full_page=True)
        page.get_by_role("application").hover(position={"x": 45, "y": 40})
        expect(page.locator(".marker")).to_contain_text("node-1: ready")

        page.get_by_role("link", name="Nodes").click()
        expect(page.get_by_role("table")).to_have_attribute("aria-rowcount", "1001")
        assert page.get_by_role("row").count() <= 61
        page.get_by_role("link", name="node-0", exact=True).first.press("End")
        expect(page.get_by_role("link", name="node-999")).to_be_focused()
        expect(page.get_by_role("link", name="node-999")).to_be_in_viewport()


def test_lists_say_that_they_are_loading(open_dashboard, tmp_path):
    made_up, at_ns = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0), time.time_ns()
    record = api.AuditRecord(number=1, at_ns=at_ns, result=api.AUDIT_RESULT_FAILED)
    record.details = "Run `swarmctl backup ls`."
    event = api.ClusterEvent(at_ns=at_ns, kind="service", action="update")
    event.attributes.update({"updatestate.old": "updating", "updatestate.new": "rollback_started"})
    audit, events = (made_up.answers_by_stream[name] for name in ("Audit", "Events"))
    events.append(api.EventsResponse())
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        main = page.get_by_role("main")
        page.goto("/audit")
        expect(main).to_contain_text(re.compile("Audit log.*Loading…"))
        audit += [api.AuditResponse(records=[record]), api.AuditResponse(last_number=1)]
        expect(main.locator(".badge.bad")).to_have_text("failed")
        expect(main.locator("td code")).to_have_text("swarmctl backup ls")
        page.get_by_label("Filter").fill(main.locator("td").first.inner_text()[:-3])
        expect(main.get_by_role("row", name="failed")).to_be_visible()
        page.get_by_label("Filter").fill("1999-")
        expect(main).to_contain_text("Nothing matches.")

        page.goto("/events")
        expect(main).to_contain_text(re.compile("Events.*Loading…"))
        events += [api.EventsResponse(events=[event]), api.EventsResponse(store_version=1)]
        expect(main).to_contain_text("Update updating → rollback started.")


def test_list_is_not_empty_before_all_rows_have_arrived(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0)
    made_up.may_finish.clear()
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env, waits=False) as page:
        expect(page.get_by_role("banner")).to_contain_text("admin")
        page.get_by_role("link", name="Secrets").click()
        expect(page.get_by_role("main")).to_have_text("Connecting to the managers. Loading…")
        made_up.may_finish.set()
        expect(page.get_by_role("main")).to_contain_text("There are no secrets or configs.")


def test_lost_manager_clears_the_drill_of_a_node(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=3, tasks=20, changes_per_s=0)
    made_up.reachable_by_manager |= {"second": True, "third": True}
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.goto("/nodes/node-1")
        result = page.get_by_text("No running service would stop.")
        press(page, "Run the drill")
        expect(result).to_be_visible()
        made_up.reachable_by_manager["third"] = False
        expect(page.get_by_text("The cluster has changed since the drill.")).to_be_visible()
        expect(result).to_have_count(0)
        press(page, "Run the drill")
        expect(result).to_be_visible()


def test_logout_without_a_network_forgets_the_key(open_dashboard, tmp_path):
    with (
        MadeUpCluster(nodes=2, tasks=20, changes_per_s=0).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        other_tab = page.context.new_page()
        other_tab.goto("/nodes")
        expect(other_tab.get_by_role("link", name="node-1")).to_be_visible()
        page.route("/session*", lambda route: route.abort("aborted"), times=1)
        press(page, "Log out")
        for tab in (page, other_tab):
            expect(tab.get_by_role("status")).to_have_text("You aren't logged in.")
        page.reload()
        expect(page.get_by_role("status")).to_have_text("You aren't logged in.")
        expect(page.get_by_role("main")).to_contain_text("run swarmctl ui again")


def test_dead_managers_are_unknown_without_a_quorum(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=3, tasks=20, changes_per_s=0)
    made_up.reachable_by_manager |= {node.id: False for node in made_up._nodes[1:]}
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.goto("/nodes")
        for name in ("node-0 ready", "node-1 unknown", "node-2 unknown"):
            expect(page.get_by_role("row", name=name)).to_be_visible()
        page.goto("/nodes/node-1")
        expect(page.get_by_role("main")).to_contain_text("This manager doesn't answer.")
        unknown = re.compile(r"The state of \d+ of 20 tasks is unknown")
        page.goto("/")
        expect(page.locator(".applications .badge")).to_have_text("Unknown")
        expect(page.locator(".applications")).to_contain_text(unknown)
        page.goto("/services")
        expect(page.get_by_role("row", name="app-0")).to_contain_text("?/20")
        expect(page.get_by_role("row", name="app-0")).to_contain_text(unknown)


def test_call_that_waits_or_fails_says_why(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0)
    with ExitStack() as manager:
        env = manager.enter_context(made_up.serve(tmp_path / "s"))
        with open_dashboard(env) as page:
            main = page.get_by_role("main")
            # The made-up manager has no method for a service's history.
            page.goto("/services/app-0")
            expect(main).to_contain_text(re.compile("History.*swarmd doesn't support"))
            page.goto("/services/app-0/logs")
            expect(main).to_contain_text("There are no lines yet.")
            manager.close()
            reason = re.compile("(no answer yet. |Follow|Audit log.*)Cannot connect to swarmd")
            page.get_by_label("Search the logs").fill("needle")
            expect(main).to_contain_text(reason)
            expect(main).not_to_contain_text("Searching…")
            page.get_by_role("link", name="Audit").click()
            expect(main.get_by_role("heading", name="Audit log")).to_be_visible()
            expect(main).to_contain_text(reason)
            expect(main).not_to_contain_text("Loading…")


def test_stuck_drain_says_why_and_offers_a_way_out(open_dashboard, tmp_path):
    made_up, real = MadeUpCluster(nodes=1, tasks=0, changes_per_s=0), shop()

    def drain(row: api.Node) -> None:
        row.spec.availability, row.spec.drain.max_unavailable = api.NODE_AVAILABILITY_DRAIN, 1

    real.change_node("a", drain)
    made_up.add_rows(real.store, [])
    request = api.ExplainRequest(node="a")
    made_up.answer_by_method["Explain"] = explain(real.store, request, real.now_ns)
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.goto("/nodes/a")
        for words in ("can't finish", "because their data is on a", "Choose Drain again to move"):
            expect(page.get_by_role("main")).to_contain_text(words)
        page.get_by_role("button", name="Drain", exact=True).click()
        expect(page.get_by_role("radio", name="Move them all")).to_be_checked()
        take_pictures(page, tmp_path / "drain")


def test_node_says_why_a_task_cannot_run_on_it(open_dashboard, tmp_path):
    made_up, real = MadeUpCluster(nodes=1, tasks=0, changes_per_s=0), shop()
    real.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    real.pass_time(12)
    made_up.add_rows(real.store, [])
    request = api.ExplainRequest(node="a")
    made_up.answer_by_method["Explain"] = explain(real.store, request, real.now_ns)
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
        page.goto("/nodes/a")
        line = "g_db 1 task can't run here, because this node is drained."
        expect(page.get_by_role("main")).to_contain_text(line)


def test_events_are_told_in_sentences(open_dashboard, tmp_path):
    made_up = MadeUpCluster(nodes=1, tasks=0, changes_per_s=0)
    run = "Run 11 succeeded at 2027-01-08 03:00:00 UTC."
    cases = [
        ("service", {"run": "11", "runstate": "succeeded", "schedule": run}, run),
        ("service", {"run": "12", "runstate": "failed"}, "Run 12 failed."),
        ("service", {"replicas.old": "1", "replicas.new": "2"}, "Replicas 1 → 2."),
        ("service", {"pending": ""}, "No task waits for a node any longer."),
        ("node", {"condition.old": "network"}, "It no longer reports a network fault."),
        ("node", {"condition.new": "disk"}, "It reports a full disk."),
        ("node", {"blocked.new": "true"}, "It gets no new tasks."),
        ("transfer", {"kind": "move", "to": "n3"}, "Move to n3."),
        ("task", {"error": "task: non-zero exit (3)", "exitCode": "3"}, "Exit code 3."),
        ("task", {"error": "task: unhealthy container"}, "Unhealthy container."),
        (
            "task",
            {"count": "4", "first": "2027-01-08T03:00:00Z"},
            "4 times since 2027-01-08 03:00:00.",
        ),
    ]
    events = [api.ClusterEvent(kind=kind, attributes=fields) for kind, fields, _ in cases]
    made_up.answers_by_stream["Events"].append(api.EventsResponse(events=events, store_version=1))
    with made_up.serve(tmp_path / "s") as env, open_dashboard(env, timezone_id="UTC") as page:
        page.goto("/events")
        for _, _, text in cases:
            expect(page.get_by_role("cell", name=text, exact=True)).to_be_visible()
