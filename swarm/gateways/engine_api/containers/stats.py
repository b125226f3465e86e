"""The resource usage of a container, for `docker stats`."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

from swarm import api
from swarm.gateways.engine_api.containers.lookup import container_of
from swarm.gateways.engine_api.protocol import Request, Route, Stream
from swarm.model.docker.json_values import Json, rfc3339_nano
from swarm.model.services.containers import Container
from swarm.model.time.durations import NS_PER_SECOND


def _stream_stats(request: Request) -> Stream:
    container = container_of(request)
    follows = "stream" not in request.query or request.get_bool("stream")
    # Clients need two samples to compute CPU usage. A non-streaming request therefore gets the
    # second sample, unless it sets `one-shot`.
    skips_first = not (follows or request.get_bool("one-shot")) and container.state == "running"
    cpus = 1
    if container.task is not None and container.state == "running":
        node = request.client.nodes.get(container.task.task.node_id).node
        cpus = max(node.description.resources.nano_cpus // NS_PER_SECOND, 1)
    client = request.client.clone()

    def lines() -> Iterator[bytes]:
        before = api.TaskUsage()
        answers = client.tasks.stats(api.StatsRequest(references=[container.service.id]))
        for number, answer in enumerate(answers):
            usage = answer.tasks[0] if answer.tasks else api.TaskUsage()
            if number or not skips_first:
                yield json.dumps(_sample_to_json(container, usage, before, cpus)).encode() + b"\n"
                if not follows:
                    return
            before = usage

    return Stream(client, "application/json", lines())


def _sample_to_json(
    container: Container, usage: api.TaskUsage, before: api.TaskUsage, cpus: int
) -> Json:
    def cpu_stats(sample: api.TaskUsage) -> Json:
        return {
            "cpu_usage": {"total_usage": sample.cpu_total_ns},
            # Clients divide the container's CPU time by this total across all CPUs.
            "system_cpu_usage": sample.measured_at_ns * cpus,
            "online_cpus": cpus,
        }

    now_ns = time.time_ns()
    past_ns = usage.measured_at_ns - before.measured_at_ns if before.measured_at_ns else 0
    return {
        "id": container.id,
        "name": f"/{container.docker_name}",
        "read": rfc3339_nano(now_ns),
        "preread": rfc3339_nano(now_ns - max(past_ns, 0)),
        "pids_stats": {"current": usage.pids},
        "cpu_stats": cpu_stats(usage),
        "precpu_stats": cpu_stats(before),
        "memory_stats": {
            "usage": usage.memory_bytes,
            "limit": usage.memory_limit_bytes,
            "stats": {},
        },
        # The node adds up all disks and all interfaces, so each appears as a single device.
        "blkio_stats": {
            "io_service_bytes_recursive": [
                {"major": 0, "minor": 0, "op": "read", "value": usage.disk_read_bytes},
                {"major": 0, "minor": 0, "op": "write", "value": usage.disk_written_bytes},
            ]
        },
        "networks": {
            "eth0": {"rx_bytes": usage.network_received_bytes, "tx_bytes": usage.network_sent_bytes}
        },
    }


ROUTES = (Route("GET", "/containers/{id}/stats", _stream_stats),)
