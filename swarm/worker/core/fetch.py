"""The state machine that downloads an image from other nodes, piece by piece.

Every downloading node also serves the pieces that it already has. Rendezvous hashing assigns each
piece to one downloader, which fetches it from a seed (a node with the complete image). The others
get the piece from that downloader, so a seed sends each piece about once.

Otherwise the rarest pieces are requested first, from the peers with the fewest pieces. An idle
downloader also requests pieces assigned to others, because they may be slow.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from swarm.model.limits import PIECE_BYTES

# Compare at most this many of a peer's pieces when choosing the rarest one to download.
RAREST_SAMPLE = 64


class Rng(Protocol):
    """The subset of random.Random that an image download needs."""

    def random(self) -> float: ...

    def shuffle(self, x: list[Any], /) -> None: ...


@dataclass(frozen=True, slots=True)
class WantedBlob:
    digest: str
    size_bytes: int

    @property
    def pieces(self) -> int:
        return max(1, math.ceil(self.size_bytes / PIECE_BYTES))


@dataclass(frozen=True, slots=True)
class Piece:
    blob: str
    number: int


@dataclass(frozen=True, slots=True)
class Begin:
    """The event that starts an image download. `here` lists the pieces already on disk."""

    here: Mapping[str, Iterable[int]] = field(default_factory=dict[str, Iterable[int]])


@dataclass(frozen=True, slots=True)
class PeersFound:
    """A manager has listed the IDs of the nodes that have the image or are downloading it."""

    peers: Sequence[str]


@dataclass(frozen=True, slots=True)
class PeersUnknown:
    """No manager could list the nodes that have the image."""

    reason: str


@dataclass(frozen=True, slots=True)
class PeerHas:
    peer: str
    pieces: Sequence[Piece]


@dataclass(frozen=True, slots=True)
class PeerLost:
    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class Arrived:
    """A piece was received, verified and written to disk."""

    peer: str
    piece: Piece


@dataclass(frozen=True, slots=True)
class Wrong:
    """A piece that a peer sent has failed verification."""

    peer: str
    piece: Piece


@dataclass(frozen=True, slots=True)
class Failed:
    peer: str
    piece: Piece
    reason: str


@dataclass(frozen=True, slots=True)
class Tick:
    """The timer requested by `next_wakeup` has fired."""


Event = Begin | PeersFound | PeersUnknown | PeerHas | PeerLost | Arrived | Wrong | Failed | Tick


@dataclass(frozen=True, slots=True)
class FindPeers:
    """Ask a manager which nodes have the image. The result is PeersFound or PeersUnknown."""


@dataclass(frozen=True, slots=True)
class WatchPeer:
    """Subscribe to a peer's list of pieces. PeerHas events follow until a final PeerLost."""

    peer: str


@dataclass(frozen=True, slots=True)
class Ask:
    """Request one piece from a peer. The result is Arrived, Wrong or Failed."""

    peer: str
    piece: Piece


@dataclass(frozen=True, slots=True)
class Done:
    """All pieces of the image have been downloaded."""


@dataclass(frozen=True, slots=True)
class GiveUp:
    reason: str


Effect = FindPeers | WatchPeer | Ask | Done | GiveUp


@dataclass(frozen=True, slots=True)
class FetchTimes:
    """The request limits and timeouts of an image download."""

    asked_of_peer_max: int = 2
    asked_max: int = 8
    # The interval between peer lookups doubles up to `find_max_s`, because a thousand downloading
    # nodes may all query the same few managers.
    find_s: float = 1.0
    find_max_s: float = 8.0
    peer_again_s: float = 1.0  # A lost peer is contacted again after this delay.
    # After being idle for this long, also request image pieces assigned to other downloaders.
    idle_s: float = 0.5
    timeout_s: float = 60.0  # The download fails if no piece arrives within this time.
    # The download fails if all listed peers report no pieces for this long. Managers need about a
    # second to learn which nodes have a new image.
    nobody_s: float = 10.0


@dataclass(slots=True)
class _Peer:
    watched: bool = False
    # True if the peer has listed its pieces and is still connected.
    answers: bool = False
    banned: bool = False
    again_at: float = float("-inf")
    asked: int = 0
    # `has` is how many pieces the peer has. `offers` lists the ones we need, in random order.
    has: int = 0
    offers: dict[Piece, None] = field(default_factory=dict[Piece, None])
    # True if every piece that this peer offers is assigned to another node to download.
    nothing_mine: bool = False


class Fetch:
    """The download of one image by the node whose ID is `me`.

    `handle` takes an event and returns effects. No effects follow Done or GiveUp.
    """

    def __init__(
        self, me: str, blobs: Sequence[WantedBlob], rng: Rng, times: FetchTimes | None = None
    ) -> None:
        self.blobs = blobs
        self._me = me
        self._rng = rng
        self._times = times or FetchTimes()
        pieces = [Piece(blob.digest, number) for blob in blobs for number in range(blob.pieces)]
        self._missing = dict.fromkeys(pieces)
        self._total = len(self._missing)
        self._holders: dict[Piece, int] = {}
        self._owners: dict[Piece, str] = {}
        self._owners_among: tuple[str, ...] = ()
        # If no piece has been requested by this time, the download is considered idle.
        self._idle_at = float("inf")
        self._peers: dict[str, _Peer] = {}
        self._asked: dict[Piece, str] = {}
        self._finding = False
        self._find_at = float("-inf")
        self._find_pause_s = self._times.find_s
        self._give_up_at = float("inf")
        # The time at which to give up if peers still have no pieces of the image.
        self._nobody_at = float("inf")
        self._managers_answer = True
        self._last_error = "no running node has it"
        self._over = False

    def handle(self, event: Event, now: float) -> list[Effect]:
        if self._over:
            return []
        match event:
            case Begin(here):
                self._give_up_at = now + self._times.timeout_s
                for blob, numbers in here.items():
                    for number in numbers:
                        self._mark_present(Piece(blob, number))
            case PeersFound(peers):
                self._finding, self._managers_answer = False, True
                for peer in peers:
                    self._peers.setdefault(peer, _Peer())
            case PeersUnknown(reason):
                self._finding, self._managers_answer = False, False
                self._last_error = reason
            case PeerHas(peer, pieces):
                self._peer_has(self._peers.setdefault(peer, _Peer()), pieces)
            case PeerLost(peer, reason):
                self._last_error = reason
                self._on_peer_lost(peer, now)
            case Arrived(peer, piece):
                self._on_answer(peer, piece)
                self._mark_present(piece)
                self._give_up_at = now + self._times.timeout_s
            case Wrong(peer, piece):
                self._on_answer(peer, piece)
                self._last_error = f"node {peer} sent wrong data"
                self._peers[peer].banned = True
                self._forget_pieces(self._peers[peer])
            case Failed(peer, piece, reason):
                self._on_answer(peer, piece)
                self._last_error = reason
                # The peer has the piece but may be overloaded or shutting down, so retry later.
                self._peers[peer].again_at = now + self._times.peer_again_s
            case Tick():
                pass
        return self._next_effects(now)

    def next_wakeup(self) -> float | None:
        """Return the time at which the next Tick is due, or None if the download has ended."""
        if self._over:
            return None
        times = [self._give_up_at, self._nobody_at]
        if self._idle_at > float("-inf"):
            times.append(self._idle_at)
        if not self._finding:
            times.append(self._find_at)
        times += [
            peer.again_at
            for peer in self._peers.values()
            if not peer.banned and peer.again_at > float("-inf")
        ]
        return min(times)

    def _mark_present(self, piece: Piece) -> None:
        if piece in self._missing:
            del self._missing[piece]
            for peer in self._peers.values():
                peer.offers.pop(piece, None)

    def _peer_has(self, peer: _Peer, pieces: Iterable[Piece]) -> None:
        peer.answers = True
        if peer.banned:
            return
        fresh = list(pieces)
        peer.has += len(fresh)
        offers = [piece for piece in fresh if piece in self._missing]
        self._rng.shuffle(offers)
        for piece in offers:
            peer.offers[piece] = None
            self._holders[piece] = self._holders.get(piece, 0) + 1
        peer.nothing_mine = False

    def _on_peer_lost(self, name: str, now: float) -> None:
        peer = self._peers[name]
        peer.watched = peer.answers = False
        peer.again_at = now + self._times.peer_again_s
        # Look for peers again soon, because another node may replace the lost one.
        self._find_pause_s = self._times.find_s
        self._find_at = min(self._find_at, now + self._times.find_s)
        self._forget_pieces(peer)

    def _forget_pieces(self, peer: _Peer) -> None:
        for piece in peer.offers:
            self._holders[piece] -= 1
        peer.offers.clear()
        peer.has = 0

    def _on_answer(self, name: str, piece: Piece) -> None:
        self._peers[name].asked -= 1
        if self._asked.get(piece) == name:
            del self._asked[piece]
        for peer in self._peers.values():
            peer.nothing_mine = False

    def _next_effects(self, now: float) -> list[Effect]:
        if not self._missing:
            self._over = True
            return [Done()]
        if not self._nobody_has_any():
            self._nobody_at = float("inf")
        elif self._nobody_at == float("inf"):
            self._nobody_at = now + self._times.nobody_s
        if now >= min(self._give_up_at, self._nobody_at):
            self._over = True
            return [GiveUp(self._last_error)]
        effects: list[Effect] = []
        if not self._finding and now >= self._find_at:
            self._finding = True
            busy = any(peer.has for peer in self._peers.values())
            pause_s = self._find_pause_s if busy else self._times.find_s
            self._find_at = now + pause_s
            self._find_pause_s = min(2 * pause_s, self._times.find_max_s)
            effects.append(FindPeers())
        for name, peer in self._peers.items():
            if now >= peer.again_at and not peer.banned:
                peer.again_at = float("-inf")
                if not peer.watched:
                    peer.watched = True
                    effects.append(WatchPeer(name))
        return effects + self._request_pieces(now)

    def _nobody_has_any(self) -> bool:
        """Return True if we know for certain that no peer can supply any piece of the image."""
        return self._managers_answer and all(
            peer.banned or (peer.answers and not peer.has) for peer in self._peers.values()
        )

    def _request_pieces(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if len(self._asked) < self._times.asked_max:
            self._assign_owners()
        while len(self._asked) < self._times.asked_max:
            asked = self._ask_one(self._is_idle(now))
            if asked is None:
                break
            effects.append(asked)
        if self._asked:
            self._idle_at = float("inf")
        elif self._idle_at == float("inf"):
            self._idle_at = now + self._times.idle_s
        return effects

    def _is_idle(self, now: float) -> bool:
        """Return True if no piece request has been in flight for at least `idle_s`."""
        if now >= self._idle_at:
            self._idle_at = float("-inf")
        return self._idle_at == float("-inf")

    def _assign_owners(self) -> None:
        """Reassign the image's pieces if a node has started or stopped downloading it."""
        downloaders = [
            name
            for name, peer in self._peers.items()
            if peer.watched and not peer.banned and peer.has < self._total
        ]
        among = tuple(sorted([self._me, *downloaders]))
        if among != self._owners_among:
            self._owners_among = among
            self._owners.clear()
            for peer in self._peers.values():
                peer.nothing_mine = False

    def _is_mine(self, piece: Piece) -> bool:
        owner = self._owners.get(piece)
        if owner is None:
            owner = max(self._owners_among, key=lambda name: _rendezvous_hash(piece, name))
            self._owners[piece] = owner
        return owner == self._me

    def _ask_one(self, idle: bool) -> Ask | None:
        """Request a piece from the least busy peer, preferring peers with few pieces."""
        able = [
            (peer.asked, peer.has, self._rng.random(), name)
            for name, peer in self._peers.items()
            if peer.offers
            and (idle or not peer.nothing_mine)
            and not peer.banned
            and peer.again_at == float("-inf")
            and peer.asked < self._times.asked_of_peer_max
        ]
        for *_, name in sorted(able):
            piece = self._rarest_of(self._peers[name], idle)
            if piece is not None:
                self._asked[piece] = name
                self._peers[name].asked += 1
                return Ask(name, piece)
        return None

    def _rarest_of(self, peer: _Peer, idle: bool) -> Piece | None:
        only_mine = peer.has == self._total and not idle
        best: Piece | None = None
        seen = 0
        for piece in peer.offers:
            if piece in self._asked or (only_mine and not self._is_mine(piece)):
                continue
            if best is None or self._holders[piece] < self._holders[best]:
                best = piece
            seen += 1
            if seen >= RAREST_SAMPLE:
                break
        peer.nothing_mine = only_mine and best is None
        return best


def _rendezvous_hash(piece: Piece, name: str) -> bytes:
    return hashlib.sha256(f"{piece.blob} {piece.number} {name}".encode()).digest()
