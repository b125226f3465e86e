"""The pages show a stack's standby, a failover, and what that has lost."""

from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from swarm import api
from swarm.manager.core.controlapi.data.volumes import with_datasets
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.cores.data_cluster import add_target, shop_specs
from tests.support.cores.standby_cluster import with_standby
from tests.support.dashboard.browser import press
from tests.support.dashboard.made_up_blog import freeze_cluster

AGE_S = 4


@pytest.fixture
def shop():
    specs = shop_specs()
    for spec in specs:
        spec.annotations.labels[STACK_LABEL] = "g"
    cluster = with_standby(*specs)
    add_target(cluster, schedule="manual")
    cluster.transfer("backup")
    return cluster


@pytest.fixture
def show(shop, open_dashboard, tmp_path):
    @contextmanager
    def open_present_state(**more_answers):
        ages = {shop.dataset().id: AGE_S * NS_PER_SECOND}
        by_node = {key: api.NodeVolumesResponse(copy_ages_ns=ages) for key in {*"ab"} - shop.silent}
        volumes = with_datasets(shop.store, by_node, shop.now_ns)
        transfers = [api.TransferView(transfer=row) for row in shop.list_transfers()]
        made_up = freeze_cluster(shop, "g")
        made_up.reachable_by_manager = {"m": True}
        made_up.answer_by_method |= more_answers | {
            "ListVolumes": api.ListVolumesResponse(volumes=volumes),
            "ListTransfers": api.ListTransfersResponse(transfers=transfers),
        }
        with made_up.serve(tmp_path / "s") as env, open_dashboard(env) as page:
            yield page

    return open_present_state


def test_stack_shows_its_standby_and_what_it_would_lose(show):
    with show() as page:
        drill = page.locator(".loss.ended", has_text="Without a,")
        expect(drill).to_contain_text("g_db and g_web would fail over to a standby")
        page.goto("/stacks/g")
        box = page.locator(".summary.good", has_text="The data is on a. Its standby b has a copy")
        expect(box).to_contain_text("would lose the writes of those 4 s.")
        expect(page.locator("[data-title=Standby]")).to_have_text(["b, 4 s old"] * 2)


def test_failover_is_shown_while_it_runs_and_afterwards(shop, show):
    shop.held.add("take_over")
    shop.lose("a")
    with show() as page:
        expect(page.get_by_text("is failing over to b, which takes over at").first).to_be_visible()
        page.goto("/stacks/g")
        expect(page.get_by_text("is failing over to b, which takes over at").first).to_be_visible()
        expect(page.get_by_role("button", name="Continue with the copy")).to_be_visible()
        expect(page.get_by_role("button", name="Restore the stack")).to_have_count(0)
    shop.release_steps()
    with show() as page:
        expect(page.get_by_text("g has failed over from a to b")).to_be_visible()
        page.goto("/stacks/g")
        expect(page.get_by_text("g has failed over from a to b").first).to_be_visible()
        first = page.locator(".verdict .badge").first
        expect(first).to_contain_text("has no current standby. Its standby a is down.")
        expect(first).to_contain_class("bad")


def test_default_offers_the_copy_and_not_a_backup(shop, show):
    shop.set_default("")
    with show() as page:
        expect(page.locator(".loss.ended", has_text="Without a,")).to_contain_text("you confirm")
    shop.lose("a")
    (row,) = shop.plan("move", "g_data", node="a", dry_run=True)
    age_ns = AGE_S * NS_PER_SECOND
    view = api.TransferView(transfer=row, hostname="a", to_hostname="b", copy_age_ns=age_ns)
    planned = api.CreateTransferResponse(transfers=[view])
    with show(CreateTransfer=planned, GetCluster=api.GetClusterResponse()) as page:
        page.goto("/stacks/g")
        expect(page.locator(".summary.bad", has_text="waits for a, and loses")).to_have_count(2)
        press(page, "Continue with the copy")
        expect(page.get_by_role("dialog")).to_contain_text("You lose the writes of the last")
        expect(page.get_by_role("dialog")).to_contain_text("the copy on b, which is 4 s old")
        expect(page.get_by_role("dialog")).to_contain_text("Switch a off first.")
        expect(page.get_by_role("button", name="Restore the stack")).to_have_count(0)
