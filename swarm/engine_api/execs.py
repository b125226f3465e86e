"""The /exec endpoints, which `docker exec` uses to run commands in containers.

A client first creates an exec instance. Starting it hijacks the connection for the command's input
and output.
"""

from __future__ import annotations

import queue
import secrets
import select
import socket
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress

from swarm import api
from swarm.cli.container.exec import container_task
from swarm.cli.framework.errors import CliError
from swarm.client import Client, NotFoundError, SwarmError
from swarm.engine_api import protocol
from swarm.engine_api.containers import plain_reference
from swarm.model.docker import json_values

_READ_BYTES = 32 * 1024
# Reading from the client pauses once this many input frames are waiting to be sent.
_QUEUED_FRAMES_MAX = 4
# The number of exec instances to retain, so that clients can fetch the exit code afterwards.
_INSTANCES_MAX = 1000
_DISCONNECT_POLL_S = 1.0
# How long to wait for the client to disconnect after the command exits.
_CLOSE_TIMEOUT_S = 5.0
_CANNOT_RUN = 126


class ExecInstance:
    """The state of one `docker exec` command, from its creation until after it exits."""

    def __init__(self, task_id: str, command: api.ExecCommand) -> None:
        self.task_id = task_id
        self.command = command
        self.is_running = False
        self.exit_code: int | None = None
        self._started = threading.Lock()
        self._size = api.TerminalSize()
        self._input: queue.Queue[api.AttachInput | None] = queue.Queue(_QUEUED_FRAMES_MAX)
        self._is_attached = threading.Event()

    def mark_started(self) -> None:
        """Mark the command as started. Raise ApiError if it was already started."""
        if not self._started.acquire(blocking=False):
            raise json_values.ApiError("This command has already run. Create a new exec instance.")

    def resize(self, rows: int, columns: int) -> None:
        """Record the client's terminal size, and forward it if the command is attached."""
        self._size = api.TerminalSize(rows=rows, columns=columns)
        if self._is_attached.is_set():
            with suppress(queue.Full):  # It is safe to drop a resize, as the next one replaces it.
                self._input.put_nowait(api.AttachInput(size=self._size))

    def run_attached(self, client: Client, connection: socket.socket) -> None:
        """Run the command until it exits or the client disconnects. Send errors to the client."""
        typing = threading.Thread(
            target=self._forward_stdin, args=(client, connection), daemon=True
        )
        typing.start()
        try:
            self.run(client, connection)
        except SwarmError as error:
            self.exit_code = _CANNOT_RUN
            connection.sendall(self._encode_output(_error_output(error.message)))
        finally:
            _close_gracefully(connection)
            typing.join()
            self._input = queue.Queue()

    def run(self, client: Client, connection: socket.socket | None = None) -> None:
        """Run the command and record its exit code. Send its output to `connection`, if any."""
        self.is_running = True
        try:
            for output in client.tasks.attach(self._input_messages()):
                if output.HasField("exit"):
                    self._handle_exit(output.exit, connection)
                    return
                if output.HasField("attached"):
                    self._is_attached.set()
                elif connection is not None:
                    connection.sendall(self._encode_output(output))
        finally:
            self.is_running = False
            # End the input stream, or gRPC's thread would wait for requests forever.
            self._is_attached.set()
            with suppress(queue.Full):
                self._input.put_nowait(None)

    def _handle_exit(self, end: api.AttachExit, connection: socket.socket | None) -> None:
        if not end.HasField("exit_code") or (end.message and connection is None):
            raise CliError(end.message)
        self.exit_code = end.exit_code
        if end.message and connection is not None:
            connection.sendall(self._encode_output(_error_output(end.message)))

    def _input_messages(self) -> Iterator[api.AttachInput]:
        yield api.AttachInput(start=api.AttachStart(reference=self.task_id, exec=self.command))
        self._is_attached.wait()
        yield api.AttachInput(size=self._size)
        typed = self._input
        while (message := typed.get()) is not None:
            yield message

    def _forward_stdin(self, client: Client, connection: socket.socket) -> None:
        """Forward the client's stdin to the command.

        After EOF, wait for the client to disconnect, because it may still be reading output.
        """
        with suppress(OSError):
            while data := connection.recv(_READ_BYTES):
                self._queue_input(api.AttachInput(stdin=data), connection)
            self._queue_input(api.AttachInput(stdin_end=api.StdinEnd()), connection)
            while not _is_closed(connection, _DISCONNECT_POLL_S):
                pass
        client.close()

    def _queue_input(self, message: api.AttachInput, connection: socket.socket) -> None:
        """Queue input, blocking if the queue is full. Raise OSError if the client disconnects."""
        while True:
            try:
                self._input.put(message, timeout=_DISCONNECT_POLL_S)
                return
            except queue.Full:
                if _is_closed(connection):
                    raise BrokenPipeError from None

    def _encode_output(self, output: api.AttachOutput) -> bytes:
        if self.command.tty:
            return output.stdout or output.stderr
        return b"".join(
            protocol.frame(stream, data)
            for stream, data in ((protocol.STDOUT, output.stdout), (protocol.STDERR, output.stderr))
            if data
        )


def _error_output(message: str) -> api.AttachOutput:
    return api.AttachOutput(stderr=f"{message}\n".encode())


def _is_closed(connection: socket.socket, within_s: float = 0.0) -> bool:
    """Return True if the connection is closed in both directions."""
    waiting = select.poll()
    waiting.register(connection, 0)  # poll always reports POLLHUP, POLLERR and POLLNVAL
    return bool(waiting.poll(within_s * 1000))


def _close_gracefully(connection: socket.socket) -> None:
    """Half-close the connection and wait for the client to close its side.

    A full close while the client is still sending could discard output that it hasn't read yet.
    """
    with suppress(OSError):
        connection.shutdown(socket.SHUT_WR)
        _is_closed(connection, _CLOSE_TIMEOUT_S)
        connection.shutdown(socket.SHUT_RDWR)


class ExecStore:
    """Holds the most recent exec instances, keyed by ID."""

    def __init__(self) -> None:
        self._by_id: OrderedDict[str, ExecInstance] = OrderedDict()

    def add(self, command: ExecInstance) -> str:
        command_id = secrets.token_hex(32)
        self._by_id[command_id] = command
        while len(self._by_id) > _INSTANCES_MAX:
            self._by_id.popitem(last=False)
        return command_id

    def get(self, command_id: str) -> ExecInstance:
        try:
            return self._by_id[command_id]
        except KeyError:
            raise NotFoundError(f"No such exec instance: {command_id}") from None


_instances = ExecStore()


def _create_exec(request: protocol.Request) -> protocol.Response:
    body = request.body
    json_values.reject_keys(body, ("Privileged",))
    task = container_task(request.client, plain_reference(request.path["id"]))
    command = api.ExecCommand(
        command=json_values.get_texts(body, "Cmd"),
        env=json_values.get_texts(body, "Env"),
        user=json_values.get_text(body, "User"),
        working_dir=json_values.get_text(body, "WorkingDir"),
        tty=json_values.get_bool(body, "Tty"),
        stdin=json_values.get_bool(body, "AttachStdin"),
    )
    return protocol.Response(201, {"Id": _instances.add(ExecInstance(task.id, command))})


def _start_exec(request: protocol.Request) -> protocol.Hijack | None:
    command = _instances.get(request.path["id"])
    command.mark_started()
    client = request.client.clone()
    if json_values.get_bool(request.body, "Detach"):
        command.command.detach = True
        with client:
            command.run(client)
        return None
    content_type = protocol.RAW if command.command.tty else protocol.MULTIPLEXED
    return protocol.Hijack(
        client, content_type, lambda connection: command.run_attached(client, connection)
    )


def _inspect_exec(request: protocol.Request) -> json_values.Json:
    command = _instances.get(request.path["id"])
    return {
        "ID": request.path["id"],
        "Running": command.is_running,
        "ExitCode": command.exit_code,
        "OpenStdin": command.command.stdin,
        "ContainerID": command.task_id,
        "ProcessConfig": {
            "tty": command.command.tty,
            "entrypoint": command.command.command[0] if command.command.command else "",
            "arguments": list(command.command.command[1:]),
        },
    }


def _resize_exec(request: protocol.Request) -> None:
    _instances.get(request.path["id"]).resize(request.get_int("h"), request.get_int("w"))


ROUTES = (
    protocol.Route("POST", "/containers/{id}/exec", _create_exec),
    protocol.Route("POST", "/exec/{id}/start", _start_exec),
    protocol.Route("GET", "/exec/{id}/json", _inspect_exec),
    protocol.Route("POST", "/exec/{id}/resize", _resize_exec),
)
