"""GET /logs, which gives a collector the lines of all services as JSON. Docker has no such route.

A collector that asks for each container's log misses the containers that end between its polls.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache

from swarm import api
from swarm.client import NotFoundError
from swarm.client.operations.logs import follow_logs, log_options
from swarm.gateways.engine_api import protocol
from swarm.model.time.times import fixed_nano

_NAMES_CACHED = 10_000


def _stream_all_logs(request: protocol.Request) -> protocol.Stream:
    query, client = request.query, request.client.clone()
    options = log_options(query.get("since"), query.get("until"), query.get("tail", "all"))
    options.follow = request.get_bool("follow")

    @lru_cache(_NAMES_CACHED)
    def find_task(task_id: str) -> tuple[str, int]:
        with suppress(NotFoundError):
            task = client.tasks.get(task_id).task
            return task.service_name, task.slot
        return "", 0

    @lru_cache(_NAMES_CACHED)
    def find_hostname(node_id: str) -> str:
        with suppress(NotFoundError):
            return client.nodes.get(node_id).node.description.hostname
        return node_id

    def format_line(line: api.LogLine) -> bytes:
        older = line.service_name, line.slot
        service, slot = older if line.service_id else find_task(line.task_id)
        return _format_entry(
            line.timestamp_ns,
            "stderr" if line.stream == api.LOG_STREAM_STDERR else "stdout",
            line.data.decode(errors="replace"),
            (find_hostname(line.node_id), service, slot, line.task_id),
        )

    def pieces() -> Iterator[bytes]:
        for answer in follow_logs(client, None, options):
            texts = (*answer.warnings, *answer.notices)
            notices = (_format_entry(time.time_ns(), "notice", text) for text in texts)
            yield b"".join((*map(format_line, answer.lines), *notices))

    return protocol.Stream(client, "application/x-ndjson", pieces())


def _format_entry(
    at_ns: int, stream: str, message: str, origin: tuple[str, str, int, str] = ("", "", 0, "")
) -> bytes:
    entry = dict(zip(("node", "service", "slot", "task_id"), origin, strict=True))
    entry = {"time": fixed_nano(at_ns), **entry, "stream": stream, "message": message}
    return json.dumps(entry, ensure_ascii=False).encode() + b"\n"


ROUTES = (protocol.Route("GET", "/logs", _stream_all_logs),)
