"""One walk through the dashboard in a real browser."""

import re
from pathlib import Path

from playwright.sync_api import expect

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.browser import create, press, summary_of
from tests.support.cluster import on_oci

pytestmark = on_oci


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
    expect(summary_of(page)).to_contain_text(
        re.compile(r"paused, because web\.\d failed on .*\(3\)")
    )
    expect(summary_of(page)).to_contain_text("The last line of its log is no database at <db>")
    expect(page.locator(".rollout .failed").first).to_be_visible()
    expect(page.locator(".logs .ansi-1").first).to_have_text("no database")
    page.screenshot(path=tmp_path / "failing.png", full_page=True)

    press(page, "Go back")
    expect(dialog.locator("del")).to_contain_text("broken:2")
    press(page, "Do it")
    expect(summary_of(page)).to_contain_text("All 3 tasks are running.")
    expect(page.locator(".history > li")).to_have_count(4)
    authors = [row["CreatedBy"] for row in cluster.rows("history", "service", "web")]
    assert {author.split()[0] for author in authors} == {"root"}
