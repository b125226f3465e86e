"""The dashboard rolls a stack back with its data, and restores one of its snapshots."""

from playwright.sync_api import expect

from tests.support.dashboard.browser import press
from tests.support.needs import POOL, TRANSFERS, needs
from tests.support.waiting import until

pytestmark = needs(*TRANSFERS, *POOL)

BLOG = """
services:
  db:
    image: swarm/demo
    stop_signal: SIGKILL
    environment: {VERSION: %s}
    volumes: ["rows:/data"]
    deploy: {labels: {swarm.snapshots: "true"}, update_config: {monitor: 1s}}
volumes: {rows: }
"""


def test_rollback_with_data_is_undone_from_its_snapshot(clusters, open_dashboard, tmp_path):
    cluster = clusters.up(1, 0, "oci")
    for version in ("old", "new"):
        (tmp_path / "blog.yaml").write_text(BLOG % version)
        cluster.do("stack", "deploy", "-c", str(tmp_path / "blog.yaml"), "blog")
        cluster.do("exec", "blog_db", "sh", "-c", f"echo {version} >/data/note")

    def read_code_and_data():
        script = "echo $VERSION; cat /data/note"
        return cluster.run("exec", "blog_db", "sh", "-c", script).stdout.split()

    with open_dashboard(cluster.environment()) as page:
        backups, dialog = page.get_by_role("region", name="Backups"), page.get_by_role("dialog")
        page.goto("/stacks/blog")
        press(page, "Roll back with data")
        expect(dialog).to_contain_text("You give up all writes since")
        page.screenshot(path=tmp_path / "rollback.png")
        assert read_code_and_data() == ["new", "new"]
        press(page, "Do it")
        until(lambda: read_code_and_data() == ["old", "old"])
        newest = page.get_by_role("list", name="Releases").get_by_role("listitem").first
        expect(newest).to_contain_text("succeeded a rollback to release 1 with its data")

        press(page, "List the backups")
        rows = backups.get_by_role("row").filter(has_text="Snapshot before")
        expect(rows).to_contain_text(["before release 3", "before release 2"])
        page.screenshot(path=tmp_path / "snapshots.png", full_page=True)
        rows.first.get_by_role("button", name="Restore").click()
        expect(dialog).to_contain_text("from a snapshot")
        page.screenshot(path=tmp_path / "restore.png")
        press(page, "Do it")
        until(lambda: read_code_and_data() == ["old", "new"])
