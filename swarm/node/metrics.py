"""The node's metrics page, which has swarmd's own metrics followed by those of its agent."""

import asyncio
import logging
import os
import platform
import shutil
import time
from contextlib import closing
from typing import TYPE_CHECKING

from prometheus_client import PROCESS_COLLECTOR, Metric

from swarm.host.metrics import AGENT_SOCKET, EOF, Format, MetricGroup, encode_metrics
from swarm.host.sockets.unix_path import short_path
from swarm.node.addresses import METRICS_PORT, split_host_port
from swarm.node.listeners import bind_when_free
from swarm.node.metrics_server import MetricsServer
from swarm.security.certificates import validity_of
from swarm.version import VERSION

if TYPE_CHECKING:
    from swarm.node.node import Node

log = logging.getLogger(__name__)

# A hanging agent must not make the page miss Prometheus' timeout, which is 5 s in our stack.
_AGENT_TIMEOUT_S = 3.0
# swarmd measures the lag of its event loop as often as Raft's clock ticks.
_LAG_INTERVAL_S = 0.1

EVERY_NODE = MetricGroup("Every node")
_NODE_INFO = EVERY_NODE.define(
    "swarm_node_info",
    "gauge",
    "Always 1. The labels have the ids of the cluster and of this node.",
    ("swarm_id", "node_id"),
)
_IS_MANAGER = EVERY_NODE.define(
    "swarm_node_manager", "gauge", "1 if this node is a manager, otherwise 0."
)
_NODE_META = EVERY_NODE.define(
    "node_meta",
    "gauge",
    "Always 1. Join it with the metrics of containers to get the hostname of their node.",
    ("node_id", "node_name", "container_label_com_docker_swarm_node_id"),
)
_ENGINE_INFO = EVERY_NODE.define(
    "engine_daemon_engine_info",
    "gauge",
    "Always 1. The labels describe swarmd and its machine.",
    ("version", "runtime", "architecture", "os_type", "kernel"),
)
_AGENT_UP = EVERY_NODE.define(
    "swarm_agent_up",
    "gauge",
    "1 if the agent, which runs this node's tasks, has added its metrics to this page. "
    "Otherwise 0.",
)
_CERTIFICATE_EXPIRY = EVERY_NODE.define(
    "swarm_certificate_expiry_seconds",
    "gauge",
    "Seconds left until this node's certificate expires. Negative if it has expired.",
)
_LOOP_LAG = EVERY_NODE.define(
    "swarm_loop_lag_seconds",
    "histogram",
    "How long work waits in swarmd because the process is busy or gets no CPU time.",
    buckets=(0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5),
)
_FOLDER_SIZE = EVERY_NODE.define(
    "swarm_state_folder_size_bytes", "gauge", "Size of the file system that holds the state folder."
)
_FOLDER_AVAILABLE = EVERY_NODE.define(
    "swarm_state_folder_available_bytes",
    "gauge",
    "Free space on the file system that holds the state folder, without the reserve for root.",
)
# The library measures these. They describe swarmd without its agent.
_PROCESS = (
    EVERY_NODE.define("process_cpu_seconds_total", "counter", "CPU time that swarmd has used."),
    EVERY_NODE.define("process_resident_memory_bytes", "gauge", "Memory that swarmd uses."),
    EVERY_NODE.define("process_virtual_memory_bytes", "gauge", "Size of swarmd's address space."),
    EVERY_NODE.define("process_open_fds", "gauge", "Files and sockets that swarmd has open."),
    EVERY_NODE.define("process_max_fds", "gauge", "Files and sockets that swarmd may have open."),
    EVERY_NODE.define("process_start_time_seconds", "gauge", "Unix time at which swarmd started."),
)


class MetricsPage:
    """Serves a node's metrics at the address of the setting `metrics-addr`."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._loop_lag = _LOOP_LAG.new_histogram()

    async def serve(self) -> None:
        """Serve the page until cancelled. If the address isn't available, wait until it is."""
        host, port = split_host_port(self._node.identity.config.metrics_addr, METRICS_PORT)
        listening = await bind_when_free(host or "0.0.0.0", port, "The metrics page")  # noqa: S104
        server = MetricsServer(listening, self._build_page)
        try:
            await self._measure_loop_lag()
        finally:
            await server.close()

    async def _measure_loop_lag(self) -> None:
        while True:
            due = time.monotonic() + _LAG_INTERVAL_S
            await asyncio.sleep(_LAG_INTERVAL_S)
            self._loop_lag.observe(max(time.monotonic() - due, 0))

    async def _build_page(self, text_format: Format) -> bytes:
        own, agent_part = await asyncio.gather(self._collect(), self._ask_agent(text_format))
        own.append(_AGENT_UP.with_value(agent_part is not None))
        end = EOF if text_format == "openmetrics" else b""
        return await encode_metrics(own, text_format) + (agent_part or b"") + end

    async def _collect(self) -> list[Metric]:
        """Return all metrics that swarmd measures itself."""
        metrics = [*self._describe_node(), *self._loop_lag.collect()]
        metrics += await asyncio.to_thread(self._measure_machine)
        server = self._node.manager_server
        if server is not None and server.metrics is not None:
            metrics += await server.metrics.collect()
        return metrics

    def _describe_node(self) -> list[Metric]:
        identity, machine = self._node.identity, os.uname()
        node_id = identity.state.node_id
        runtime = self._node.agent.runtime
        engine = (runtime, machine.machine, platform.system().lower(), machine.release)
        metrics = [
            _IS_MANAGER.with_value(identity.is_manager),
            _ENGINE_INFO.with_value(1, VERSION, *engine),
        ]
        if identity.exists:
            metrics.append(_NODE_INFO.with_value(1, identity.state.cluster_id, node_id))
            metrics.append(_NODE_META.with_value(1, node_id, identity.config.hostname, node_id))
        if identity.exists and not identity.is_locked:
            _, expires = validity_of(identity.bundle.certificate_pem)
            metrics.append(_CERTIFICATE_EXPIRY.with_value(round(expires.timestamp() - time.time())))
        return metrics

    def _measure_machine(self) -> list[Metric]:
        """Return the metrics of swarmd's process and state folder. This call may block."""
        disk = shutil.disk_usage(self._node.identity.config.state_dir)
        values = {s.name: s.value for metric in PROCESS_COLLECTOR.collect() for s in metric.samples}
        return [
            _FOLDER_SIZE.with_value(disk.total),
            _FOLDER_AVAILABLE.with_value(disk.free),
            *(known.with_value(values[known.name]) for known in _PROCESS if known.name in values),
        ]

    async def _ask_agent(self, text_format: Format) -> bytes | None:
        """Return the agent's part of the page, or None if the agent doesn't deliver all of it."""
        try:
            async with asyncio.timeout(_AGENT_TIMEOUT_S):
                with short_path(self._node.identity.folder.worker / AGENT_SOCKET) as path:
                    reader, writer = await asyncio.open_unix_connection(path)
                with closing(writer):
                    writer.write(f"{text_format}\n".encode())
                    answer = await reader.read()
        except OSError as error:
            log.debug("The agent has sent no metrics: %r", error)
            return None
        return answer.removesuffix(EOF) if answer.endswith(EOF) else None
