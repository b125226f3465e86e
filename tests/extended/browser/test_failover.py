"""The page follows a failover without a reload, also if its own manager is the one that dies."""

import time
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import TIMEOUT_MS
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("five-nodes")

# The leader's row in the map's table.
LEADER = "tr:has(td:text-is('leader'))"
# Counts the frames in which a task is drawn on its way between two nodes.
COUNT_TRAVELLING = """() => {
  window.framesWithTravellers = 0;
  const clear = CanvasRenderingContext2D.prototype.clearRect;
  CanvasRenderingContext2D.prototype.clearRect = function (...area) {
    window.framesWithTravellers += this.canvas.className === "travellers";
    clear.apply(this, area);
  };
}"""


@pytest.fixture(scope="module")
def five_nodes():
    with closing(Clusters()) as clusters:
        made = clusters.up(managers=3, workers=2, detects_failures=True)
        made.do("service", "create", "--name", "web", "--replicas", "6", "swarm/demo")
        yield made


def environment_with_first(cluster, node):
    """Return an environment in which swarmctl tries this manager before the others."""
    hosts = sorted(cluster.hosts(), key=lambda host: f"/{node}/" not in host)
    return {**cluster.environment(), "SWARM_HOST": ",".join(hosts)}


def wait_until_leader_is_shown(page, cluster):
    """Ask the cluster for its leader each time, because a busy machine can cause an election."""

    def is_shown():
        return page.locator(LEADER, has_text=cluster.leader()).count() == 1

    until(is_shown, TIMEOUT_MS / 1000, "the page shows the leader")


@pytest.mark.parametrize(
    ("own_manager_dies", "motion"), [(True, "no-preference"), (False, "reduce")]
)
def test_page_shows_new_leader_and_moved_tasks(
    open_dashboard, five_nodes, own_manager_dies, motion
):
    five_nodes.do("service", "update", "--force", "--update-parallelism", "0", "web")
    leader = five_nodes.leader()
    follower = next(f"manager-{n}" for n in (1, 2) if f"manager-{n}" != leader)
    environment = environment_with_first(five_nodes, leader if own_manager_dies else follower)
    with open_dashboard(environment, reduced_motion=motion) as page:
        page.get_by_text("The map as a table").click()
        expect(page.get_by_role("row", name=leader)).to_contain_text("web.")
        wait_until_leader_is_shown(page, five_nodes)
        page.evaluate(COUNT_TRAVELLING)

        five_nodes.do("local", "kill", leader)
        killed_at = time.monotonic()
        page.locator(LEADER, has_not_text=leader).wait_for()
        elected_s = time.monotonic() - killed_at
        page.locator(
            ".problems", has_text=f"{leader} This node went down", has_not_text="web"
        ).wait_for()
        print(
            f"new leader after {elected_s:.1f} s, tasks after {time.monotonic() - killed_at:.1f} s"
        )

        wait_until_leader_is_shown(page, five_nodes)
        expect(page.get_by_text("Only 2 managers are up")).to_be_visible()
        expect(page.get_by_role("row", name=leader)).not_to_contain_text("web.")
        expect(page.get_by_role("table")).to_contain_text("web.6")
        if motion == "reduce":
            assert page.evaluate("framesWithTravellers") == 0
        else:
            until(lambda: page.evaluate("framesWithTravellers"), saying="a travelling task")

        five_nodes.do("local", "start", leader)
        expect(page.get_by_text("Nothing is broken.")).to_be_visible()
        expect(page.get_by_text("managers are up")).to_have_count(0)


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_service_of_a_dead_node_is_down_and_on_the_map(open_dashboard, five_nodes, mode):
    words = ("--name=db", f"--mode={mode}", "--constraint=node.hostname==worker-2", "swarm/demo")
    five_nodes.do("service", "create", *words)
    with open_dashboard(five_nodes.environment()) as page:
        page.get_by_text("The map as a table").click()
        five_nodes.do("local", "kill", "worker-2")
        expect(page.locator(".problems", has_text="went down")).to_be_visible()
        expect(page.locator(".applications li").first).to_contain_text("dbDown")
        expect(page.get_by_role("row", name="worker-2 down")).to_contain_text("db.")
        five_nodes.do("local", "start", "worker-2")
        expect(page.locator(".applications li").first).to_contain_text("dbUp")
    five_nodes.do("service", "rm", "db")


def test_page_leaves_frozen_manager_and_reports_lost_quorum(open_dashboard, five_nodes):
    with open_dashboard(environment_with_first(five_nodes, "manager-1")) as page:
        page.goto("/nodes")
        expect(page.get_by_text("3 of 3 managers are up.")).to_be_visible()
        five_nodes.do("local", "pause", "manager-1")
        expect(page.locator(".managers .lost")).to_contain_text(["manager-1"])
        five_nodes.do("local", "pause", "manager-2")
        expect(
            page.get_by_text("The cluster can't be changed until 1 more returns")
        ).to_be_visible()
        five_nodes.do("local", "unpause", "manager-1", "manager-2")
        expect(page.get_by_text("3 of 3 managers are up.")).to_be_visible()
        expect(page.locator(".notice")).to_have_count(0)
