"""Hold a visitor's request until its site accepts connections, or give up on it.

Traefik asks the gate only after a failure, or while a service has no ready task. The gate never
sees an application's answer, so it can't replace one (docs/design/domains.md).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from swarm.gateways.certificates.domains import Domain, Target
from swarm.gateways.certificates.replica import StoreError

# Traefik waits 30 s for the gate, and many clients wait only 15 s.
_HOLD_MAX_S = 10.0
# If a service still counts as serving, the managers get a moment to learn of a restart.
_HOLD_S_BY_STATE = {"restarting": math.inf, "serving": 1.5, "down": 0.0}
# Each request that waits takes a file descriptor, and a container often has only 1,024.
_HELD_MAX = 800
_PROBE_INTERVAL_S = 0.1
# This leaves time for a second SYN, which avoids a node that has just died.
_PROBE_TIMEOUT_S = 1.5
_REFRESH_INTERVAL_S = 0.3
_STATES_AGE_MAX_S = 2.0


@dataclass
class _Probe:
    """The attempts to connect to one target. All requests for the target share them."""

    is_open: bool = True
    ended_at: float = -math.inf
    running: asyncio.Task[None] | None = None

    async def check(self, target: Target) -> bool:
        if time.monotonic() - self.ended_at >= _PROBE_INTERVAL_S:
            if self.running is None or self.running.done():
                self.running = asyncio.create_task(self._connect(target))
            await asyncio.shield(self.running)
        return self.is_open

    async def _connect(self, target: Target) -> None:
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT_S):
                _, writer = await asyncio.open_connection(*target)
        except OSError:
            self.is_open = False
        else:
            writer.close()
            self.is_open = True
        self.ended_at = time.monotonic()


class Gate:
    def __init__(self, read_domains: Callable[[], Awaitable[Sequence[Domain]]]) -> None:
        self._read_domains = read_domains
        self._probe_by_target: dict[Target, _Probe] = {}
        self._state_by_target: dict[Target, str] = {}
        self._recorded_at = -math.inf
        self._refreshing: asyncio.Task[None] | None = None
        self._held_count = 0

    def list_closed(self) -> set[Target]:
        """Return the targets that have refused their last probe."""
        return {target for target, probe in self._probe_by_target.items() if not probe.is_open}

    async def admit(self, target: Target, *, may_hold: bool) -> bool:
        """Return True once the target accepts connections, or False if the site is down."""
        began, probe = time.monotonic(), self._probe_by_target.setdefault(target, _Probe())
        if self._held_count >= _HELD_MAX:
            return probe.is_open
        self._held_count += 1
        # The state can change before the probe succeeds, so a hold counts from a restart's end.
        since = began
        try:
            while not await probe.check(target):
                if not may_hold:
                    return False
                now, state = time.monotonic(), self._find_state(target)
                since = now if state == "restarting" else since
                if now - since >= _HOLD_S_BY_STATE[state] or now - began >= _HOLD_MAX_S:
                    return False
                await asyncio.sleep(_PROBE_INTERVAL_S)
        finally:
            self._held_count -= 1
        return True

    def _find_state(self, target: Target) -> str:
        """Return the site's state. Without a quorum it is unknown, and counts as serving."""
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = asyncio.create_task(self._refresh_states())
        is_recent = time.monotonic() - self._recorded_at < _STATES_AGE_MAX_S
        return (is_recent and self._state_by_target.get(target)) or "serving"

    async def _refresh_states(self) -> None:
        with suppress(StoreError):
            self.record_states(await self._read_domains())
        await asyncio.sleep(_REFRESH_INTERVAL_S)

    def record_states(self, domains: Sequence[Domain]) -> None:
        self._recorded_at = time.monotonic()
        self._state_by_target = {domain.target: domain.state for domain in domains}
        for target in self._probe_by_target.keys() - self._state_by_target.keys():
            del self._probe_by_target[target]
