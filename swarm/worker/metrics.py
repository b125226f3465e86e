"""The agent's part of the node's metrics page, with cAdvisor's names for containers.

swarmd connects to a unix socket and sends the name of a format as one line. The agent answers with
its metrics, and always ends with `# EOF` so that swarmd can tell if the answer was cut short.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate, chain
from pathlib import Path

from prometheus_client import Metric
from prometheus_client.core import HistogramMetricFamily

from swarm import api
from swarm.host.background import Background
from swarm.host.metrics import (
    AGENT_SOCKET,
    EOF,
    Definition,
    Format,
    MetricGroup,
    MetricType,
    encode_metrics,
)
from swarm.host.sockets.listener import Listener
from swarm.host.sockets.unix_path import listen_at, short_path
from swarm.model.services.containers import container_id_of_task, is_container
from swarm.model.services.tasks import container_name_of
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.actions import (
    BUCKETS_S,
    CONTAINER_ACTIONS,
    HEALTH_CHECKS,
    NETWORK_ACTIONS,
    Durations,
)
from swarm.worker.runtime.driver import Runtime, Stats, Traffic
from swarm.worker.runtime.measured import measure_node_traffic
from swarm.worker.volumes.inventory import AgentView, measure_copy_ages

# The agent drops a request after this time. swarmd stops waiting for the answer much earlier.
_ANSWER_TIMEOUT_S = 10.0
_LABELS = (
    "id",
    "name",
    "image",
    "container_label_com_docker_stack_namespace",
    "container_label_com_docker_swarm_service_name",
    "container_label_com_docker_swarm_task_name",
    "container_label_com_docker_swarm_task_id",
    "container_label_com_docker_swarm_node_id",
)
# As in cAdvisor, the id "/" stands for the whole node. Prometheus ignores the empty labels.
_WHOLE_NODE = ("/", *[""] * (len(_LABELS) - 1))

CONTAINERS = MetricGroup("Containers")


def _define(name: str, metric_type: MetricType, help_text: str) -> Definition:
    return CONTAINERS.define(name, metric_type, help_text, _LABELS)


# Maps a metric to the function that gets its value. A container has no series if that is None.
_FROM_STATS: Mapping[Definition, Callable[[Stats], float | None]] = {
    _define("container_cpu_usage_seconds_total", "counter", "CPU time used, over all CPUs."): (
        lambda stats: stats.cpu_total_ns / NS_PER_SECOND
    ),
    _define(
        "container_cpu_cfs_throttled_seconds_total",
        "counter",
        "Time for which the container had to wait because it had reached its CPU limit.",
    ): lambda stats: stats.cpu_throttled_ns / NS_PER_SECOND,
    _define("container_memory_usage_bytes", "gauge", "Memory in use, including cached files."): (
        lambda stats: stats.memory_with_cache_bytes
    ),
    _define(
        "container_memory_working_set_bytes",
        "gauge",
        "Memory in use, without cached files that the kernel can drop. `swarmctl stats` shows it.",
    ): lambda stats: stats.memory_bytes,
    _define("container_memory_rss", "gauge", "Bytes of memory that hold heaps and stacks."): (
        lambda stats: stats.rss_bytes
    ),
    _define("container_memory_cache", "gauge", "Bytes of memory that hold files."): (
        lambda stats: stats.cache_bytes
    ),
    _define(
        "container_spec_memory_limit_bytes", "gauge", "The memory limit, or 0 if there is none."
    ): lambda stats: stats.memory_limit_bytes,
    _define(
        "container_oom_events_total",
        "counter",
        "Processes in the container that the kernel has killed for lack of memory.",
    ): lambda stats: stats.oom_kills,
    _define("container_fs_reads_total", "counter", "Read requests to disks."): (
        lambda stats: stats.disk_reads
    ),
    _define("container_fs_writes_total", "counter", "Write requests to disks."): (
        lambda stats: stats.disk_writes
    ),
    _define("container_fs_reads_bytes_total", "counter", "Bytes read from disks."): (
        lambda stats: stats.disk_read_bytes
    ),
    _define("container_fs_writes_bytes_total", "counter", "Bytes written to disks."): (
        lambda stats: stats.disk_written_bytes
    ),
}
_FROM_TRAFFIC: Mapping[Definition, Callable[[Traffic], int]] = {
    _define(
        "container_network_receive_bytes_total",
        "counter",
        "Bytes received on all networks. The id `/` stands for the node's network cards. Tasks "
        "that share the node's network have no network metrics of their own.",
    ): lambda traffic: traffic.received_bytes,
    _define("container_network_transmit_bytes_total", "counter", "Bytes sent on all networks."): (
        lambda traffic: traffic.sent_bytes
    ),
    _define(
        "container_network_receive_packets_dropped_total", "counter", "Incoming packets dropped."
    ): lambda traffic: traffic.received_drops,
    _define(
        "container_network_transmit_packets_dropped_total", "counter", "Outgoing packets dropped."
    ): lambda traffic: traffic.sent_drops,
}
_START_TIME = _define(
    "container_start_time_seconds", "gauge", "Unix time at which the container started."
)
_LAST_SEEN = _define("container_last_seen", "gauge", "Unix time of this measurement.")
_STATE = CONTAINERS.define(
    "container_tasks_state",
    "gauge",
    "Always 1, with the state `running`. Use it to count containers.",
    (*_LABELS, "state"),
)

STANDBYS = MetricGroup("Standbys")
_COPY_AGE = STANDBYS.define(
    "swarm_standby_copy_age_seconds",
    "gauge",
    "Age of the copy that this node has as a standby. A failover would lose the later writes. "
    "`owner` is the stack or the service that has the data.",
    ("owner", "dataset_id"),
)

ACTIONS = MetricGroup("Actions of a node")
_CONTAINER_ACTIONS = ACTIONS.define(
    "engine_daemon_container_actions_seconds",
    "histogram",
    "Time taken to `pull` an image, or to `create`, `start`, `stop` or `delete` a container. With "
    "Docker, `create` includes a pull from a registry. After a restart of swarmd, `start` also "
    "counts the containers that were already running.",
    ("action",),
    BUCKETS_S,
)
_NETWORK_ACTIONS = ACTIONS.define(
    "engine_daemon_network_actions_seconds",
    "histogram",
    "Time taken to `connect` a container to a network, to `disconnect` it, or to `update` the "
    "node's routes and rules.",
    ("action",),
    BUCKETS_S,
)
_HEALTH_CHECKS = ACTIONS.define(
    "engine_daemon_health_checks_total", "counter", "Health checks that have run on this node."
)
_FAILED_HEALTH_CHECKS = ACTIONS.define(
    "engine_daemon_health_checks_failed_total",
    "counter",
    "Health checks that have failed or timed out on this node.",
)


@dataclass(frozen=True, slots=True)
class _Container:
    label_values: tuple[str, ...]
    started_at_ns: int
    stats: Stats


class AgentMetrics:
    """Measures the running containers whenever swarmd asks."""

    def __init__(self, agent: AgentView, node_id: str, runtime: Runtime) -> None:
        self._agent = agent
        self._node_id = node_id
        self._runtime = runtime
        self._answers = Background()

    async def serve(self, state_dir: Path) -> None:
        """Serve the metrics until cancelled. Raise OSError if the socket can't be created."""
        with short_path(state_dir / AGENT_SOCKET) as path:
            listener = Listener(listen_at(path, mode=0o600), self._on_accept)
        try:
            await asyncio.Event().wait()
        finally:
            listener.close()
            await self._answers.cancel()

    def _on_accept(self, connection: socket.socket) -> None:
        answer = self._answers.spawn(self._answer(connection))
        answer.add_done_callback(lambda _: connection.close())

    async def _answer(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError):
            async with asyncio.timeout(_ANSWER_TIMEOUT_S):
                asked = await loop.sock_recv(connection, 64)
                text = await self._encode("openmetrics" if asked == b"openmetrics\n" else "text")
                await loop.sock_sendall(connection, text + EOF)

    async def _encode(self, text_format: Format) -> bytes:
        containers = await self._measure_containers()
        node_traffic = await asyncio.to_thread(measure_node_traffic)
        metrics = chain(_container_metrics(containers, node_traffic), _action_metrics())
        return await encode_metrics(chain(metrics, [self._measure_copies()]), text_format)

    def _measure_copies(self) -> Metric:
        ages_ns = measure_copy_ages(self._agent)
        return _COPY_AGE.with_series(
            ((pair.owner.name, key), ages_ns[key] / NS_PER_SECOND)
            for key, pair in self._agent.pairs.items()
            if pair.standby.node_id == self._node_id and key in ages_ns
        )

    async def _measure_containers(self) -> list[_Container]:
        running = {
            task_id: (_label_values(machine.task, machine.spec), machine.running.started_at_ns)
            for task_id, machine in self._agent.tasks.items()
            if machine.spec is not None and machine.running is not None
        }
        measured = await self._runtime.stats(list(running))
        return [_Container(*running[task_id], stats) for task_id, stats in measured.items()]


def _label_values(task: api.Task, spec: api.ServiceSpec) -> tuple[str, ...]:
    """Return the values of `_LABELS`. They include no digest, and no label that a user has set."""
    return (
        f"/docker/{container_id_of_task(task, spec)}",
        task.service_name if is_container(spec) else container_name_of(task),
        spec.task.container.image.partition("@")[0],
        stack_of(spec.annotations.labels),
        task.service_name,
        container_name_of(task),
        task.id,
        task.node_id,
    )


def _container_metrics(containers: Sequence[_Container], node_traffic: Traffic) -> Iterator[Metric]:
    for definition, read_stats in _FROM_STATS.items():
        values = ((each.label_values, read_stats(each.stats)) for each in containers)
        yield definition.with_series((labels, v) for labels, v in values if v is not None)
    traffics = [(each.label_values, each.stats.traffic) for each in containers]
    traffics.append((_WHOLE_NODE, node_traffic))
    for definition, read_traffic in _FROM_TRAFFIC.items():
        yield definition.with_series((labels, read_traffic(t)) for labels, t in traffics if t)
    now = round(time.time())
    yield _LAST_SEEN.with_series((each.label_values, now) for each in containers)
    yield _STATE.with_series(((*each.label_values, "running"), 1) for each in containers)
    yield _START_TIME.with_series(
        (each.label_values, each.started_at_ns // NS_PER_SECOND) for each in containers
    )


def _action_metrics() -> list[Metric]:
    return [
        _to_histogram(_CONTAINER_ACTIONS, CONTAINER_ACTIONS),
        _to_histogram(_NETWORK_ACTIONS, NETWORK_ACTIONS),
        _HEALTH_CHECKS.with_value(HEALTH_CHECKS.total()),
        _FAILED_HEALTH_CHECKS.with_value(HEALTH_CHECKS["failed"]),
    ]


def _to_histogram(definition: Definition, actions: Mapping[str, Durations]) -> Metric:
    histogram = HistogramMetricFamily(definition.name, definition.help, labels=definition.labels)
    bounds = [*map(str, definition.buckets), "+Inf"]
    for action, durations in actions.items():
        buckets = list(zip(bounds, accumulate(durations.count_by_bucket), strict=True))
        histogram.add_metric([action], buckets, durations.total_s)
    return histogram
