"""What a person does in the dashboard, on a cluster of real containers."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from playwright.sync_api import expect

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.dashboard.browser import (
    WINDOW,
    create,
    deploy_wiki,
    edit_definition,
    press,
    summary_of,
)
from tests.support.loopback.cluster import on_oci
from tests.support.paths import ROOT
from tests.support.users import create_user
from tests.support.waiting import until

pytestmark = on_oci


TOOLS = ROOT / "tools" / "ui"
PHONE = {"width": 360, "height": 740}
# Returns the elements that reach beyond the window. A terminal scrolls by itself.
FIND_CUT_OFF = """() => [...document.querySelectorAll("body :not(.xterm *)")]
  .filter((one) => one.getBoundingClientRect().right > innerWidth).map((one) => one.outerHTML)"""


def load_failing_image(cluster, folder):
    """Load the image broken:2, whose command prints a line in red and fails."""
    script = b"#!/bin/busybox sh\nprintf '\\033[31mno database\\033[0m at <db>\\n'\nexit 3\n"
    entries = [
        Entry("bin/busybox", data=Path("/bin/busybox").read_bytes()),
        Entry("start", data=script),
    ]
    write_archive(folder / "broken.tar", "broken:2", entries, {"Cmd": ["/start"]})
    cluster.do("load", "--input", str(folder / "broken.tar"))


def test_scale_bad_image_and_go_back_show_plans_first(page, cluster, tmp_path):
    load_failing_image(cluster, tmp_path)
    create(cluster, "web")
    page.goto("/services/web")
    dialog = page.get_by_role("dialog")

    press(page, "Scale")
    dialog.get_by_label("Replicas").fill("3")
    expect(dialog).to_contain_text("1 task to start, 0 to stop.")
    assert len(cluster.running("web")) == 2
    press(page, "Do it")
    expect(summary_of(page)).to_have_text("All 3 tasks are running.")

    press(page, "New image")
    dialog.get_by_label("Image").fill("broken:2")
    expect(dialog.locator("ins")).to_contain_text("broken:2")
    page.screenshot(path=tmp_path / "plan.png")
    press(page, "Do it")
    expect(summary_of(page)).to_contain_text(re.compile(r"paused due to .* web\.\d: .*\(3\)"))
    expect(summary_of(page)).to_contain_text("The last line of its log is no database at <db>")
    expect(page.locator(".rollout .failed").first).to_be_visible()
    expect(page.locator(".logs [style*=oklch]").first).to_have_text("no database")
    page.screenshot(path=tmp_path / "failing.png", full_page=True)

    press(page, "Go back")
    expect(dialog.locator("del")).to_contain_text("broken:2")
    press(page, "Do it")
    expect(summary_of(page)).to_contain_text("All 3 tasks are running.")
    press(page, "Show 1 older")
    expect(page.locator(".history > li")).to_have_count(4)
    authors = [row["CreatedBy"] for row in cluster.rows("history", "service", "web")]
    assert {author.split()[0] for author in authors} == {"root"}


@pytest.mark.parametrize("button", ["Restart", "Remove"])
def test_concurrent_change_shows_a_new_plan(page, cluster, button):
    create(cluster, "web", replicas=1)
    page.goto("/services/web")
    dialog = page.get_by_role("dialog")
    press(page, button)
    expect(dialog).to_contain_text(", 1 to stop.")
    cluster.do("service", "scale", "web=2")
    press(page, "Do it")
    expect(dialog.get_by_role("alert")).to_contain_text("Somebody else has made a change")
    expect(dialog).to_contain_text(", 2 to stop.")
    assert len(cluster.rows("history", "service", "web")) == 2
    press(page, "Do it")
    expect(dialog).to_be_hidden()
    if button == "Remove":
        assert cluster.rows("service", "ls") == []
    else:
        assert len(cluster.rows("history", "service", "web")) == 3


def test_terminal_on_another_node_works_and_ends_with_tab(page, cluster, tmp_path):
    create(cluster, "web", "--constraint", "node.role==worker", replicas=1)
    page.goto("/services/web")
    press(page, "Terminal web.1")
    screen = page.locator(".xterm-rows")
    expect(screen).to_contain_text("#")

    def run(command, expected):
        page.keyboard.type(f"{command}\n")
        expect(screen).to_contain_text(expected)

    run("vi /note", "/note 1/1")
    page.keyboard.type("ihello")
    expect(screen).to_contain_text("I /note")
    page.keyboard.press("Escape")
    expect(screen).to_contain_text("- /note")
    run(":wq", "#")
    run("echo got-$(cat /note)", "got-hello")

    def columns():
        shown = cluster.do("exec", *cluster.running("web"), "sh", "-c", "stty size </dev/pts/0")
        return int(shown.split()[1])

    wide = columns()
    page.set_viewport_size({"width": 900, "height": 800})
    until(lambda: columns() < wide, saying="a narrower terminal")

    run("sh -c 'echo sleeping-$((1+1)); exec sleep 1000'", "sleeping-2")
    page.keyboard.press("Control+c")
    run("echo code-$?", "code-130")
    run("seq 1 170000; echo end-$((2+2))", "end-4")
    expect(screen).to_contain_text("170000")
    page.screenshot(path=tmp_path / "terminal.png")

    def has_shell():
        return re.search(r" sh$", cluster.do("exec", *cluster.running("web"), "ps"), re.MULTILINE)

    assert has_shell()
    page.close()
    until(lambda: not has_shell(), saying="the end of the shell")


def test_drain_and_activate_move_tasks_after_a_plan(page, cluster):
    create(cluster, "web")
    page.goto("/nodes/worker-1")
    expect(page.get_by_role("row", name="web.")).to_contain_text(re.compile(r"\d (Ki|Mi)B"))
    press(page, "Drain")
    expect(page.get_by_role("dialog")).to_contain_text("starts on manager-1")
    press(page, "Do it")
    expect(summary_of(page)).to_have_text("This node is drained.")
    assert set(cluster.running("web").values()) == {"manager-1"}
    press(page, "Activate")
    press(page, "Do it")
    expect(summary_of(page)).to_have_text("This node is ready, and has 0 tasks.")
    page.get_by_role("main").get_by_role("link", name="Events").click()
    events = page.get_by_role("group", name="Events")
    expect(events).to_contain_text("Availability active → drain.")
    expect(events).not_to_contain_text("manager-1")


def test_ended_containers_and_jobs_need_no_attention(page, cluster):
    assert cluster.run("run", "--name", "once", "swarm/demo", "sh", "-c", "exit 3").returncode == 3
    cluster.do(
        "service", "create", "--name", "job", "--mode", "replicated-job", "swarm/demo", "true"
    )
    expect(summary_of(page)).to_have_text("Nothing is broken.")
    expect(page.locator(".applications li")).to_contain_text(["Idle"])
    page.goto("/services/once")
    expect(summary_of(page)).to_contain_text(re.compile(r"This container isn't running: .*\(3\)"))
    cluster.do("rm", "once")


def test_pasted_compose_file_is_planned_then_deployed(page, cluster):
    page.goto("/deploy")
    page.get_by_label("Name of the stack").fill("shop")
    text = "services:\n  web:\n    image: swarm/demo\n"
    page.get_by_label("Paste the file").fill(f"{text}    env_file: prod.env\n")
    press(page, "Show the plan")
    expect(page.get_by_role("dialog")).to_contain_text("needs other files: ./prod.env.")
    press(page, "Cancel")
    page.get_by_label("Paste the file").fill(text)
    press(page, "Show the plan")
    expect(page.get_by_role("dialog")).to_contain_text("Create service shop_web")
    assert cluster.rows("service", "ls") == []
    press(page, "Do it")
    expect(summary_of(page)).to_contain_text("shop: release 1 runs.")


def test_release_that_was_rolled_back_is_not_green(page, cluster, tmp_path):
    deploy_wiki(cluster, tmp_path)
    page.goto("/stacks/wiki/edit")
    edit_definition(page, "working_dir: /etc", "command: [sh, -c, exit 1]")
    expect(summary_of(page)).to_contain_text("Release 2 has failed, because wiki_web was")
    expect(page.locator(".history > li").first.locator(".badge.bad")).to_have_text("failed")
    expect(page.get_by_role("row", name="wiki_web").locator(".badge.busy")).to_have_text("2/2")


def test_service_can_be_found_and_scaled_by_keyboard(page, cluster):
    create(cluster, "api", replicas=1)
    create(cluster, "web", replicas=1)

    def tab_to(locator):
        expect(locator).to_be_visible()
        for _ in range(40):
            if locator.evaluate("element => element === document.activeElement"):
                return
            page.keyboard.press("Tab")
        pytest.fail(f"Tab doesn't reach {locator}")

    tab_to(page.get_by_role("application"))
    page.keyboard.press("ArrowRight")
    spoken = page.get_by_role("application").get_attribute("aria-activedescendant")
    expect(page.locator(f"#{spoken}")).to_contain_text("worker-1: ready")
    tab_to(page.get_by_role("navigation").get_by_role("link", name="Services"))
    page.keyboard.press("Enter")
    expect(page.get_by_role("row")).to_have_count(3)
    tab_to(page.get_by_role("link", name="api"))
    page.keyboard.press("ArrowDown")
    expect(page.get_by_role("link", name="web")).to_be_focused()
    page.keyboard.press("Enter")
    tab_to(page.get_by_role("log"))
    expect(page.get_by_role("log")).to_contain_text("web.1 demo listens on port 8000")
    tab_to(page.get_by_role("button", name="Scale"))
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog").get_by_label("Replicas")).to_be_focused()
    page.keyboard.type("2")
    expect(page.get_by_role("button", name="Do it")).to_be_enabled()
    page.keyboard.press("Enter")
    expect(summary_of(page)).to_have_text("All 2 tasks are running.")
    expect(page.get_by_role("button", name="Scale")).to_be_focused()


@pytest.mark.timeout(600)
def test_every_page_is_accessible_and_fits_a_phone(page, cluster, tmp_path):
    # This downloads axe-core.
    subprocess.run([sys.executable, TOOLS / "vendor.py", "--install"], check=True)
    axe = (TOOLS / "node_modules" / "axe-core" / "axe.min.js").read_text()
    create(cluster, "web", "--reserve-memory", "2G", "--reserve-cpu", "0.2", replicas=3)
    cluster.do("service", "update", "--env-add", "COLOUR=blue", "web")
    create(cluster, "db", "--detach", "--constraint", "node.labels.disk==ssd", replicas=1)
    create(cluster, "mailer", "--detach", replicas=1, command=("sh", "-c", "echo no relay; exit 1"))
    deploy_wiki(cluster, tmp_path)
    create_user(cluster, "dora", "wiki")
    cluster.do("service", "update", "--hostname", "second", "wiki_web")
    # Each page is checked once it shows this text, and after these buttons were pressed.
    views = {
        "cluster": ("/", "mailer.1 failed", ()),
        "services": ("/services", "without a node", ()),
        "service": ("/services/web", "demo listens", ()),
        "failing": ("/services/mailer", "The last line of its log is no relay", ()),
        "waiting": ("/services/db", "worker-1: ", ()),
        "plan": ("/services/web", "3 to stop", ("Restart",)),
        "why": ("/services/web", "It is on", ("Why here? web.1",)),
        "terminal": ("/services/web", "/ #", ("Terminal web.1",)),
        "nodes": ("/nodes", "worker-1", ()),
        "node": ("/nodes/worker-1", "Waiting tasks that can't run here", ()),
        "events": ("/events", "mailer.1", ()),
        "deploy": ("/deploy", "Show the plan", ()),
        "stacks": ("/stacks", "web has a canary", ()),
        "stack": ("/stacks/wiki", "wiki_pages", ()),
        "promote": ("/stacks/wiki", "1 task to start", ("Promote",)),
        "logs": ("/stacks/wiki/logs", "demo listens", ()),
        "edit": ("/stacks/wiki/edit", "Show the plan", ()),
        "volumes": ("/volumes", "wiki_pages", ()),
        "images": ("/images", "swarm/demo", ()),
        "networks": ("/networks", "wiki_default", ()),
        "secrets": ("/secrets", "wiki_key", ()),
        "users": ("/users", "deployer of wiki", ()),
        "audit": ("/audit", "stack deploy", ()),
    }
    violations = []
    for name, (path, text, buttons) in views.items():
        page.goto(path)
        for button in buttons:
            press(page, button)
        expect(page.get_by_role("main")).to_contain_text(text)
        page.evaluate(axe)
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)
            violations += [
                (name, scheme, found["id"], [node["html"] for node in found["nodes"][:2]])
                for found in page.evaluate("axe.run({resultTypes: ['violations']})")["violations"]
                if found["impact"] in ("serious", "critical")
            ]
            page.screenshot(path=tmp_path / f"{name}-{scheme}.png", full_page=not buttons)
        page.set_viewport_size(PHONE)
        until(lambda: not page.evaluate(FIND_CUT_OFF), saying=f"{name} fits a phone")
        assert page.get_by_role("banner").bounding_box()["height"] < 60
        page.screenshot(path=tmp_path / f"{name}-phone.png", full_page=not buttons)
        page.set_viewport_size(WINDOW)
    assert violations == []
