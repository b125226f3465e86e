"""Pure functions that validate API requests and turn them into store transactions.

There is one module per object type. Invalid requests raise `InvalidRequest`.
"""

from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest, rejection_error, result_of

__all__ = ["ErrorCode", "InvalidRequest", "rejection_error", "result_of"]
