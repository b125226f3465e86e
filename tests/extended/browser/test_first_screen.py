"""A phone's first screen says what is up, what is broken, and what a lost node would do."""

from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import press
from tests.support.dashboard.made_up_blog import MadeUpBlog

PHONE = {"width": 390, "height": 740}


@pytest.fixture
def blog():
    return MadeUpBlog()


@pytest.fixture
def show(open_dashboard, tmp_path):
    @contextmanager
    def open_on_phone(made_up):
        with made_up.serve(tmp_path / "s") as env, open_dashboard(env, viewport=PHONE) as page:
            yield page

    return open_on_phone


@pytest.mark.parametrize("has_backup", [False, True])
def test_each_node_that_stops_the_blog_is_named(blog, show, has_backup):
    if has_backup:
        blog.back_up()
    outcome = "be down until you restore the data" if has_backup else "stay down"
    with show(blog.freeze()) as page:
        for name in ("blog_wordpress", "blog_database"):
            line = page.get_by_text(f"Without {blog.node_of(name)}, {name} would {outcome}.")
            expect(line).to_be_in_viewport(ratio=1)
        expect(page.locator("aside .good")).to_have_text("Nothing is broken.")


def test_drill_is_green_if_no_service_would_stop(blog, show):
    for name in ("blog_wordpress", "blog_database"):
        blog.remove_service(blog.store.service_by_name(name).id)
    blog.create_service("web", blog.spec(3))
    blog.pass_time(10)
    with show(blog.freeze()) as page:
        expect(page.locator(".losses .good")).to_have_text("No running service would stop.")


def test_dead_node_and_quorum_are_each_told_once(blog, show):
    blog.back_up()
    blog.kill(blog.node_of("blog_wordpress"))
    with show(blog.freeze()) as page:
        expect(page.locator(".applications .badge")).to_have_text("Down")
        expect(page.locator(".problems li")).to_contain_text("This node went down.")
        for words in ("none to spare", "managers are up", "blog_database would stay down"):
            expect(page.get_by_text(words)).to_be_in_viewport(ratio=1)
        expect(page.get_by_role("main")).not_to_contain_text("Term")
        page.get_by_role("link", name="blog", exact=True).click()
        expect(page.get_by_text("Bring the node back.")).to_be_in_viewport(ratio=1)


@pytest.mark.parametrize("is_drill_old", [False, True])
def test_services_that_need_the_quorum_would_stay_down(blog, show, is_drill_old):
    for name in ("blog_wordpress", "blog_database"):
        blog.remove_service(blog.store.service_by_name(name).id)
    blog.kill("n2")
    for name in ("api", "web"):
        blog.create_service(name, blog.spec(1))
        blog.pass_time(10)
    assert {blog.node_of("api"), blog.node_of("web")} == {"n1", "n3"}
    made_up = blog.freeze()
    if is_drill_old:
        made_up._problems.drill.ClearField("losses")
    with show(made_up) as page:
        for name in ("api", "web"):
            line = f"Without {blog.node_of(name)}, {name} would stay down."
            expect(page.get_by_text(line)).to_be_visible()


def test_dead_node_needs_attention_before_it_is_listed(blog, show):
    blog.kill("n3")
    made_up = blog.freeze()
    made_up._problems.ClearField("problems")
    with show(made_up) as page:
        expect(page.locator(".problems li")).to_contain_text("This node went down.")


@pytest.mark.parametrize(
    ("silent", "text"),
    [(["n1"], "There is no answer from n1."), (["n1", "n2"], "until 1 more returns")],
)
def test_silent_managers_need_attention_immediately(blog, show, silent, text):
    made_up = blog.freeze()
    made_up.reachable_by_manager |= dict.fromkeys(silent, False)
    with show(made_up) as page:
        expect(page.locator(".problems li")).to_contain_text(text)


def test_differences_and_older_releases_are_folded(blog, show):
    with show(blog.freeze()) as page:
        page.goto("/stacks/blog")
        releases, port = page.locator(".history > li"), page.get_by_text("published port 8085")
        expect(releases).to_have_count(3)
        expect(port).to_be_hidden()
        releases.first.get_by_text("blog_wordpress updated").click()
        expect(port).to_be_visible()
        press(page, "Show 2 older")
        expect(releases).to_have_count(5)
