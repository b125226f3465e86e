"""A stack works only if its sites answer. Its problems have one cause and name the release."""

import pytest

from swarm import api
from swarm.manager.core.alerts.causes import describe_releases
from swarm.manager.core.alerts.notifications import Notifications
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi.stacks import releases
from swarm.manager.core.errors import InvalidRequest
from swarm.model.cluster.problems import drop_effects
from swarm.model.messages import copy_with
from swarm.model.networks.domain_requests import list_sites
from tests.support.cores.releases import FAILED, SUCCEEDED, job, reason, spec, with_migration
from tests.support.cores.routed_cluster import report_path
from tests.support.cores.sites import SiteCluster, site
from tests.support.cores.verdicts import check_stack

IN_PROGRESS = api.RELEASE_STATE_IN_PROGRESS
DOWN = "https://shop.example.com answers 500"


@pytest.fixture
def shop() -> SiteCluster:
    cluster = SiteCluster()
    cluster.deploy(spec("db"), site("web"))
    return cluster


def texts(shop: SiteCluster) -> list[str]:
    tracker = ProblemTracker()
    list(tracker.refresh(shop.store, shop.now_ns))
    found = [problem.text for problem in drop_effects(tracker.list_problems()) if problem.stack]
    # The other list leaves the releases to its own field.
    assert [text.partition(" Release ")[0] for text in found] == [
        p.text for p in shop.check().problems
    ]
    return found


@pytest.mark.parametrize("status", [200, 302, 401, 404, 499])
def test_release_succeeds_if_its_site_answers(shop, status):
    shop.deploy(site("web", f"answers-{status}"))
    assert shop.results() == {1: SUCCEEDED, 2: SUCCEEDED}
    assert (shop.check().result.state, texts(shop)) == (SUCCEEDED, [])


def test_release_succeeds_while_an_old_task_still_stops(shop, monkeypatch):
    (old,) = shop.running(shop.row("web").id)
    next_state = shop._next_state
    monkeypatch.setattr(shop, "_next_state", lambda t: None if t.id == old.id else next_state(t))
    shop.deploy(site("web", "v2"), seconds=6)
    assert shop.store.task(old.id).status.state == api.TASK_STATE_RUNNING
    assert shop.results() == {1: SUCCEEDED, 2: SUCCEEDED}


def test_release_that_answers_500_fails_and_is_undone(shop):
    shop.deploy(site("web", "answers-500"), seconds=12)
    assert (shop.results()[2], reason(shop)) == (IN_PROGRESS, DOWN)
    assert shop.check().result == api.ReleaseResult(reason=DOWN)
    shop.pass_time(10)
    assert shop.check().result == api.ReleaseResult(state=FAILED, reason=DOWN)
    undo = "To go back, run `swarmctl stack rollback shop`."
    assert texts(shop) == [f"{DOWN}. Release 2 has failed. No release is serving now. {undo}"]
    assert shop.check().problems[0].task_id == shop.running(shop.row("web").id)[0].id
    assert shop.rollback().rollback_to == 1
    assert (shop.results(), texts(shop)) == ({1: SUCCEEDED, 2: FAILED, 3: SUCCEEDED}, [])


def test_problem_doesnt_say_that_an_unfinished_release_serves(shop):
    shop.deploy(site("web", "answers-502"), seconds=30)
    said = describe_releases(shop.store, "shop", shop.now_ns)
    assert list(said) == []


def test_program_gets_a_minute_to_start_listening(shop):
    shop.deploy(site("web", "answers-502"), seconds=58)
    assert shop.results()[2] == IN_PROGRESS
    shop.pass_time(10)
    assert shop.results()[2] == FAILED
    shop.forced_status = 200
    assert shop.check().result.state == IN_PROGRESS
    shop.pass_time(11)
    assert shop.results()[2] == SUCCEEDED


@pytest.mark.parametrize(("worked_s", "is_named"), [(0, True), (120, False)])
def test_silent_site_names_the_port_of_its_new_task(shop, worked_s, is_named):
    shop.forced_status = 200 if worked_s else 502
    shop.deploy(site("web", "v2"), seconds=20 + worked_s)
    task = copy_with(shop.running(shop.row("web").id)[0])
    task.status.message = "started, although the program listens on 3000"
    task.status.started_without_port = True
    shop.propose(lambda draft: draft.replace(task))
    shop.forced_status = 502
    shop.pass_time(90)
    assert (f"502. Its task {task.status.message}." in texts(shop)[0]) == is_named


def test_release_that_changes_only_the_database_needs_a_visit(shop):
    shop.forced_status = 500
    shop.deploy(spec("db", "v2"), seconds=30)
    assert shop.results()[2] == FAILED


def test_release_is_unproved_until_a_later_visit_has_ended(shop):
    shop.holds_visits = True
    shop.deploy(spec("db", "v2"))
    assert (shop.results()[2], reason(shop)) == (IN_PROGRESS, "its sites haven't answered yet")
    assert shop.check().result.state == IN_PROGRESS
    # This visit began during the trial, and a new leader must also make its own.
    shop.end_visits()
    shop.run()
    assert shop.results()[2] == IN_PROGRESS
    shop.fail_over()
    shop.holds_visits = False
    shop.pass_time(1)
    assert shop.results()[2] == SUCCEEDED


def test_rollback_skips_a_short_release_whose_site_failed(shop):
    shop.deploy(site("web", "answers-500"), seconds=4)
    shop.deploy(site("web", "bad"))
    assert releases.rollback_target(shop.store, "shop").number == 1


def test_visit_waits_until_the_proxy_knows_a_new_route(shop):
    shop.visited.clear()
    shop.deploy(site("web", domain="new.example.com"), seconds=1)
    assert (shop.visited, shop.results()[2]) == ([], IN_PROGRESS)
    assert shop.check().result.reason == "the proxy is loading its routes"
    shop.pass_time(2)
    assert shop.results()[2] == SUCCEEDED


def test_working_site_costs_one_visit_a_minute_and_no_write(shop):
    shop.visited.clear()
    version = shop.store.store_version
    shop.pass_time(300)
    assert (len(shop.visited), shop.store.store_version) == (5, version)


@pytest.mark.parametrize("offset_s", [0, 20, 41])
def test_message_names_the_site_within_two_minutes(shop, offset_s):
    shop.pass_time(offset_s)
    shop.forced_status = 500
    assert shop.check().result == api.ReleaseResult(reason=DOWN)
    tracker, notifications, began, message = ProblemTracker(), Notifications(), shop.now, None
    while message is None and shop.now < began + 110:
        shop.pass_time(1)
        list(tracker.refresh(shop.store, shop.now_ns))
        message = notifications.write_message(api.Channel(), tracker.list_problems(), shop.now_ns)
    assert message is not None
    assert message.body == f"Service web: {DOWN}."
    assert (shop.results(), shop.check().result.state) == ({1: SUCCEEDED}, FAILED)


def test_stopped_database_is_named_as_the_cause(shop):
    shop.forced_status = 500
    shop.update(spec("db", replicas=0))
    start = "Start it with `swarmctl service scale db=1`."
    assert texts(shop) == [f"{DOWN}. Service db is stopped. {start}"]


def test_sites_with_one_cause_are_one_problem(shop):
    database = spec("db")
    database.task.placement.constraints.append("node.id==b")
    shop.add_node("b")
    report_path(shop, "b")
    sites = [site("web"), site("api", domain="api.example.com")]
    for one in sites:
        one.task.placement.constraints.append("node.id==a")
    shop.deploy(database, *sites)
    shop.forced_status = 500
    shop.silent.add("b")
    shop.pass_time(70)
    (text,) = texts(shop)
    assert DOWN in text
    assert "https://api.example.com answers 500" in text
    assert "The likely cause is db, whose node b is down. 1 task is without a node" in text
    assert text.endswith("Start b, or see `swarmctl explain service db`.")


def test_failed_migration_is_one_problem_and_names_both_releases():
    shop = SiteCluster()
    worker = spec("worker", depends_on=with_migration("v1")[-1].depends_on)
    shop.deploy(*with_migration("v1"), worker)
    worker.task.container.image = "v2"
    shop.deploy(*with_migration("v2", "bad"), worker)
    (text,) = texts(shop)
    assert text == (
        "migrate.1 failed on a: it failed. It isn't restarted. This also affects web, worker. "
        "Release 2 has failed. Release 1 still serves."
    )


def test_error_in_the_search_for_a_cause_is_shown(shop, monkeypatch):
    monkeypatch.setattr("swarm.manager.core.alerts.tracker.link_causes", lambda *_: 1 / 0)
    shop.deploy(site("web", "bad", replicas=2))
    tracker = ProblemTracker()
    list(tracker.refresh(shop.store, shop.now_ns))
    (problem, *_) = (one for one in tracker.list_problems() if one.stack)
    assert "can't find its cause: ZeroDivisionError" in problem.text


def test_paused_update_is_one_problem(shop):
    shop.deploy(site("web", "bad", replicas=2))
    (text,) = texts(shop)
    assert text.startswith("Status of the last update: update paused")


def test_domain_fails_without_its_proxy(shop):
    shop.remove_service("proxy")
    shop.pass_time(61)
    assert "doesn't answer (no service publishes port 443)." in texts(shop)[0]


def test_port_that_the_proxy_only_reserves_is_not_visited(shop):
    shop.remove_service("proxy")
    old, new = spec("edge"), spec("edge", "bad")
    old.endpoint.ports.add(published_port=8443, target_port=443)
    new.endpoint.ports.add(published_port=443, target_port=443)
    new.update.order = api.UPDATE_ORDER_START_FIRST
    shop.deploy(old)
    shop.deploy(new, seconds=61)
    assert shop.row("web").site_failure.answers[0].error == "no service publishes port 443"


@pytest.mark.parametrize("worker", [spec("worker", "bad"), spec("worker", replicas=0)])
def test_other_service_does_not_hide_the_sites_own_failure(shop, worker):
    shop.deploy(spec("worker"))
    shop.update(worker)
    shop.stuck_images.add("v1")
    shop.report(shop.running(shop.row("web").id)[0], api.TASK_STATE_FAILED)
    shop.pass_time(20)
    assert "web.1 failed" in " ".join(texts(shop))


def test_hand_written_router_gets_no_visit(shop):
    own = spec("own", "answers-500")
    own.annotations.labels.update(
        {"traefik.enable": "true", "traefik.http.routers.own.rule": "Host(`a.org`)"}
    )
    shop.deploy(own, seconds=70)
    assert shop.results()[2] == SUCCEEDED


def test_failed_run_is_one_problem_and_fails_no_release(shop):
    nightly = job(image="bad")
    nightly.task.restart.condition = api.RESTART_CONDITION_NONE
    shop.deploy(nightly, seconds=70)
    shop.deploy(site("web", "v2"))
    (text,) = texts(shop)
    assert text.startswith("Run 1 failed")
    assert shop.results()[3] == SUCCEEDED


@pytest.mark.parametrize("change", [{"replicas": 0}, {"check": "off"}])
def test_failure_ends_when_the_site_is_switched_off(shop, change):
    shop.deploy(site("web", "answers-500"))
    shop.update(site("web", "answers-500", **change))
    assert texts(shop) == []


def test_single_service_and_missing_stack_are_judged(shop):
    assert shop.check(service="web").result.state == SUCCEEDED
    with pytest.raises(InvalidRequest, match="Nothing found in stack: blog"):
        shop.check(stack="blog")


@pytest.mark.parametrize(
    ("fields", "check", "urls"),
    [
        ({"name": "b.org", "port": 81}, None, ["https://a.org/", "https://b.org/"]),
        ({"name": "b.org", "redirect": "a.org"}, None, ["https://a.org/", "https://b.org/"]),
        ({"name": "*.a.org", "port": 80}, "/up?full=1", ["https://a.org/up?full=1"]),
        ({"name": "b.org", "port": 81}, "off", []),
        (
            {"name": "b.org", "port": 81, "protocol": api.DOMAIN_PROTOCOL_GRPC},
            "/up",
            ["https://a.org/up", "https://b.org/grpc.health.v1.Health/Check"],
        ),
    ],
)
def test_each_domain_except_a_wildcard_gets_one_request(fields, check, urls):
    made = site("web", domain="a.org", check=check)
    made.domains.add(**fields)
    assert list_sites(made) == urls


def list_suspects(shop: SiteCluster) -> list[str]:
    problem = shop.check().problems[0]
    return [shop.store.task(key).service_name for key in problem.changed_task_ids]


@pytest.mark.parametrize("is_release", [True, False])
def test_broken_site_names_the_tasks_that_have_changed(shop, is_release):
    shop.deploy(spec("app"), spec("cache"))
    shop.forced_status = 500
    (shop.deploy if is_release else shop.update)(spec("app", "v2"))
    assert list_suspects(shop) == ["app"]
    # The first change may still be the cause.
    shop.deploy(spec("cache", "v2"))
    assert list_suspects(shop) == ["app", "cache"]
    shop.rollback(to=1)
    assert "db" not in list_suspects(shop)


def test_site_that_breaks_by_itself_blames_no_change(shop):
    shop.update(spec("db", "v2"))
    shop.pass_time(400)
    shop.forced_status = 500
    shop.pass_time(70)
    assert list_suspects(shop) == []


def test_new_version_that_crashes_needs_no_other_log(shop):
    shop.deploy(spec("db", "v2"), site("web", "bad"))
    assert list_suspects(shop) == []


def test_domain_that_has_answered_once_is_remembered(shop):
    shop.forced_status = 500
    shop.deploy(site("web", "v2"), site("api", domain="api.example.com"))
    shop.fail_over()
    known = {one.url: one.has_ever_answered for one in shop.check().sites}
    assert known == {"https://shop.example.com/": True, "https://api.example.com/": False}
    tasks = (shop.running(shop.row(name).id)[0] for name in ("web", "api"))
    assert [task.site_has_answered for task in tasks] == [True, False]
    shop.deploy(spec("web", "v2"), site("nginx"))
    assert sum(one.has_ever_answered for one in shop.check().sites) == 1


def test_closed_port_next_to_a_udp_port_is_a_warning(shop):
    ports = [{"target_port": 53, "protocol": one} for one in (api.PROTOCOL_TCP, api.PROTOCOL_UDP)]
    shop.deploy(spec("dns", endpoint={"ports": ports}))
    task = copy_with(shop.running(shop.row("dns").id)[0])
    task.status.closed_ports.MergeFrom(api.ClosedPorts(targets=[53], are_all=True))
    shop.propose(lambda draft: draft.replace(task))
    (problem,) = check_stack(shop, "shop").problems
    assert problem.is_warning


@pytest.mark.parametrize("are_all", [True, False])
def test_closed_port_is_a_problem_and_in_the_verdict(shop, are_all):
    shop.deploy(spec("api", endpoint={"ports": [{"published_port": 8080, "target_port": 80}]}))
    task = copy_with(shop.running(shop.row("api").id)[0])
    task.status.closed_ports.MergeFrom(
        api.ClosedPorts(targets=[80], are_all=are_all, others=[3000])
    )
    shop.propose(lambda draft: draft.replace(task))
    answer = check_stack(shop, "shop")
    (problem,) = answer.problems
    assert problem.is_warning != are_all
    assert problem.text.startswith(
        "Nothing listens on port 80 (published as 8080) of api.1. The program listens on port 3000."
    )
    assert [problem.summary in line.text for line in answer.verdict].count(True) == 1
    assert answer.verdict[0].level == (api.VERDICT_LEVEL_BAD if are_all else api.VERDICT_LEVEL_WEAK)


def report(shop, name, **fields):
    task = copy_with(shop.running(shop.row(name).id)[0])
    for field in ("awaits_ports", "closed_ports"):
        task.status.ClearField(field)
    task.status.MergeFrom(api.TaskStatus(**fields))
    shop.propose(lambda draft: draft.replace(task))
    shop.pass_time(20)


def test_release_needs_one_of_the_published_ports(shop):
    ports = [{"published_port": 8080, "target_port": 80}]
    shop.deploy(spec("api", endpoint={"ports": ports}), seconds=2)
    report(shop, "api", awaits_ports=True)
    assert shop.check().result.reason == "api doesn't listen on a published port yet"
    assert shop.results()[2] == IN_PROGRESS
    report(shop, "api", closed_ports={"targets": [80], "are_all": True})
    assert shop.results()[2] == IN_PROGRESS
    report(shop, "api", closed_ports={"targets": [80], "are_all": True, "others": [3000]})
    assert shop.results()[2] == FAILED
    shop.clock_set_s += 240
    report(shop, "api", closed_ports={"targets": [80], "are_all": True})
    assert shop.check().result.state == shop.results()[2] == FAILED
    assert shop.check().problems[0].text.startswith("Nothing listens on port 80")
    report(shop, "api")
    assert shop.results()[2] == SUCCEEDED
    report(shop, "api", closed_ports={"targets": [80], "are_all": True})
    assert shop.check().result.state == SUCCEEDED


def test_preview_with_closed_ports_may_still_serve_its_page(shop):
    web = spec("web2", endpoint={"ports": [{"published_port": 8080, "target_port": 81}]})
    web.unserved_domains.add(name="shop.example.com", port=80)
    shop.deploy(web, seconds=2)
    report(shop, "web2", closed_ports={"targets": [81], "are_all": True, "others": [80]})
    assert shop.results()[2] == SUCCEEDED


def test_successor_inherits_the_served_ports(shop):
    report(shop, "db", served_ports=[5432])
    shop.deploy(spec("db", "v2"))
    assert shop.running(shop.row("db").id)[0].inherited_ports == [5432]
    shop.deploy(spec("db", "v3"))
    assert not shop.running(shop.row("db").id)[0].inherited_ports
