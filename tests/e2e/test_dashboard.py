"""One walk through the dashboard's pages in a real browser, with a stack that has data."""

import re

from playwright.sync_api import expect

from tests.support.dashboard.browser import deploy_wiki, edit_definition, press, summary_of
from tests.support.loopback.cluster import on_oci

pytestmark = on_oci

SIZE = re.compile(r"\d [KMG]iB")


def test_stack_is_found_edited_promoted_and_rolled_back(page, cluster, tmp_path):
    def follow(link):
        page.get_by_role("link", name=link, exact=True).first.click()

    def row_of(table, name):
        return page.get_by_role("group", name=table).get_by_role("row", name=name)

    deploy_wiki(cluster, tmp_path)
    expect(page.locator(".applications")).to_contain_text("wikiUphttps://wiki.example")
    follow("wiki")
    expect(row_of("Services", "wiki_web")).to_contain_text(SIZE)
    expect(row_of("Volumes", "wiki_pages")).to_contain_text(SIZE)
    press(page, "Run now")
    press(page, "Do it")
    expect(row_of("Runs of wiki_report", "succeeded")).to_be_visible()

    database = cluster.running("wiki_db")
    press(page, "Edit")
    edit_definition(page, "working_dir: /etc", "working_dir: /tmp")
    expect(page.get_by_role("group", name="Canaries")).to_contain_text("1 of 2 replicas runs")
    press(page, "Promote")
    press(page, "Do it")
    newest = page.get_by_role("list", name="Releases").locator("> li").first
    expect(newest).to_contain_text("Release 2 succeeded")
    press(page, "Roll back to this one")
    expect(page.get_by_role("dialog").locator("ins")).to_have_text("/etc")
    press(page, "Do it")
    expect(newest).to_contain_text("Release 3 succeeded a rollback to release 1")
    assert cluster.running("wiki_db") == database

    for link, name, text in (
        ("Volumes", "wiki_pages", "wiki_db"),
        ("Images", "swarm/demo", "wiki_db, wiki_report, wiki_web"),
        ("Networks", "wiki_default", "wiki_db, wiki_report, wiki_web"),
        ("Secrets", "wiki_key", "wiki_db"),
        ("Audit", "stack rollback", "root"),
        ("Nodes", "worker-1", SIZE),
    ):
        follow(link)
        expect(row_of(link, name).first).to_contain_text(text)
    follow("worker-1")
    expect(page.get_by_role("figure", name="Disk")).to_contain_text(re.compile(r" of .*iB"))
    follow("Overview")
    follow("Logs of wiki")
    expect(page.get_by_role("log")).to_contain_text("wiki_report.1 all pages counted")
    follow("wiki")
    # If this fails, its message has the page's problems.
    expect(page.get_by_role("main")).to_contain_text("wiki: release 3 runs.")
    expect(summary_of(page)).to_contain_text("Last backup: ")
