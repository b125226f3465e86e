"""Runs scenarios in the style of etcd/raft's tests.

Each Ready is saved, sent and applied before the next. The tests check only observable
state, such as leaders, terms, indexes and logs.
"""

from __future__ import annotations

import pytest

from swarm.api import (
    ENTRY_CONF_CHANGE,
    ConfChange,
    ConfState,
    Message,
    Snapshot,
)
from swarm.manager.core.consensus.raft import Config, MemoryStorage, RawNode, Role
from swarm.manager.core.consensus.raft.errors import ProposalDropped, StepPeerNotFound
from swarm.manager.core.consensus.raft.progress import ProgressState
from tests.support.cores.raft_driver import advance, end_lease, parse_change

ELECTION_TICK = 3


class ShortestTimeout:
    def randrange(self, stop: int, /) -> int:
        return 0


class NewestSnapshotStorage(MemoryStorage):
    """A storage that returns the state machine's current state as its snapshot."""

    newest = Snapshot()

    def snapshot(self) -> Snapshot:
        return self.newest


class Node:
    def __init__(self, id_: int, snapshot: Snapshot | None, options: dict) -> None:
        self.storage = NewestSnapshotStorage()
        if snapshot is not None:
            self.storage.apply_snapshot(snapshot)
            self.storage.newest = snapshot
        self.configs: list[str] = []
        self.raw = RawNode(
            Config(
                id=id_,
                election_tick=ELECTION_TICK,
                heartbeat_tick=1,
                storage=self.storage,
                max_size_per_msg=2**64 - 1,
                rng=ShortestTimeout(),
                applied=snapshot.index if snapshot is not None else 0,
                **options,
            )
        )

    def work(self) -> list[Message]:
        ready = self.raw.ready()
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
            self.storage.newest = ready.snapshot
        self.storage.append(ready.entries)
        for entry in ready.committed_entries:
            state = self.storage.newest.conf_state
            if entry.type == ENTRY_CONF_CHANGE:
                state = self.raw.apply_conf_change(ConfChange.FromString(entry.data))
                self.configs.append(words(state))
            self.storage.newest = Snapshot(index=entry.index, term=entry.term, conf_state=state)
        advance(self.raw, ready)
        return [*ready.messages, *ready.messages_after_append]

    @property
    def hard_state(self) -> tuple[int, int, int]:
        status = self.raw.status()
        return status.term, status.vote, status.commit

    @property
    def config(self) -> str:
        return words(self.raw.status().conf_state)

    @property
    def log(self) -> list[str]:
        first, last = self.storage.first_index(), self.storage.last_index()
        entries = self.storage.entries(first, last + 1, 2**64) if first <= last else []
        return [
            f"{e.term}/{e.index} {'change' if e.type == ENTRY_CONF_CHANGE else e.data.decode()}"
            for e in entries
        ]


def words(state: ConfState) -> str:
    """Format a configuration's voters and learners as a short string."""
    text = "".join(map(str, state.voters))
    return text + " l" + "".join(map(str, state.learners)) if state.learners else text


class Network:
    def __init__(self, count: int, voters=(), learners=(), index: int = 2, **options) -> None:
        self.options = options
        self.nodes: dict[int, Node] = {}
        self.messages: list[Message] = []
        self.not_found = 0
        state = ConfState(voters=voters, learners=learners)
        self.add(count, Snapshot(index=index, term=1, conf_state=state))

    def add(self, count: int, snapshot: Snapshot | None = None) -> None:
        for id_ in range(len(self.nodes) + 1, len(self.nodes) + 1 + count):
            self.nodes[id_] = Node(id_, snapshot, self.options)

    def __getitem__(self, id_: int) -> RawNode:
        return self.nodes[id_].raw

    def ready(self, *ids: int) -> None:
        for id_ in ids:
            self.messages += self.nodes[id_].work()

    def deliver(self, *ids: int, drop: tuple[int, ...] = ()) -> None:
        wanted = [m for m in self.messages if m.to in ids]
        self.messages = [m for m in self.messages if m.to not in (*ids, *drop)]
        for message in wanted:
            try:
                self[message.to].step(message)
            except StepPeerNotFound:
                self.not_found += 1

    def settle(self, *ids: int) -> None:
        chosen = ids or tuple(self.nodes)
        busy = True
        while busy:
            busy = False
            for id_ in chosen:
                if self[id_].has_ready():
                    self.ready(id_)
                    busy = True
            if any(message.to in chosen for message in self.messages):
                self.deliver(*chosen)
                busy = True

    def elect(self, id_: int) -> None:
        self[id_].campaign()
        self.settle()

    def propose(self, id_: int, *data: str) -> None:
        for item in data:
            self[id_].propose(item.encode())

    def change(self, id_: int, word: str) -> None:
        self[id_].propose_conf_change(parse_change(word))

    def end_leases(self, *ids: int) -> None:
        for id_ in ids:
            end_lease(self[id_])

    def win_election(self, id_: int, *voters: int) -> None:
        """Let only `voters` answer a campaign. The winner's first appends stay undelivered."""
        self.end_leases(*voters)
        self[id_].campaign()
        self.settle(id_)
        for _ in ("pre-vote", "vote"):
            self.settle(*voters)
            self.settle(id_)

    def roles(self) -> list[tuple[Role, int, int]]:
        statuses = [node.raw.status() for node in self.nodes.values()]
        return [(status.role, status.term, status.lead) for status in statuses]

    def led_by(self, leader: int, term: int) -> bool:
        return self.roles() == [
            (Role.LEADER if id_ == leader else Role.FOLLOWER, term, leader) for id_ in self.nodes
        ]


def test_an_election_gives_one_leader_and_one_committed_entry():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    assert net.led_by(1, term=1)
    for node in net.nodes.values():
        assert node.hard_state == (1, 1, 3)
        assert node.log == ["1/3 "]
        assert node.raw.status().applied == 3


def test_single_node_commits_without_peers():
    net = Network(1, voters=[1], index=3)
    net.elect(1)
    assert net.nodes[1].hard_state == (1, 1, 4)


@pytest.mark.parametrize(("word", "config"), [("v2", "12"), ("l2", "1 l2")])
def test_a_change_proposed_as_soon_as_there_is_a_leader(word, config):
    net = Network(1, voters=[1])
    net[1].campaign()
    net.ready(1, 1)
    assert net[1].status().role is Role.LEADER
    net.change(1, word)
    net.add(1)
    net.settle()
    assert net.nodes[1].configs == [config]
    assert net.nodes[1].log == ["1/3 ", "1/4 change"]
    for node in net.nodes.values():
        assert node.config == config
        assert node.raw.status().commit == 4
    for peer in net[1].status().progress.values():
        assert (peer.match, peer.next) == (4, 5)
        assert peer.state is ProgressState.REPLICATE


def test_removed_node_is_not_answered():
    net = Network(2, voters=[1, 2])
    net.elect(1)
    net.change(1, "r2")
    net.settle(1)
    net.settle(2)
    net.propose(1, "a", "b")
    net.settle()
    assert net.not_found > 0
    for node in net.nodes.values():
        assert node.config == "1"
        assert node.log == ["1/3 ", "1/4 change", "1/5 a", "1/6 b"]
    assert net.nodes[1].hard_state == (1, 1, 6)


def test_a_leader_that_removes_itself():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.change(1, "r1")
    net.propose(1, "before")
    net.ready(1)
    net.settle(2)
    net.propose(1, "after")
    net.settle(1)
    assert net.nodes[1].config == "23"
    assert net.nodes[1].hard_state == (1, 1, 5)
    net.settle(2)
    net.settle(1)  # a former leader commits nothing
    assert net.nodes[1].hard_state == (1, 1, 5)
    net.settle()
    assert net[1].status().commit == 5
    assert net.roles()[0] == (Role.FOLLOWER, 1, 0)
    with pytest.raises(ProposalDropped):
        net.propose(1, "too late")
    net[1].campaign()
    assert net.roles()[0] == (Role.FOLLOWER, 1, 0)
    net.end_leases(3)
    net.elect(2)
    assert net.nodes[3].log == ["1/3 ", "1/4 change", "1/5 before", "1/6 after", "2/7 "]


def test_leaving_leader_transfers_to_joining_node():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.add(1)
    net.change(1, "v4")
    net.settle()
    assert [node.config for node in net.nodes.values()] == ["1234"] * 4
    net[1].transfer_leader(4)
    assert net.led_by(1, term=1)
    net.settle()
    assert net.led_by(4, term=2)
    net.change(4, "r1")
    net.settle()
    assert [node.config for node in net.nodes.values()] == ["234"] * 4
    assert [node.hard_state for node in net.nodes.values()] == [(2, 4, 6)] * 4
    net[1].campaign()
    assert net.led_by(4, term=2)


def test_learner_votes_before_it_knows_of_its_promotion():
    net = Network(3, voters=[1, 2], learners=[3])
    net.elect(1)
    net.change(1, "v3")
    net.settle(1, 2)
    net.deliver(drop=(3,))
    net.end_leases(3)
    net[2].campaign()
    net.settle(2, 3)
    assert net[2].status().role is Role.LEADER
    assert net.nodes[3].config == "123"
    assert net.nodes[3].log == ["1/3 ", "1/4 change", "2/5 "]


def test_heartbeat_recovers_from_lost_full_window():
    net = Network(3, voters=[1, 2, 3], max_inflight_msgs=3)
    net.elect(1)
    net.propose(1, "a", "b", "c", "d")
    net.settle(1, 2)
    peers = net[1].status().progress
    assert (peers[1].match, peers[1].next) == (7, 8)
    assert (peers[2].match, peers[2].next, peers[2].is_paused()) == (7, 8, False)
    assert (peers[3].match, peers[3].next, peers[3].is_paused()) == (3, 7, True)
    assert (peers[3].inflights.count(), peers[3].inflights.full()) == (3, True)
    net.deliver(drop=(3,))
    net[1].tick()
    net.settle()
    peer = net[1].status().progress[3]
    assert (peer.match, peer.next, peer.is_paused(), peer.inflights.count()) == (7, 8, False, 0)
    assert net.nodes[3].log == net.nodes[1].log


def test_caught_up_unreachable_node_returns_to_replicate():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net[1].report_unreachable(2)
    assert net[1].status().progress[2].state is ProgressState.PROBE
    net[1].tick()
    net.settle()
    assert net[1].status().progress[2].state is ProgressState.REPLICATE


def test_up_to_date_snapshot_resumes_replication():
    net = Network(2, voters=[1, 2, 3])
    net.elect(1)
    net.nodes[1].storage.compact(3)
    net.deliver(drop=(3,))
    peer = net[1].status().progress[3]
    assert (peer.state, peer.match, peer.next) == (ProgressState.PROBE, 0, 3)
    assert (peer.is_paused(), peer.recent_active) == (True, False)
    net.add(1)
    net[1].tick()
    net.ready(1)
    net.settle(3)
    net.settle(1)
    peer = net[1].status().progress[3]
    assert (peer.state, peer.match, peer.pending_snapshot) == (ProgressState.SNAPSHOT, 0, 3)
    assert peer.is_paused()
    net.settle(3)
    net.settle(1)
    peer = net[1].status().progress[3]
    assert (peer.state, peer.match, peer.next) == (ProgressState.REPLICATE, 3, 4)
    assert peer.pending_snapshot == 0
    assert net.nodes[3].config == "123"


def test_heartbeat_delivers_missed_commit():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.propose(1, "a", "b")
    net.ready(1)
    net.deliver(2, 3)
    net.ready(3)
    net.deliver(drop=(1,))
    net.settle(1, 2)
    net.deliver(drop=(3,))
    assert [node.raw.status().commit for node in net.nodes.values()] == [5, 5, 3]
    net[1].tick()
    net.settle()
    assert [node.raw.status().applied for node in net.nodes.values()] == [5, 5, 5]


def test_late_ack_resends_lost_commit():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.propose(1, "a")
    net.ready(1)
    net.deliver(3)
    net.ready(3)
    late, net.messages = [m for m in net.messages if m.to == 1], net.messages[:-1]
    net.settle(1, 2)
    net.deliver(drop=(3,))  # node 3 misses the new commit index
    net[1].tick()
    net.ready(1)
    net.deliver(3)  # the heartbeat's commit index is capped at node 3's match index
    net.ready(3)
    net.deliver(drop=(1,))
    net.messages += late
    net.deliver(1)
    net.settle(1, 3)
    assert net[3].status().commit == net[1].status().commit == 4


def test_a_leader_without_answers_steps_down_and_another_wins():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.elect(2)  # nodes 1 and 3 ignore the request because of the lease
    assert net.roles()[1] == (Role.PRE_CANDIDATE, 1, 0)
    for _ in range(2 * ELECTION_TICK):
        net[1].tick()
    assert net.roles()[0] == (Role.FOLLOWER, 1, 0)
    net.settle()
    net.elect(2)  # node 3's lease still runs, node 1 votes
    assert net.led_by(2, term=2)
    assert [node.hard_state for node in net.nodes.values()] == [(2, 2, 4), (2, 2, 4), (2, 0, 4)]


def test_stale_node_loses_pre_vote_without_side_effects():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net.propose(1, "a")
    net.ready(1)
    net.deliver(2)
    net.ready(2)
    net.end_leases(2)
    net[3].campaign()
    net.ready(3)
    net.deliver(1, 2)
    net.settle()
    assert net.led_by(1, term=1)
    net.end_leases(3)
    net.elect(2)
    assert net.led_by(2, term=2)


def test_node_with_shorter_log_loses_every_election():
    net = Network(2, voters=[1, 2])
    net.elect(1)
    net.propose(1, "a")
    for _ in range(2 * ELECTION_TICK):  # node 1 gets no answer and steps down
        net[1].tick()
    net.settle(1)
    net.deliver(drop=(2,))
    for _ in range(2):
        net.elect(2)
        assert net.roles() == [(Role.FOLLOWER, 1, 0)] * 2
    assert net.nodes[1].log == ["1/3 ", "1/4 a"]
    assert net.nodes[2].log == ["1/3 "]


def test_new_leader_repairs_every_kind_of_log():
    """Followers have short, long and conflicting logs, as in figure 7 of the Raft paper."""
    net = Network(5, voters=[1, 2, 3, 4, 5])
    net.elect(1)
    net.propose(1, "a")
    net.settle()
    # In term 2, node 5 leads and appends entries that reach no other node.
    net.win_election(5, 2, 3)
    net.propose(5, "lost", "lost", "lost")
    net.settle(5)
    net.deliver(drop=(1, 2, 3, 4, 5))
    # In term 3, node 2 leads and its entries reach only node 1.
    net.win_election(2, 3, 4)
    net.deliver(drop=(3, 4, 5))
    net.propose(2, "b", "c")
    net.settle(1, 2)
    net.deliver(drop=(1, 2, 3, 4, 5))
    assert net.nodes[5].log == ["1/3 ", "1/4 a", "2/5 ", "2/6 lost", "2/7 lost", "2/8 lost"]
    assert net.nodes[1].log == ["1/3 ", "1/4 a", "3/5 ", "3/6 b", "3/7 c"]
    assert net.nodes[3].log == ["1/3 ", "1/4 a"]
    net.elect(1)
    assert net.led_by(1, term=4)
    for node in net.nodes.values():
        assert node.log == ["1/3 ", "1/4 a", "3/5 ", "3/6 b", "3/7 c", "4/8 "]
        assert node.raw.status().applied == 8


def test_follower_serves_reads_through_the_leader():
    net = Network(3, voters=[1, 2, 3])
    net.elect(1)
    net[2].read_index(b"mine")
    net.settle(2)
    net.settle(1, 3)
    net.deliver(2)
    (answer,) = net[2].ready().read_states
    assert (answer.index, answer.request_ctx) == (net[1].status().commit, b"mine")
