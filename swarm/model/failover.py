"""The times of copies and leases, on which managers and agents agree (docs/design/failover.md)."""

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
