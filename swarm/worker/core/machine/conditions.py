"""Turn the agent's measurements into the conditions that its node reports (docs/design/nodes.md).

The managers store every change of a condition. So a message names a limit instead of a measured
value, and a condition ends only after the node has been well within that limit for a while.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from swarm import api
from swarm.model.limits import CONDITION_MESSAGE_MAX
from swarm.model.quantities import bytes_size
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.core.events import DiskUse, Supply

_Kind = api.ConditionKind.ValueType
_Effect = api.ConditionEffect.ValueType


class Limit(NamedTuple):
    """A supply is short below this amount, or below this part of its total if that is less."""

    amount: int
    part: float

    def amount_for(self, supply: Supply) -> int:
        return min(self.amount, int(self.part * supply.total))


# A container needs only a few files to start, so a disk blocks its node as late as possible.
_FULL_BYTES, _FULL_INODES = Limit(128 << 20, 0.05), Limit(1_000, 0.01)
# Below these limits, a large image may not fit.
_LOW_BYTES, _LOW_INODES = Limit(2 << 30, 0.1), Limit(50_000, 0.05)
_LOW_MEMORY = Limit(256 << 20, 0.05)
# This is more than a heartbeat's answer can be late without ending the session.
_CLOCK_OFFSET_MAX_S = 5
# To end a condition, a measurement must be this many times better than its limit.
_MARGIN = 1.25
# A problem must last this long to be reported, and be gone this long to be withdrawn.
STEADY_S = 10.0


class Conditions:
    """The node's conditions. `changed` is set whenever `reported` changes."""

    def __init__(self) -> None:
        self.changed = False
        self._condition_by_kind: dict[_Kind, api.NodeCondition] = {}
        # The time since which the measurements of a kind have contradicted the report.
        self._differs_since_by_kind: dict[_Kind, float] = {}

    @property
    def reported(self) -> list[api.NodeCondition]:
        return [condition for _, condition in sorted(self._condition_by_kind.items())]

    def ingest_disks(self, disks: Sequence[DiskUse], now: float, *, can_save: bool) -> None:
        """Judge the node's disks. `can_save` is False while the agent's database rejects writes."""
        kind, block = api.CONDITION_KIND_DISK, api.CONDITION_EFFECT_BLOCK
        reported = self._effect_of(kind)
        shortages = chain(
            _find_shortages(disks, block, reported),
            _find_shortages(disks, api.CONDITION_EFFECT_AVOID, reported),
        )
        effect, message = next(shortages, (api.CONDITION_EFFECT_NONE, ""))
        if effect == block or can_save:
            # A disk doesn't empty itself, so there is no reason to wait.
            self._observe(kind, effect, message, now, is_urgent=effect > reported)
        else:
            self._observe(kind, block, "can't write to its database", now)

    def ingest_memory(self, memory: Supply, now: float) -> None:
        kind, limit = api.CONDITION_KIND_MEMORY, _LOW_MEMORY.amount_for(memory)
        is_low = memory.free < limit * self._margin_of(kind)
        message = f"has less than {bytes_size(limit)} of memory available" if is_low else ""
        self._observe(kind, api.CONDITION_EFFECT_AVOID, message, now)

    def ingest_runtime(self, error: str, now: float) -> None:
        message = error and f"can't use its container runtime ({error})"
        self._observe(api.CONDITION_KIND_RUNTIME, api.CONDITION_EFFECT_BLOCK, message, now)

    def ingest_pool(self, error: str, now: float) -> None:
        message = error and f"can't use its btrfs pool ({error})"
        self._observe(api.CONDITION_KIND_POOL, api.CONDITION_EFFECT_AVOID, message, now)

    def ingest_network(self, fault: str, silent_peers: Sequence[str], now: float) -> None:
        """Update the network condition. `silent_peers` is empty if any other node answers."""
        effect, message = api.CONDITION_EFFECT_AVOID, ""
        if fault:
            message = f"can't connect tasks to networks ({fault})"
        elif silent_peers:
            message = "can't reach the tasks on other nodes"
            if len(silent_peers) == 1:
                effect = api.CONDITION_EFFECT_NONE  # The fault may just as well be the peer's.
        self._observe(api.CONDITION_KIND_NETWORK, effect, message, now)

    def ingest_clock(self, ahead_ns: int, now: float) -> None:
        """Judge how far the node's clock is ahead of its manager's.

        The scheduler ignores the result, because the manager's clock may be the wrong one.
        """
        kind = api.CONDITION_KIND_CLOCK
        is_off = abs(ahead_ns) * self._margin_of(kind) > _CLOCK_OFFSET_MAX_S * NS_PER_SECOND
        side = "ahead of" if ahead_ns > 0 else "behind"
        message = f"has a clock that is over {_CLOCK_OFFSET_MAX_S} s {side} a manager's"
        self._observe(kind, api.CONDITION_EFFECT_NONE, message if is_off else "", now)

    def ingest_python(self, now: float, *, is_replaced: bool) -> None:
        kind, effect = api.CONDITION_KIND_PYTHON, api.CONDITION_EFFECT_NONE
        message = "runs on an old Python, which its system no longer updates" if is_replaced else ""
        self._observe(kind, effect, message, now, is_urgent=True)

    def ingest_apparmor(self, now: float, *, has_failed: bool) -> None:
        kind, effect = api.CONDITION_KIND_APPARMOR, api.CONDITION_EFFECT_NONE
        message = "starts containers without their AppArmor profile" if has_failed else ""
        self._observe(kind, effect, message, now, is_urgent=True)

    def report_shutdown(self, now: float) -> None:
        kind, block = api.CONDITION_KIND_SHUTDOWN, api.CONDITION_EFFECT_BLOCK
        self._observe(kind, block, "is shutting down", now, is_urgent=True)

    def _effect_of(self, kind: _Kind) -> _Effect:
        return self._condition_by_kind.get(kind, api.NodeCondition()).effect

    def _margin_of(self, kind: _Kind) -> float:
        return _MARGIN if kind in self._condition_by_kind else 1.0

    def _observe(
        self, kind: _Kind, effect: _Effect, message: str, now: float, *, is_urgent: bool = False
    ) -> None:
        """Change the report once measurements have contradicted it for long enough.

        An empty message means that all is well.
        """
        message = " ".join(message.split())[:CONDITION_MESSAGE_MAX]
        found = api.NodeCondition(kind=kind, effect=effect, message=message) if message else None
        if found == self._condition_by_kind.get(kind):
            self._differs_since_by_kind.pop(kind, None)
        elif now - self._differs_since_by_kind.setdefault(kind, now) >= STEADY_S or is_urgent:
            del self._differs_since_by_kind[kind]
            self._condition_by_kind.pop(kind, None)
            if found is not None:
                self._condition_by_kind[kind] = found
            self.changed = True


def has_full_disk(disks: Iterable[DiskUse]) -> bool:
    """Return True if one of the disks is too full for a task to start."""
    return any(_find_shortages(disks, api.CONDITION_EFFECT_BLOCK, api.CONDITION_EFFECT_NONE))


def _find_shortages(
    disks: Iterable[DiskUse], effect: _Effect, reported: _Effect
) -> Iterator[tuple[_Effect, str]]:
    """Yield each problem of the disks that has this effect. `reported` is the current effect."""
    blocks = effect == api.CONDITION_EFFECT_BLOCK
    space, inodes = (_FULL_BYTES, _FULL_INODES) if blocks else (_LOW_BYTES, _LOW_INODES)
    margin = _MARGIN if reported >= effect else 1.0
    state = "a full disk" if blocks else "an almost full disk"
    for disk in disks:
        if disk.is_read_only and blocks:
            yield effect, f"has a read-only disk at {disk.folder}"
        if disk.space.free < (limit := space.amount_for(disk.space)) * margin:
            yield effect, f"has {state} (under {bytes_size(limit)} free at {disk.folder})"
        if disk.inodes.free < (limit := inodes.amount_for(disk.inodes)) * margin:
            yield effect, f"has {state} (under {limit} inodes free at {disk.folder})"
