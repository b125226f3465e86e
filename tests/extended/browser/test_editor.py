"""The editor, the plan and a change's result, also while a release is broken."""

from playwright.sync_api import expect

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.dashboard.browser import edit_definition, press, summary_of, take_pictures
from tests.support.loopback.cluster import on_oci
from tests.support.needs import find_program

pytestmark = on_oci

SHOP = """
x-quick: &quick {update_config: {monitor: 2s}, restart_policy: {delay: 1s}}
services:
  web:
    image: swarm/demo
    working_dir: /etc
    deploy: {<<: *quick, replicas: 2}
  cache:
    image: swarm/demo
    hostname: first
    deploy: *quick
"""


def deploy_shop(cluster, folder):
    (folder / "shop.yaml").write_text(SHOP)
    cluster.do("stack", "deploy", "-c", str(folder / "shop.yaml"), "shop")


def test_editor_leads_from_a_failed_release_to_a_good_one(page, cluster, tmp_path):
    deploy_shop(cluster, tmp_path)
    main, outcome = page.get_by_role("main"), page.get_by_role("group", name="Your last change")
    page.goto("/stacks/shop/edit")
    expect(main).to_contain_text("This is release 1. It serves now.")
    edit_definition(page, "working_dir: /etc", "command: [sh, -c, exit 1]")
    expect(outcome).to_contain_text("release 2 of shop. It has failed, because")
    press(page, "Edit")
    edit_definition(page, "hostname: first", "hostname: second")
    expect(summary_of(page)).to_contain_text(
        "shop: release 3 has failed, because the update of shop_web paused, but the stack still "
        "runs, partly with release 1."
    )
    take_pictures(page, tmp_path / "failed")
    press(page, "Edit")
    expect(main).to_contain_text("This is release 3. It has failed")
    take_pictures(page, tmp_path / "editor")
    page.get_by_role("link", name="Edit release 1 instead").click()
    expect(main).to_contain_text("This is release 1. The stack first rolls back")
    editor, dialog = page.get_by_label("Definition"), page.get_by_role("dialog")
    text = editor.input_value().replace("replicas: 2", "replicas: 3")
    editor.fill(text.replace("working_dir:", "environment: {KEY: <b>hunter2}\n    working_dir:"))
    press(page, "Show the plan")
    expect(dialog).to_contain_text("Variable KEY (hidden)")
    page.get_by_label("Show values").check()
    expect(dialog).to_contain_text("Variable KEY <b>hunter2")
    take_pictures(page, tmp_path / "plan")
    press(page, "Do it")
    expect(outcome).to_contain_text("release 5 of shop. It has succeeded.")
    assert len(cluster.running("shop_web")) == 3


def test_new_image_is_a_release_that_can_be_undone(page, cluster, tmp_path):
    deploy_shop(cluster, tmp_path)
    busybox = Entry("busybox", data=find_program("busybox").read_bytes())
    settings = {"Cmd": ["/busybox", "sleep", "999"], "StopSignal": "SIGKILL"}
    write_archive(tmp_path / "cache.tar", "cache:2", [busybox], settings)
    cluster.do("load", "--input", str(tmp_path / "cache.tar"))
    outcome = page.get_by_role("group", name="Your last change")
    page.goto("/services/shop_cache")
    press(page, "New image")
    page.get_by_label("Image", exact=True).fill("cache:2")
    expect(page.get_by_role("dialog")).to_contain_text("This makes release 2 of stack shop.")
    press(page, "Do it")
    expect(outcome).to_contain_text("You have made release 2 of shop. It has succeeded.")
    take_pictures(page, tmp_path / "image")
    press(page, "Undo")
    press(page, "Do it")
    expect(outcome).to_contain_text("You have made release 3 of shop. It has succeeded.")
    assert "shop: release 4 runs.\n" in cluster.do(
        "service", "update", "--hostname=b", "shop_cache"
    )
    assert "shop: release 5 runs.\n" in cluster.do("service", "rollback", "shop_cache")


def test_leaving_the_editor_asks_before_it_drops_edits(page, cluster, tmp_path):
    def answer(dialog):
        asked.append(dialog.type)
        dialog.accept() if is_leaving else dialog.dismiss()

    deploy_shop(cluster, tmp_path)
    asked, is_leaving = [], False
    page.on("dialog", answer)
    page.goto("/stacks/shop")
    editor, link = page.get_by_label("Definition"), page.get_by_role("link", name="Nodes")
    press(page, "Edit")
    editor.wait_for()
    page.go_back()
    press(page, "Edit")
    editor.fill("edited")
    assert not asked

    link.click()
    with page.expect_event("dialog"):
        page.evaluate("history.back()")
    with page.expect_event("dialog"):
        page.close(run_before_unload=True)
    expect(editor).to_have_value("edited")
    assert page.url.endswith("/stacks/shop/edit")
    assert asked == ["confirm", "confirm", "beforeunload"]

    is_leaving = True
    page.evaluate("history.back()")
    expect(page.get_by_role("heading", name="Releases")).to_be_visible()
    link.click()
    expect(page.get_by_role("heading", name="Nodes")).to_be_visible()
    assert len(asked) == 4
