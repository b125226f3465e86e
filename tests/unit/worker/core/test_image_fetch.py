"""Tests of load distribution and failures in peer-to-peer image downloads."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from dataclasses import dataclass, field

from swarm.model.limits import PIECE_BYTES
from swarm.worker.core import fetch as core
from swarm.worker.core.fetch import Fetch, Piece, WantedBlob

PIECES = 100
BLOB = WantedBlob("sha256:layer", PIECES * PIECE_BYTES - 5)
SMALL = WantedBlob("sha256:config", 700)
ALL = [Piece(BLOB.digest, n) for n in range(PIECES)] + [Piece(SMALL.digest, 0)]


@dataclass
class Swarm:
    """Simulated nodes that download an image from each other.

    A node sends two pieces at a time, each in `PIECE_S`. Announcing a piece takes `NEWS_S`.
    """

    seed: int
    takers: int
    liars: frozenset[str] = frozenset()
    sent: Counter[str] = field(default_factory=Counter[str])
    now: float = 0.0

    PIECE_S = 0.01
    NEWS_S = 0.03

    def __post_init__(self) -> None:
        names = [f"n{number}" for number in range(self.takers)]
        self.fetches = {
            name: Fetch(name, [BLOB, SMALL], random.Random(f"{self.seed} {name}")) for name in names
        }
        self.have: dict[str, set[Piece]] = {name: set() for name in names}
        self.have["first"] = set(ALL)
        self.watching: dict[str, set[str]] = {name: set() for name in self.have}
        self.free_at: dict[str, list[float]] = {name: [0.0, 0.0] for name in self.have}
        self.dead: set[str] = set()
        self.ticks: dict[str, float] = {}
        self.ended: dict[str, core.Effect] = {}
        self.ended_at: dict[str, float] = {}
        self._queue: list[tuple[float, int, str, core.Event]] = []
        self._count = 0
        for name in names:
            self.tell(name, core.Begin())

    def tell(self, name: str, event: core.Event, after_s: float = 0.0) -> None:
        self._count += 1
        heapq.heappush(self._queue, (self.now + after_s, self._count, name, event))

    def kill(self, name: str) -> None:
        self.dead.add(name)
        for watcher in self.watching[name]:
            self.tell(watcher, core.PeerLost(name, "it died"))

    def run(self, until: float = float("inf")) -> None:
        while self._queue and self._queue[0][0] <= until:
            self.now, _, name, event = heapq.heappop(self._queue)
            if name in self.dead or name in self.ended:
                continue
            fetch = self.fetches[name]
            if isinstance(event, core.Arrived):
                self._got(name, event.piece)
            for effect in fetch.handle(event, self.now):
                self._perform(name, effect)
            wakeup = fetch.next_wakeup()
            if isinstance(event, core.Tick):
                self.ticks.pop(name, None)
            if wakeup is not None and wakeup < self.ticks.get(name, float("inf")):
                self.ticks[name] = wakeup
                self.tell(name, core.Tick(), max(0.0, wakeup - self.now))

    def _got(self, name: str, piece: Piece) -> None:
        if piece not in self.have[name]:
            self.have[name].add(piece)
            for watcher in self.watching[name]:
                self.tell(watcher, core.PeerHas(name, [piece]), self.NEWS_S)

    def _perform(self, name: str, effect: core.Effect) -> None:
        match effect:
            case core.FindPeers():
                others = [other for other in self.have if other != name]
                self.tell(name, core.PeersFound(others), 0.005)
            case core.WatchPeer(peer):
                if peer in self.dead:
                    self.tell(name, core.PeerLost(peer, "no answer"), 0.005)
                    return
                self.watching[peer].add(name)
                self.tell(name, core.PeerHas(peer, list(self.have[peer])), self.NEWS_S)
            case core.Ask(peer, piece):
                self._send(peer, name, piece)
            case core.Done() | core.GiveUp():
                self.ended[name] = effect
                self.ended_at[name] = self.now

    def _send(self, peer: str, name: str, piece: Piece) -> None:
        if peer in self.dead:
            self.tell(name, core.Failed(peer, piece, "no answer"), 0.005)
            return
        assert piece in self.have[peer], "asked for what was not said to be there"
        slots = self.free_at[peer]
        start = max(self.now, min(slots))
        slots[slots.index(min(slots))] = start + self.PIECE_S
        self.sent[peer] += 1
        arrived = core.Wrong if peer in self.liars else core.Arrived
        self.tell(name, arrived(peer, piece), start + self.PIECE_S - self.now)


def test_first_node_serves_about_one_copy_to_six_nodes() -> None:
    for seed in range(5):
        swarm = Swarm(seed, takers=5)
        swarm.run()
        assert all(isinstance(end, core.Done) for end in swarm.ended.values())
        assert len(swarm.ended) == 5
        assert swarm.sent["first"] < 1.2 * len(ALL)


def test_sixteen_nodes_do_not_all_fetch_from_the_first() -> None:
    swarm = Swarm(1, takers=16)
    swarm.run()
    assert len(swarm.ended) == 16
    assert swarm.sent["first"] < 1.2 * len(ALL)
    assert max(swarm.ended_at.values()) < 3


def test_fetch_survives_a_dead_peer_and_a_corrupt_peer() -> None:
    for seed in range(5):
        swarm = Swarm(seed, takers=5, liars=frozenset({"n1"}))
        swarm.run(until=0.3)
        swarm.kill("n0")
        swarm.run()
        assert set(swarm.ended) >= {"n2", "n3", "n4"}
        assert all(isinstance(end, core.Done) for end in swarm.ended.values())
        # A peer that sends corrupt data is banned, so it serves only requests already in flight.
        assert swarm.sent["n1"] <= 4 * 2
        assert swarm.sent["first"] < 2 * len(ALL)


def test_pieces_from_an_earlier_attempt_are_reused() -> None:
    swarm = Swarm(3, takers=1)
    swarm.fetches["n0"] = Fetch("n0", [BLOB, SMALL], random.Random(1))
    left = {BLOB.digest: range(90)}
    for effect in swarm.fetches["n0"].handle(core.Begin(left), 0.0):
        swarm._perform("n0", effect)
    swarm.run()
    assert swarm.sent["first"] == len(ALL) - 90


def test_fetch_gives_up_with_a_reason_if_no_peer_answers() -> None:
    swarm = Swarm(4, takers=1)
    swarm.dead.add("first")
    swarm.run()
    end = swarm.ended["n0"]
    assert isinstance(end, core.GiveUp)
    assert end.reason == "no answer"
    assert 55 < swarm.ended_at["n0"] < 65


def test_fetch_gives_up_early_if_no_peer_has_the_image() -> None:
    swarm = Swarm(4, takers=3)
    del swarm.have["first"]
    swarm.run()
    for name in ("n0", "n1", "n2"):
        assert swarm.ended[name] == core.GiveUp("no running node has it")
        assert 9 < swarm.ended_at[name] < 12


def test_fetch_waits_for_a_peer_that_gets_the_image_late() -> None:
    swarm = Swarm(4, takers=2)
    swarm.have["first"].clear()
    swarm.run(until=8)
    swarm.have["first"].update(ALL)
    for watcher in swarm.watching["first"]:
        swarm.tell(watcher, core.PeerHas("first", ALL))
    swarm.run()
    assert all(isinstance(end, core.Done) for end in swarm.ended.values())
    assert len(swarm.ended) == 2


def test_silent_managers_do_not_make_an_image_missing() -> None:
    fetch = Fetch("n0", [SMALL], random.Random(1))
    fetch.handle(core.Begin(), 0.0)
    for now in range(1, 60):
        effects = fetch.handle(core.PeersUnknown("no manager answers"), float(now))
        assert effects in ([], [core.FindPeers()])
    assert fetch.handle(core.Tick(), 60.0) == [core.GiveUp("no manager answers")]


def test_fetch_resumes_when_the_only_source_returns() -> None:
    swarm = Swarm(5, takers=1)
    swarm.run(until=0.2)
    swarm.kill("first")
    swarm.run(until=10)
    assert not swarm.ended
    swarm.dead.clear()
    swarm.run()
    assert isinstance(swarm.ended["n0"], core.Done)
    assert swarm.sent["first"] <= len(ALL) + 2


def test_manager_queries_back_off_during_a_long_fetch() -> None:
    large = WantedBlob("sha256:large", 10_000 * PIECE_BYTES)
    fetch = Fetch("n0", [large], random.Random(1), core.FetchTimes(asked_max=1))
    asked: list[float] = []
    pending: list[core.Event] = [core.Begin()]
    for now in (half / 2 for half in range(140)):
        if now == 60:
            pending.append(core.PeerLost("first", "it died"))
        events, pending = pending, []
        for effect in [e for event in (*events, core.Tick()) for e in fetch.handle(event, now)]:
            match effect:
                case core.FindPeers():
                    asked.append(now)
                    pending.append(core.PeersFound(["first"]))
                case core.WatchPeer(peer):
                    pieces = [Piece(large.digest, number) for number in range(10_000)]
                    pending.append(core.PeerHas(peer, pieces))
                case core.Ask(peer, piece):
                    pending.append(core.Arrived(peer, piece))
                case _:
                    raise AssertionError(effect)
    assert asked == [0, 1, 3, 7, 15, 23, 31, 39, 47, 55, 61, 62, 64, 68]


def begin_fetch(*others: str) -> tuple[Fetch, list[core.Effect]]:
    """Start to fetch BLOB from the node "first". A manager's answer is still outstanding."""
    fetch = Fetch("n0", [BLOB], random.Random(1))
    fetch.handle(core.Begin(), 0)
    for name in others:
        fetch.handle(core.PeerHas(name, []), 0)
    watch, *asks = fetch.handle(core.PeerHas("first", ALL[:PIECES]), 0)
    assert (watch, len(asks)) == (core.WatchPeer("first"), 2)
    return fetch, asks


def test_failed_pieces_are_requested_again_after_a_pause() -> None:
    fetch, asks = begin_fetch()
    for ask in asks:
        assert not fetch.handle(core.Failed("first", ask.piece, "busy"), 0)
    assert not fetch.handle(core.Tick(), 0.9)
    assert fetch.next_wakeup() == 1
    assert fetch.handle(core.Tick(), 1) == asks


def test_lost_peer_must_list_its_pieces_again() -> None:
    fetch, asks = begin_fetch()
    fetch.handle(core.Failed("first", asks[0].piece, "reset"), 0)
    fetch.handle(core.PeerLost("first", "reset"), 0)
    assert fetch.handle(core.Tick(), 1) == [core.WatchPeer("first")]


def test_fetch_fails_soon_if_its_only_peer_sent_wrong_data() -> None:
    fetch, asks = begin_fetch()
    assert not fetch.handle(core.Wrong("first", asks[0].piece), 0)
    assert not fetch.handle(core.PeerLost("first", "reset"), 0)
    assert not fetch.handle(core.Tick(), 9)
    assert fetch.next_wakeup() == 10
    assert fetch.handle(core.Tick(), 10) == [core.GiveUp("reset")]
    assert (fetch.handle(core.Tick(), 11), fetch.next_wakeup()) == ([], None)


def test_share_of_a_stalled_node_is_fetched_after_a_pause() -> None:
    fetch, asks = begin_fetch("stalled")
    arrived = 0
    while asks:
        asks += fetch.handle(core.Arrived("first", asks.pop().piece), 0.25)
        arrived += 1
    assert PIECES / 4 < arrived < PIECES * 3 / 4
    assert not fetch.handle(core.Tick(), 0.5)
    assert fetch.next_wakeup() == 0.75
    assert len(fetch.handle(core.Tick(), 0.75)) == 2
