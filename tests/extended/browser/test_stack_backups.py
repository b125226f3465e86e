"""The dashboard says what is backed up, and brings a stack back after the loss of a node."""

from playwright.sync_api import expect

from swarm import api
from tests.support.dashboard.browser import press, take_pictures
from tests.support.needs import TRANSFERS, needs
from tests.support.users import create_user
from tests.support.waiting import until

pytestmark = needs(*TRANSFERS)

BLOG = """
x-keeper: &keeper
  image: swarm/demo
  stop_signal: SIGKILL
services:
  db:
    <<: *keeper
    volumes: ["rows:/data"]
    deploy: {placement: {constraints: [node.labels.blog==yes]}}
  web:
    <<: *keeper
    volumes: ["uploads:/data"]
volumes: {rows: , uploads: }
"""


def write_both(cluster, text):
    for service in ("blog_db", "blog_web"):
        cluster.do("exec", service, "sh", "-c", f"echo {text} >/data/note")


def wait_for_both(cluster, text):
    def read_both():
        reads = (cluster.run("exec", name, "cat", "/data/note") for name in ("blog_db", "blog_web"))
        return [read.stdout.strip() for read in reads]

    until(lambda: read_both() == [text, text], saying=f"both volumes say {text}")


def test_stack_is_backed_up_and_restored(clusters, open_dashboard, tmp_path):
    cluster = clusters.up(1, 2, "oci", detects_failures=True)
    cluster.do("node", "update", "--label-add", "blog=yes", "worker-2")
    (tmp_path / "blog.yaml").write_text(BLOG)
    cluster.do("stack", "deploy", "-c", str(tmp_path / "blog.yaml"), "blog")
    cluster.do("node", "update", "--label-add", "blog=yes", "worker-1")
    write_both(cluster, "old")
    (tmp_path / "password").write_text("only for this test")
    with open_dashboard(cluster.environment()) as page:
        backups, dialog = page.get_by_role("region", name="Backups"), page.get_by_role("dialog")
        expect(backups).to_contain_text("Nothing is backed up.")
        password = f"--password-file={tmp_path / 'password'}"
        target = ("--schedule=manual", "spare", "node:manager-1")
        cluster.do("backup", "target", "add", password, *target)
        expect(backups).to_contain_text("backup of blog_rows, blog_uploads and the cluster's state")

        page.goto("/stacks/blog")
        press(page, "Back up the stack")
        expect(dialog).to_contain_text("paused for a moment: blog_db, blog_web")
        press(page, "Do it")
        expect(page.get_by_role("group", name="Volumes").get_by_text("to spare")).to_have_count(2)
        expect(backups).to_contain_text("Backed up blog_rows")
        write_both(cluster, "new")
        press(page, "List the backups")
        expect(backups.get_by_role("row").last).to_contain_text("blog_rows, blog_uploads")
        page.screenshot(path=tmp_path / "stack.png", full_page=True)
        saved = backups.get_by_role("row").filter(has_text="Backup")
        saved.get_by_role("button", name="Restore").click()
        expect(dialog).to_contain_text("The present data stays on worker-2")
        page.screenshot(path=tmp_path / "restore.png")
        wait_for_both(cluster, "new")
        press(page, "Do it")
        wait_for_both(cluster, "old")

        cluster.do("backup", "create")
        page.goto("/")
        expect(backups).to_contain_text("All data was last backed up")
        page.screenshot(path=tmp_path / "overview.png")

        write_both(cluster, "new")
        cluster.do("local", "kill", "worker-2")
        page.goto("/stacks/blog")
        expect(page.get_by_role("button", name="Restore the stack")).to_be_visible()
        page.screenshot(path=tmp_path / "lost.png", full_page=True)
        press(page, "Restore the stack")
        expect(dialog).to_contain_text("Switch worker-2 off first.")
        press(page, "Do it")
        wait_for_both(cluster, "old")

        press(page, "Log out")
        token = create_user(cluster, "ann", "blog", role=api.USER_ROLE_VIEWER)
        page.get_by_label("Your token").fill(token)
        press(page, "Log in")
        expect(page.get_by_role("banner")).to_contain_text("ann")
        page.goto("/stacks/blog")
        press(page, "List the backups")
        expect(backups.get_by_role("row").last).to_contain_text("blog_rows, blog_uploads")
        expect(backups.get_by_role("button")).to_have_text(["Read again"])

    with open_dashboard(cluster.environment(), "--read-only") as page:
        page.goto("/stacks/blog")
        expect(page.get_by_role("group", name="Volumes")).to_be_visible()
        expect(page.get_by_role("region", name="Backups")).to_have_count(0)


def test_removed_stack_is_restored(clusters, open_dashboard, tmp_path):
    cluster = clusters.up(1, 1, "oci")
    cluster.do("node", "update", "--label-add", "blog=yes", "worker-1")
    (tmp_path / "blog.yaml").write_text(BLOG.replace("uploads:/data", "rows:/data"))
    cluster.do("stack", "deploy", "-c", str(tmp_path / "blog.yaml"), "blog")
    write_both(cluster, "old")
    (tmp_path / "password").write_text("only for this test")
    password = f"--password-file={tmp_path / 'password'}"
    cluster.do("backup", "target", "add", password, "--schedule=manual", "spare", "node:manager-1")
    with open_dashboard(cluster.environment()) as page:
        backups = page.get_by_role("region", name="Backups")
        saved = backups.get_by_role("row").filter(has_text="Backup")
        page.goto("/stacks/blog")
        press(page, "List the backups")
        expect(page.get_by_role("button", name="Read again")).to_be_enabled()
        press(page, "Back up the stack")
        press(page, "Do it")
        expect(backups).to_contain_text("Backed up blog_rows of stack blog")
        expect(saved).to_have_count(1)
        take_pictures(page, tmp_path / "saved")

        cluster.do("compose", "-p", "blog", "down", "--volumes")
        page.goto("/stacks")
        page.get_by_text("Restore a removed stack").click()
        page.get_by_label("Name of the removed stack").fill("blog")
        take_pictures(page, tmp_path / "stacks")
        press(page, "Find its backups")
        press(page, "List the backups")
        saved.get_by_role("button", name="Restore").click()
        press(page, "Do it")
        expect(backups).to_contain_text("Restored blog_rows of stack blog")
        expect(page.get_by_role("group", name="Volumes")).to_contain_text("blog_rows")
        take_pictures(page, tmp_path / "restored")
        press(page, "Deploy a Compose file")
        page.get_by_label("Paste the file").fill((tmp_path / "blog.yaml").read_text())
        press(page, "Show the plan")
        press(page, "Do it")
        wait_for_both(cluster, "old")
