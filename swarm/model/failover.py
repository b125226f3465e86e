"""The failover setting, the times of copies and leases, and the words for a standby.

See docs/design/failover.md.
"""

from contextlib import suppress
from typing import NamedTuple

from swarm import api
from swarm.model.units import NS_PER_SECOND, human_duration, parse_duration

AUTO, MANUAL, OFF = "auto", "manual", "off"
# The values of the setting, with the most cautious one last.
MODES = (AUTO, MANUAL, OFF)

# A failover loses the writes of about this period.
COPY_PERIOD_S = 10.0
# Only a user may decide to lose more writes than this.
COPY_AGE_MAX_S = 120.0
# A lease survives nine lost requests, an election, or a restart of swarmd.
LEASE_PERIOD_S = 3.0
LEASE_S = 30.0
# The standby waits longer than a lease lasts, because its clock may be up to 10 % faster.
TAKEOVER_WAIT_S = 33.0
# Most machines that go silent come back. Kubernetes gives them as long.
WAIT_DEFAULT_S = 300.0
# The least wait outlasts a lease. After a day, a person should decide.
WAIT_MIN_S, _WAIT_MAX_S = 40.0, 24 * 3600.0


class Policy(NamedTuple):
    """A value of the label swarm.failover, or of the cluster's setting."""

    mode: str = AUTO
    # Data waits this long for a node that is down.
    wait_s: float = WAIT_DEFAULT_S


def parse_failover(text: str) -> Policy:
    """Parse a mode, or a duration that means `auto` with this wait. Raise ValueError."""
    if text in ("", *MODES):
        return Policy(text or AUTO)
    with suppress(ValueError):
        if WAIT_MIN_S <= (wait_s := parse_duration(text) / NS_PER_SECOND) <= _WAIT_MAX_S:
            return Policy(AUTO, wait_s)
    raise ValueError("it must be auto, manual, off, or a wait from 40s to 24h")


def describe_copy_age(age_ns: int) -> str:
    """Return a text such as "4 s old" or "3 hours old"."""
    seconds = age_ns // NS_PER_SECOND
    return (
        f"{seconds} s old" if seconds < COPY_AGE_MAX_S else f"{human_duration(age_ns).lower()} old"
    )


def describe_standby(volume: api.Volume) -> str:
    """Return a text such as "n2, 4 s old". It is empty for a plain folder."""
    standby = volume.standby
    if not standby.hostname:
        return "none" if standby.problem else ""
    # A standby that doesn't answer may still have its copy.
    is_known = standby.HasField("copy_age_ns")
    age = describe_copy_age(standby.copy_age_ns) if is_known else "no known copy"
    return f"{standby.hostname}, {age}{' (manual)' if standby.mode == MANUAL else ''}"
