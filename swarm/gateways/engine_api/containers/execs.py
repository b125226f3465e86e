"""The /exec endpoints, which `docker exec` uses to run commands in containers.

A client first creates an exec instance. Starting it hijacks the connection for the command's input
and output.
"""

from __future__ import annotations

import secrets
import socket
import threading
from collections import OrderedDict
from functools import partial

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.gateways.engine_api import protocol
from swarm.gateways.engine_api.containers.lookup import container_of, running_task
from swarm.gateways.engine_api.containers.stdio import Relay, Streams, Write, detach_keys
from swarm.model.docker import json_values

# The number of exec instances to retain, so that clients can fetch the exit code afterwards.
_INSTANCES_MAX = 1000
_CANNOT_RUN = 126


class ExecInstance:
    """The state of one `docker exec` command, from its creation until after it exits."""

    def __init__(self, container_id: str, start: api.AttachStart, streams: Streams) -> None:
        self.container_id = container_id
        self.start = start
        self.streams = streams
        self.relay = Relay()
        self.is_running = False
        self.exit_code: int | None = None
        self._started = threading.Lock()

    def mark_started(self) -> None:
        """Mark the command as started. Raise ApiError if it was already started."""
        if not self._started.acquire(blocking=False):
            raise json_values.ApiError("This command has already run. Create a new exec instance.")

    def run_attached(self, client: Client, connection: socket.socket) -> None:
        """Run the command until it exits or the client disconnects. Send errors to the client."""
        self.relay.serve(client, connection, self.streams, partial(self.run, client))

    def run(self, client: Client, write: Write) -> None:
        """Run the command and record its exit code. Raise SwarmError if it can't be run."""
        self.is_running, code = True, _CANNOT_RUN
        try:
            end = self.relay.exchange(client, self.start, write)
            code = end.exit_code if end.HasField("exit_code") else code
            if end.message:
                raise SwarmError(end.message)
        finally:
            self.exit_code, self.is_running = code, False


# The most recent exec instances by ID, oldest first.
_instances: OrderedDict[str, ExecInstance] = OrderedDict()


def _instance_of(request: protocol.Request) -> ExecInstance:
    instance = _instances.get(request.path["id"])
    if instance is None:
        raise NotFoundError(f"No such exec instance: {request.path['id']}")
    return instance


def _create_exec(request: protocol.Request) -> protocol.Response:
    body, container = request.body, container_of(request)
    json_values.reject_keys(body, ("Privileged",))
    command = api.ExecCommand(
        command=json_values.get_texts(body, "Cmd"),
        env=json_values.get_texts(body, "Env"),
        user=json_values.get_text(body, "User"),
        working_dir=json_values.get_text(body, "WorkingDir"),
        tty=json_values.get_bool(body, "Tty"),
        stdin=json_values.get_bool(body, "AttachStdin"),
    )
    if not command.command:
        raise json_values.ApiError("No exec command specified")
    keys = detach_keys(json_values.get_text(body, "DetachKeys"), tty=command.tty)
    outputs = {protocol.STDOUT: "AttachStdout", protocol.STDERR: "AttachStderr"}
    wanted = [n for n, key in outputs.items() if json_values.get_value(body, key) is not False]
    start = api.AttachStart(reference=running_task(container).id, exec=command)
    exec_id, streams = secrets.token_hex(32), Streams(command.stdin, wanted, keys=keys)
    _instances[exec_id] = ExecInstance(container.id, start, streams)
    while len(_instances) > _INSTANCES_MAX:
        _instances.popitem(last=False)
    return protocol.Response(201, {"Id": exec_id})


def _start_exec(request: protocol.Request) -> protocol.Hijack | None:
    command = _instance_of(request)
    command.mark_started()
    client = request.client.clone()
    if json_values.get_bool(request.body, "Detach"):
        command.start.exec.detach = True
        with client:
            command.run(client, lambda _stream, _data: None)
        return None
    # As in Docker, the start request's Tty field selects raw or multiplexed output, regardless of
    # whether the command has a TTY.
    command.streams.raw = json_values.get_bool(request.body, "Tty")
    return protocol.Hijack(
        client, command.streams.content_type, partial(command.run_attached, client)
    )


def _inspect_exec(request: protocol.Request) -> json_values.Json:
    instance = _instance_of(request)
    command = instance.start.exec
    return {
        "ID": request.path["id"],
        "Running": instance.is_running,
        "ExitCode": instance.exit_code,
        "OpenStdin": command.stdin,
        "ContainerID": instance.container_id,
        "ProcessConfig": {
            "tty": command.tty,
            "entrypoint": command.command[0],
            "arguments": list(command.command[1:]),
        },
    }


def _resize_exec(request: protocol.Request) -> None:
    _instance_of(request).relay.resize(request.get_int("h"), request.get_int("w"))


ROUTES = (
    protocol.Route("POST", "/containers/{id}/exec", _create_exec),
    protocol.Route("POST", "/exec/{id}/start", _start_exec),
    protocol.Route("GET", "/exec/{id}/json", _inspect_exec),
    protocol.Route("POST", "/exec/{id}/resize", _resize_exec),
)
