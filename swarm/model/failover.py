"""The failover setting, the times of copies and leases, and the words for a standby.

See docs/design/failover.md.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from swarm import api
from swarm.model.time.durations import NS_PER_SECOND, human_duration, parse_duration

AUTO, MANUAL, OFF = "auto", "manual", "off"
# The values of the setting, with the most cautious one last.
MODES = (AUTO, MANUAL, OFF)

# A failover loses the writes of about this period.
COPY_PERIOD_S = 10.0
# Copies keep up while the standby lacks less than this. A failover must not lose more.
COPY_LAG_MAX_S = 4 * COPY_PERIOD_S
# A lease survives nine lost requests, an election, or a restart of swarmd.
LEASE_PERIOD_S = 3.0
LEASE_S = 30.0
# An agent that stops waits this long for the end of its leases, which may need an election.
LEASE_RELEASE_S = 10.0
# The standby waits longer than a lease lasts, because its clock may be up to 10 % faster.
TAKEOVER_WAIT_S = 33.0
# The wait of `auto`. Most machines that go silent come back, and Kubernetes gives them as long.
WAIT_DEFAULT_S = 300.0
# The least wait outlasts a lease. After a day, a person should decide.
WAIT_MIN_S, _WAIT_MAX_S = 40.0, 24 * 3600.0
_SECONDS_SHOWN_MAX = 120


class Policy(NamedTuple):
    """A value of the label swarm.failover, or of the cluster's setting."""

    mode: str = MANUAL
    # With `auto`, data waits this long for a node that is down.
    wait_s: float = WAIT_DEFAULT_S

    @property
    def wait_ns(self) -> int:
        return int(self.wait_s * NS_PER_SECOND)


def parse_failover(text: str) -> Policy:
    """Parse a mode, or a duration that means `auto` with this wait. Raise ValueError.

    An empty text means `manual`, because a takeover loses writes and so needs the user's yes.
    """
    if text in ("", *MODES):
        return Policy(text or MANUAL)
    with suppress(ValueError):
        if WAIT_MIN_S <= (wait_s := parse_duration(text) / NS_PER_SECOND) <= _WAIT_MAX_S:
            return Policy(AUTO, wait_s)
    raise ValueError("it must be auto, manual, off, or a wait from 40s to 24h")


def choose_cautious(values: Iterable[str]) -> str:
    """Return the value that risks the fewest writes, or "" if all are empty."""

    def rank(text: str) -> tuple[int, float]:
        policy = parse_failover(text)
        return MODES.index(policy.mode), policy.wait_s

    return max(filter(None, values), key=rank, default="")


def describe_seconds(duration_ns: int) -> str:
    """Return a text such as "4 s" or "3 hours"."""
    seconds = duration_ns // NS_PER_SECOND
    return f"{seconds} s" if seconds < _SECONDS_SHOWN_MAX else human_duration(duration_ns).lower()


def describe_standby(volume: api.Volume) -> str:
    """Return a text such as "n2, 4 s old". It is empty if the volume needs no standby."""
    standby = volume.standby
    if not standby.hostname:
        return "none" if standby.problem else ""
    # A standby that doesn't answer may still have its copy.
    is_known = standby.HasField("copy_age_ns")
    age = f"{describe_seconds(standby.copy_age_ns)} old" if is_known else "no known copy"
    return f"{standby.hostname}, {age}"
