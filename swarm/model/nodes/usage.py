"""The shape of the usage history that agents keep and managers add up.

See docs/design/monitoring.md.
"""

# A measurement costs little, but an answer carries the whole history of each service.
USAGE_STEP_S = 30
USAGE_HISTORY_S = 3600
USAGE_POINTS = USAGE_HISTORY_S // USAGE_STEP_S
