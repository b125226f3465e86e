"""Tests the view of a log, with lines that a made-up cluster prints."""

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.made_up_cluster import MadeUpCluster

DAY_S = 86_400
SHOWN_BY_PRINTED = {
    "10%\r50%\r100% done\r": "100% done",
    "a long status\r\x1b[Kshort": "short",
    "a long status\x1b[2K\x1b[1Gshort": "short",
    "spin |\b/\b-\bok": "spin ok",
    "\x1b[1;31mred\x1b[0m \x1b[38;5;208m256\x1b[m \x1b[38:2::1:200:3mRGB\x1b(B": "red 256 RGB",
    "\x1b]0;title\x07see \x1b]8;;https://a.example\x1b\\the link\x1b]8;;\x1b\\": "see the link",
    "\x1b[?25lkept\x1b[2J\x1b[?1049h\x1b[999999999b\x1b[999999999L\x07\x00 too": "kept too",
    "unfinished \x1b]0;title": "unfinished",
    "\x1b[32m日本語 é 🙂 <img src=x> `a`": "日本語 é 🙂 <img src=x> `a`",
}


@pytest.fixture
def made_up():
    return MadeUpCluster(nodes=2, tasks=20, changes_per_s=0)


@pytest.fixture
def open_log(made_up, open_dashboard, tmp_path):
    with ExitStack() as stack:
        page = stack.enter_context(
            open_dashboard(stack.enter_context(made_up.serve(tmp_path / "s")))
        )

        def open_page():
            page.goto("/services/app-0/logs")
            return page, page.get_by_role("log")

        yield open_page


def test_nodes_search_all_kept_lines(made_up, open_log):
    made_up.print_lines("An old ERROR (a.*b)", age_s=13 * DAY_S, is_forgotten=True)
    made_up.print_lines(*(f"request {number}" for number in range(3000)))
    made_up.log_warnings += ["Node a is down. See `swarmctl node ls`.", "Older lines expired."]
    page, log = open_log()
    main, search = page.get_by_role("main"), page.get_by_label("Search the logs")
    expect(main).to_contain_text("Only the newest 100 lines are shown.")
    expect(page.locator(".notice")).to_have_text([re.compile("See swarmctl"), re.compile("^Older")])

    made_up.may_finish.clear()
    search.press_sequentially("no such text")
    expect(log).to_have_text("Searching…")
    made_up.may_finish.set()
    expect(log).to_have_text("No line matches.")
    assert len(made_up.log_requests) < len("no such text")

    search.fill("error (A.*b")
    expect(log).to_have_text(re.compile(r"^\d{4}-\d\d-\d\d [\d:]+ app-0.21 An old ERROR"))
    expect(log.locator("mark")).to_have_text("ERROR (a.*b")
    expect(main).not_to_contain_text("Only the newest")
    page.get_by_label("Start of the logs").select_option("Last day")
    expect(log).to_have_text("No line matches.")
    search.fill("request")
    expect(main).to_contain_text("Only the newest 2,000 matching lines are shown.")
    search.fill("ä" * 501)
    expect(main).to_contain_text("Search for a text of at most 1,000 bytes.")


@pytest.mark.parametrize("colour", ["", "\x1b[31m"])
def test_long_line_unfolds_and_shows_its_match(made_up, open_log, colour):
    text = f"start {'x ' * 300_000}needle{' y' * 200_000} end"
    made_up.print_lines(colour + text)
    page, log = open_log()
    expect(log).to_contain_text("start x")
    assert len(log.inner_text()) < 1000
    page.get_by_label("Search the logs").fill("NEEDLE")
    expect(log).to_contain_text("x needle y")
    log.get_by_role("button", name="Show all 1,000,016 characters").click()
    expect(log.get_by_role("button", name="Fold")).to_be_in_viewport()
    assert log.text_content().endswith(text)
    log.get_by_role("button", name="Fold").click()
    expect(log).not_to_contain_text("y end")


def test_terminal_codes_show_no_junk(made_up, open_log):
    made_up.print_lines(*SHOWN_BY_PRINTED, "plain")
    _, log = open_log()
    expect(log).to_contain_text("plain")
    lines = log.locator("> div").all_text_contents()
    assert [line.split(" ", 2)[2].rstrip() for line in lines] == [
        *SHOWN_BY_PRINTED.values(),
        "plain",
    ]
    coloured = log.locator("[style*=oklch]").all_text_contents()
    assert coloured[:3] == ["red", "256", "RGB"]


def test_scrolling_up_pauses_and_scrolling_down_resumes(made_up, open_log):
    made_up.print_lines(*(f"line {number}" for number in range(100)))
    page, log = open_log()
    expect(log.get_by_text("line 99")).to_be_in_viewport()
    expect(page.get_by_role("main")).not_to_contain_text("Only the newest")
    log.hover()
    page.mouse.wheel(0, -5000)
    expect(page.get_by_label("Follow")).not_to_be_checked()
    made_up.print_lines("a new line")
    expect(log.get_by_text("line 0")).to_be_in_viewport()
    page.mouse.wheel(0, 5000)
    expect(page.get_by_label("Follow")).to_be_checked()
    expect(log.get_by_text("a new line")).to_be_in_viewport()
