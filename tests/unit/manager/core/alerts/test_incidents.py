"""An incident has many problems, and sends at most two messages."""

import pytest

from swarm import api
from swarm.manager.core.leader.reconciler import ReconcilerOutput
from tests.support.cores.data_cluster import db
from tests.support.cores.listener import Listener
from tests.support.cores.releases import spec
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.sites import SiteCluster, site
from tests.support.cores.standby_cluster import StandbyCluster

pytestmark = pytest.mark.story

DIED, SITE = "Node a: This node went down.", "https://shop.example.com answers 500"


class Machines(StandbyCluster):
    """The managers a, b and m. The site needs its database, which is on a with the standby b."""

    def __init__(self, site_stack: str = "g") -> None:
        self.is_broken = False
        super().__init__()
        self.set_managers("abm")
        allow_domains(self)
        port = api.PortConfig(published_port=443, target_port=443)
        self.create_service("proxy", self.spec(None), ports=[port])
        self.deploy(db("g_data:/d"))
        self.deploy(site(f"{site_stack}_web", replicas=2), name=site_stack)
        self.skip_hours(1)
        assert self.pair() == ("a", "b")
        self.held.add("take_over")

    def handle(self, changes=()) -> ReconcilerOutput:
        output = super().handle(changes)
        for visit in output.visits:
            tasks = self.running(self.store.service_by_name("g_db").id)
            works = not self.is_broken and any(task.node_id not in self.silent for task in tasks)
            answers = [
                api.SiteAnswer(url=u, status=200 if works else 500) for u in visit.request.urls
            ]
            self.reconciler.record_answers(visit.service_id, answers)
            output.next_wakeup = self.now
        return output

    def replace_manager(self, old: str, ops: Listener) -> list[str]:
        """Take the guide's three steps, slowly. Return the messages."""
        member = next(row for row in self.store.rows(api.Member) if row.node_id == old)
        self.propose(lambda draft: draft.delete(api.TABLE_MEMBER, member.id))
        messages = ops.listen(30)
        self.remove_node(old)
        messages += ops.listen(150)
        self.add_node("n")
        self.propose(lambda draft: draft.create(api.Member(id="9", raft_id=9, node_id="n")))
        return messages + ops.listen(140)


class Forgetful(Listener):
    """Has a new leader after each change of the channel's row."""

    def listen(self, seconds: int) -> list[str]:
        def replace_leader() -> None:
            nonlocal row
            if row != self.channel:
                row = self.channel
                self.fail_over()

        row = self.channel
        return super().listen(seconds, replace_leader)


@pytest.fixture(params=[Listener, Forgetful])
def listener(request) -> type[Listener]:
    return request.param


@pytest.mark.parametrize("site_stack", ["g", "other"])
def test_dead_machine_and_its_replacement_send_two(listener, site_stack):
    cluster = Machines(site_stack)
    ops = listener(cluster)
    cluster.silent.add("a")
    (death,) = ops.listen(300)
    for words in (DIED, SITE, "node demote a`", "is failing over to b"):
        assert words in death
    cluster.held.clear()
    (end,) = ops.listen(150)
    for words in ("Later writes are only on a", f"_web: {SITE}", "Still open: Node a"):
        assert words in end
    assert not cluster.replace_manager("a", ops)
    assert (ops.problems(), *ops.channel.notices) == ([],)


def test_data_that_waits_for_its_user_names_the_command(listener):
    cluster = Machines()
    cluster.set_default("")
    ops = listener(cluster)
    cluster.silent.add("a")
    (death,) = ops.listen(900)
    for words in (DIED, SITE, "waits for a, and loses nothing", "`swarmctl volume move g`"):
        assert words in death
    cluster.held.clear()
    cluster.transfer("move", replace_silent=True)
    (end,) = ops.listen(150)
    assert "Later writes are only on a" in end


@pytest.mark.parametrize("name", ["b", "m"])
def test_replacement_of_an_idle_machine_ends_its_incident(listener, name):
    cluster = Machines()
    ops = listener(cluster)
    cluster.silent.add(name)
    assert len(ops.listen(200)) == 1
    (end,) = cluster.replace_manager(name, ops)
    assert f"Resolved: Node {name}: This node went down" in end
    assert not ops.channel.notices


@pytest.mark.parametrize("stack", ["", "g"])
def test_each_reboot_sends_two(listener, stack):
    cluster = Machines()
    ops = listener(cluster, stack)
    for _ in range(2):
        cluster.silent.add("a")
        assert len(ops.listen(200)) == 1
        cluster.revive("a")
        (end,) = ops.listen(150)
        assert all(line.startswith("Resolved: ") for line in end.splitlines())


def test_slow_shutdown_and_the_absence_are_one_problem(cluster):
    ops = Listener(cluster)
    cluster.announce_shutdown("a")
    assert len(ops.listen(80)) == 1
    cluster.say_goodbye("a")
    assert not ops.listen(200)


def test_worse_and_unrelated_problems_are_still_sent(listener):
    cluster = Machines()
    ops = listener(cluster)
    cluster.silent.add("a")
    ops.listen(100)
    cluster.held.clear()
    ops.listen(150)
    cluster.is_broken = True
    assert [SITE in message for message in ops.listen(120)] == [True]
    cluster.revive("a")
    assert not ops.listen(30)
    cluster.silent.add("a")
    assert [DIED in message for message in ops.listen(100)] == [True]


def test_failed_failover_is_news():
    cluster = Machines()
    ops = Listener(cluster)
    cluster.silent.add("a")
    ops.listen(100)
    cluster.result_by_action["take_over"] = {"error": "The disk has failed."}
    cluster.held.clear()
    assert "The disk has failed." in ops.listen(30)[0]


def test_problem_that_outlasts_its_cause_gets_its_own_wait(cluster):
    ops, pinned = Listener(cluster), cluster.spec(placement={"constraints": ["node.hostname==a"]})
    cluster.create_service("db", pinned)
    cluster.obey()
    cluster.say_goodbye("a")
    ops.listen(200)
    cluster.remove_node("a")
    assert ops.listen(100) == ["Resolved: Node a: This node went down."]
    assert "1 task is without a node" in ops.listen(40)[0]


@pytest.mark.parametrize("action", ["PAUSE", "CONTINUE"])
@pytest.mark.parametrize("image", ["bad", "answers-500", "v1"])
def test_bad_release_and_its_rollback_send_two(listener, image, action):
    shop = SiteCluster()
    shop.deploy(spec("db"), site("web"), spec("mail"), spec("queue"))
    ops = listener(shop)
    bad = [site("web", image), spec("mail", "bad"), spec("queue", "late")]
    for one in bad:
        one.update.failure_action = api.UpdateFailureAction.Value(f"UPDATE_FAILURE_ACTION_{action}")
    shop.stuck_images.add("late")
    shop.deploy(*bad, seconds=0)
    messages = ops.listen(40)
    shop.report(shop.live(shop.row("queue").id)[-1], api.TASK_STATE_FAILED)
    messages += ops.listen(200)
    assert len(messages) == 1, messages
    shop.rollback()
    (end,) = ops.listen(150)
    assert (end.startswith("Resolved: "), *ops.channel.notices) == (True,)
