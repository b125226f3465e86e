"""The page follows a failover without a reload, also if its own manager is the one that dies."""

import time

import pytest
from dashboards import TIMEOUT_MS
from local_clusters import until
from playwright.sync_api import expect

pytestmark = pytest.mark.long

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
def local(clusters):
    made = clusters.up(managers=3, workers=2)
    made.do("service", "create", "--name", "web", "--replicas", "6", "swarm/demo")
    return made


def environment_with_first(local, node):
    """Return an environment in which swarmctl tries this manager before the others."""
    hosts = sorted(local.hosts(), key=lambda host: f"/{node}/" not in host)
    return {**local.environment(), "SWARM_HOST": ",".join(hosts)}


def wait_until_leader_is_shown(page, local):
    """Ask the cluster for its leader each time, because a busy machine can cause an election."""

    def is_shown():
        leaders = page.locator(".managers .leader").all_text_contents()
        return len(leaders) == 1 and local.leader() in leaders[0]

    until(is_shown, TIMEOUT_MS / 1000, "the page shows the leader")


@pytest.mark.parametrize(
    ("own_manager_dies", "motion"), [(True, "no-preference"), (False, "reduce")]
)
def test_page_shows_new_leader_and_moved_tasks(open_dashboard, local, own_manager_dies, motion):
    local.do("service", "update", "--force", "--update-parallelism", "0", "web")
    leader = local.leader()
    follower = next(f"manager-{n}" for n in (1, 2) if f"manager-{n}" != leader)
    environment = environment_with_first(local, leader if own_manager_dies else follower)
    with open_dashboard(environment, reduced_motion=motion) as page:
        page.get_by_text("The map as a table").click()
        expect(page.get_by_role("row", name=leader)).to_contain_text("web.")
        wait_until_leader_is_shown(page, local)
        page.evaluate(COUNT_TRAVELLING)

        local.do("local", "kill", leader)
        killed_at = time.monotonic()
        page.locator(".managers .leader", has_not_text=leader).wait_for()
        elected_s = time.monotonic() - killed_at
        page.locator(".problems", has_text=leader, has_not_text="web").wait_for()
        print(
            f"new leader after {elected_s:.1f} s, tasks after {time.monotonic() - killed_at:.1f} s"
        )

        wait_until_leader_is_shown(page, local)
        expect(page.get_by_text("2 of 3 managers are up. If you lose another one")).to_be_visible()
        expect(page.get_by_role("row", name=leader)).not_to_contain_text("web.")
        expect(page.get_by_role("table")).to_contain_text("web.6")
        if motion == "reduce":
            assert page.evaluate("framesWithTravellers") == 0
        else:
            until(lambda: page.evaluate("framesWithTravellers"), saying="a travelling task")

        local.do("local", "start", leader)
        expect(page.get_by_text("Your only service is running.")).to_be_visible()
        expect(page.get_by_text("3 of 3 managers are up.")).to_be_visible()


def test_page_leaves_frozen_manager_and_reports_lost_quorum(open_dashboard, local):
    with open_dashboard(environment_with_first(local, "manager-1")) as page:
        expect(page.get_by_text("3 of 3 managers are up.")).to_be_visible()
        local.do("local", "pause", "manager-1")
        expect(page.locator(".managers .lost")).to_contain_text(["manager-1"])
        local.do("local", "pause", "manager-2")
        expect(
            page.get_by_text("The cluster can't be changed until 1 more returns")
        ).to_be_visible()
        local.do("local", "unpause", "manager-1", "manager-2")
        expect(page.get_by_text("3 of 3 managers are up.")).to_be_visible()
        expect(page.locator(".notice")).to_have_count(0)
