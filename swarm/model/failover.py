"""The times of copies and leases, and the words for a standby (docs/design/failover.md)."""

from swarm import api
from swarm.model.units import NS_PER_SECOND, human_duration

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
