"""Writes each audit record to a manager's own log, where no user of the API can remove it."""

import json
import logging

from swarm.manager.core.store.audit import AuditLog
from swarm.model.cluster.users import record_to_json

log = logging.getLogger("swarm.audit")


class AuditLogger:
    """Logs the records after `last_number` as lines of JSON."""

    def __init__(self, last_number: int, started_at_ns: int) -> None:
        self._last_number = last_number
        self._started_at_ns = started_at_ns

    def log_new_records(self, audit: AuditLog) -> None:
        if audit.last_number == self._last_number:
            return
        for stored in audit.records_after(self._last_number):
            record = stored.to_message()
            # A restarted manager applies old entries again, and has already logged them.
            if record.at_ns >= self._started_at_ns:
                log.info("audit %s", json.dumps(record_to_json(record)))
        self._last_number = audit.last_number
