"""Starts and stops this node's agent, and keeps its settings and its list of managers current."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.networks.networks import agent_port
from swarm.node import bootstrap
from swarm.node.agent_process import AgentProcess, Stop, spawn_agent
from swarm.node.config import NodeConfig
from swarm.node.identity import NodeIdentity
from swarm.node.manager_lifecycle import ManagerLifecycle
from swarm.version import VERSION

log = logging.getLogger(__name__)


class AgentLifecycle:
    """Holds the agent's process and its last reports. Each event goes to `on_event`."""

    def __init__(
        self,
        identity: NodeIdentity,
        manager: ManagerLifecycle,
        on_event: Callable[[dict[str, Any]], None],
    ) -> None:
        self._identity = identity
        self._manager = manager
        self._on_event = on_event
        self.process: AgentProcess | None = None
        self._waiting: asyncio.subprocess.Process | None = None
        self.connected_or_failed = asyncio.Event()
        self.runtime = ""
        self.runtime_reason = ""
        # A worker hears about new managers only through its agent.
        self.managers: list[str] = []

    async def preload(self) -> None:
        """Let an agent load its code now, so that `init` and `join` needn't wait for that."""
        with suppress(OSError):  # `start` tries again, and reports the error.
            self._waiting = await spawn_agent()

    async def end_preloaded(self) -> None:
        """End the agent of `preload`, unless `start` has used it."""
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            with suppress(ProcessLookupError):
                waiting.kill()
            await waiting.communicate()

    def start(self) -> None:
        config, state = self._identity.config, self._identity.state
        addresses = self._identity.resolve_addresses()
        settings: dict[str, Any] = {
            "state_dir": str(self._identity.folder.worker),
            "bundle": self._identity.bundle.to_texts(),
            "cluster_id": state.cluster_id,
            "node_id": state.node_id,
            "managers": self._managers_for_agent(),
            "hostname": config.hostname,
            "version": VERSION,
            "feature_level": FEATURE_LEVEL,
            "resumed_at_ns": self._identity.machine.resumed_at_ns,
            "runtime": config.runtime,
            "localhost_lock": config.localhost_lock,
            "serves_metrics": bool(config.metrics_addr),
            "serves_registry": bool(config.registry_addr),
            "docker_sockets": {key: str(path) for key, path in config.docker_socket_paths.items()},
            "socket": str(config.socket),
            "socket_group": config.group,
            "listen_host": addresses.listen_host,
            "advertise_host": addresses.advertise_host,
            "own_host": addresses.own_host(),
            "node_port": addresses.node_port,
            "agent_port": agent_port(addresses.join_port),
            "data_path_host": self._identity.resolve_data_path(state.data_path_addr),
            **_settings_of_agent(config),
        }
        self.connected_or_failed.clear()
        waiting, self._waiting = self._waiting, None
        self.process = AgentProcess(settings, self._on_event, waiting)
        self.process.start()

    def start_to_stop_tasks(self) -> None:
        """Start an agent that can only stop tasks, because no other node accepts it."""
        state = self._identity.state
        self._identity.set_identity(state, bootstrap.placeholder_identity(state))
        self.start()

    async def stop(self, how: Stop = Stop.SILENTLY) -> None:
        agent, self.process = self.process, None
        if agent is not None:
            await agent.stop(how)

    def send_settings(self) -> None:
        if self.process is not None:
            self.process.change_settings(_settings_of_agent(self._identity.config))

    def send_managers(self) -> None:
        if self.process is not None:
            self.process.set_managers(self._managers_for_agent())

    def _managers_for_agent(self) -> list[str]:
        """Return the manager addresses that the agent should try.

        Always include the local manager. It may be the only one, and its address in the store may
        be outdated.
        """
        known = self._manager.manager_addresses()
        own = self._identity.known_addresses.own_node_address()
        return known if self._manager.server is None or own in known else [own, *known]

    def record_event(self, event: dict[str, Any]) -> None:
        """Record what the agent says about its runtime and its session."""
        problems = self._identity.problems
        match event.get("event"):
            case "runtime":
                self.runtime = str(event.get("name", ""))
                self.runtime_reason = str(event.get("reason", ""))
                problems.pop("agent", None)
                log.info("runtime %s: %s", self.runtime, self.runtime_reason)
            case "failed":
                self.runtime, self.runtime_reason = "", str(event.get("reason", ""))
                problems["agent"] = self.runtime_reason
                self.connected_or_failed.set()
            case "no_session":
                self.managers = list(event.get("managers", ()))
                problems["agent"] = str(event.get("reason", ""))
            case "session":
                problems.pop("agent", None)
                self.connected_or_failed.set()
                if self._manager.server is None:
                    self._identity.remember_manager(str(event.get("manager", "")))
            case "warning":
                log.warning("%s", event.get("message"))
            case _:
                pass


def _settings_of_agent(config: NodeConfig) -> dict[str, Any]:
    """Return the agent's settings that can change while it is running."""
    return {
        "labels": dict(config.labels),
        "log_level": config.log_level,
        "cpus": config.cpus,
        "memory_bytes": config.memory_bytes,
        "generic_resources": list(config.node_generic_resource),
        "allowed": list(config.allow),
        "clean_disk_above": config.clean_disk_above,
        "pool_free_bytes": config.pool_free_bytes,
        "log_budget_bytes": config.log_budget_bytes,
        "insecure_registries": list(config.insecure_registry),
    }
