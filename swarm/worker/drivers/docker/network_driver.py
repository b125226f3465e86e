"""A network plugin through which Docker connects containers to the node's router.

It serves libnetwork's remote driver API (moby, libnetwork/docs/remote.md). Docker calls a
container's connection to one network an endpoint.
"""

from __future__ import annotations

import json
import socket
import struct
from dataclasses import asdict
from pathlib import Path
from typing import Any

from aiohttp import web

from swarm.worker.core.network.facts import link_device, task_mac
from swarm.worker.network.task_namespaces import TaskNamespaces, create_link
from swarm.worker.runtime.driver import RuntimeFailed, TaskLinks, TaskNetwork

PLUGINS = Path("/run/docker/plugins")
TASK_OPTION = "swarm.task"
NETWORK_OPTION = "swarm.network"
SHUTDOWN_TIMEOUT_S = 1.0

_FIXED_ANSWERS: dict[str, dict[str, Any]] = {
    "Plugin.Activate": {"Implements": ["NetworkDriver"]},
    "NetworkDriver.GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "NetworkDriver.EndpointOperInfo": {"Value": {}},
}


def endpoint_config(task_id: str, network: TaskNetwork) -> dict[str, Any]:
    """Return the endpoint settings that Docker passes on to the plugin when the task starts."""
    return {"DriverOpts": {TASK_OPTION: task_id, NETWORK_OPTION: json.dumps(asdict(network))}}


class NetworkDriver:
    """The HTTP server that implements the Docker network plugin.

    Until `links` is set, it can only disconnect containers. Docker sends an endpoint's settings
    only once, so they are saved in `directory` to survive an agent restart.
    """

    def __init__(self, name: str, directory: Path, namespaces: TaskNamespaces) -> None:
        self.name = name
        self.socket_path = PLUGINS / f"{name}.sock"
        self.links: TaskLinks | None = None
        self._directory = directory
        self._namespaces = namespaces
        self._runner: web.AppRunner | None = None

    @property
    def is_serving(self) -> bool:
        return self._runner is not None

    def is_abandoned(self) -> bool:
        """Return True if the network plugin was used before but nothing listens on its socket."""
        return self._directory.exists() and listener_pid(str(self.socket_path)) is None

    async def serve(self) -> None:
        """Start serving the network plugin on its Unix socket, or raise OSError."""
        if self._runner is not None:
            return
        self.socket_path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory.mkdir(parents=True, exist_ok=True)
        app = web.Application()
        app.router.add_post("/{call}", self._handle_request)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
        await self._runner.setup()
        await web.UnixSite(self._runner, str(self.socket_path)).start()
        self.socket_path.chmod(0o600)

    async def close(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None
            self.socket_path.unlink(missing_ok=True)

    async def delete_endpoints(self, task_id: str = "*", endpoint_id: str = "*") -> None:
        """Delete the matching endpoints' veth pairs and saved settings, or raise OSError."""
        for path in list(self._directory.glob(f"{task_id}.{endpoint_id}")):
            network = _read_endpoint(path)
            if network is not None and self.links is not None:
                await self.links.delete_link(link_device(path.stem, network.network_id))
            self._namespaces.unlink(path.stem)
            path.unlink(missing_ok=True)

    async def _handle_request(self, request: web.Request) -> web.Response:
        call = request.match_info["call"]
        answer = _FIXED_ANSWERS.get(call, {})
        try:
            if call == "NetworkDriver.CreateEndpoint":
                answer = await self._create_endpoint(request)
            elif call == "NetworkDriver.Join":
                answer = self._join_endpoint(await request.json())
            elif call == "NetworkDriver.DeleteEndpoint":
                await self.delete_endpoints(endpoint_id=(await request.json())["EndpointID"])
        except (RuntimeFailed, OSError) as error:
            answer = {"Err": str(error)}
        except json.JSONDecodeError:
            # When Docker retries a request after an agent crash, it sends no body.
            answer = {"Err": "The node's agent restarted while it connected the task."}
        return web.json_response(answer)

    async def _create_endpoint(self, request: web.Request) -> dict[str, Any]:
        """Create a task's veth pair, with one end in the Docker daemon's network namespace."""
        body = await request.json()
        options: dict[str, str] = body.get("Options") or {}
        if TASK_OPTION not in options:
            raise RuntimeFailed(
                "Only tasks of the swarm can join this network. Use `swarmctl run --network`."
            )
        connection = request.get_extra_info("socket")
        if connection is None:
            raise RuntimeFailed("Docker has closed the connection.")
        netns = f"/proc/{_peer_pid(connection)}/ns/net"
        task_id, endpoint_id = options[TASK_OPTION], body["EndpointID"]
        network = TaskNetwork(**json.loads(options[NETWORK_OPTION]))
        (self._directory / f"{task_id}.{endpoint_id}").write_text(options[NETWORK_OPTION])
        await create_link(self.links, task_id, network, _interface_name(endpoint_id), netns)
        # Docker rejects the response if it includes an IP or MAC address that Docker already set.
        chosen: dict[str, str] = body.get("Interface") or {}
        ours = {"Address": network.address, "MacAddress": task_mac(network.address)}
        return {"Interface": {key: value for key, value in ours.items() if not chosen.get(key)}}

    def _join_endpoint(self, body: dict[str, Any]) -> dict[str, Any]:
        endpoint_id = body["EndpointID"]
        path = next(self._directory.glob(f"*.{endpoint_id}"), None)
        if path is None or (network := _read_endpoint(path)) is None:
            raise RuntimeFailed(f"The endpoint {endpoint_id} doesn't exist.")
        self._namespaces.link_to(path.stem, body["SandboxKey"])
        return {
            "InterfaceName": {"SrcName": _interface_name(endpoint_id), "DstPrefix": "eth"},
            "Gateway": network.gateway if network.primary else "",
            # Stop Docker from attaching its own gateway network, docker_gwbridge.
            "DisableGatewayService": not network.primary,
        }


def _read_endpoint(path: Path) -> TaskNetwork | None:
    """Read an endpoint's saved settings, or return None if the file is missing or truncated."""
    try:
        return TaskNetwork(**json.loads(path.read_text()))
    except (FileNotFoundError, ValueError):
        return None


def _interface_name(endpoint_id: str) -> str:
    return f"e-{endpoint_id[:12]}"


def listener_pid(path: str) -> int | None:
    """Return the PID of the process listening on a Unix socket, or None if there is none."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        return None if connection.connect_ex(path) else _peer_pid(connection)


def _peer_pid(connection: socket.socket) -> int:
    credentials = struct.Struct("3i")
    answer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size)
    return credentials.unpack(answer)[0]
