"""Connect the local terminal to a container, for `swarmctl attach`, `exec` and `run -it`."""

from __future__ import annotations

import os
import select
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import Value, docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.output import terminal
from swarm.client import Client, SwarmError
from swarm.client.attach_input import STDIN_READ_BYTES, InputQueue
from swarm.client.operations.container_lookup import find_container
from swarm.model.containers.detach_keys import DETACH_KEYS, DetachKeys

detach_keys_option = click.option(
    "--detach-keys",
    type=Value("string", DetachKeys),
    default=DETACH_KEYS,
    help="Override the key sequence for detaching a container",
)


@docker_command(
    "attach",
    help="Attach local standard input, output, and error streams to a running container",
    unsupported=("--sig-proxy",),
)
@detach_keys_option
@docker_bool_option("--no-stdin", help="Do not attach STDIN")
@click.argument("reference", metavar="CONTAINER")
@click.pass_obj
def attach(session: Session, reference: str, detach_keys: DetachKeys, no_stdin: bool) -> int:
    client = session.client
    container = find_container(client, reference)
    task = container.task
    if container.state == "dead":
        raise CliError("You cannot attach to this container while its node is down.")
    if task is None or container.state != "running":
        raise CliError("You cannot attach to a stopped container, start it first")
    return attach_to_running(client, task, reference, detach_keys, no_stdin=no_stdin)


def attach_to_running(
    client: Client, task: api.TaskView, reference: str, keys: DetachKeys, *, no_stdin: bool
) -> int:
    """Connect the terminal to a running task. Return its exit code, or 0 if the user detaches."""
    spec = task.spec.task.container
    stdin = spec.open_stdin and not no_stdin
    if stdin and spec.tty:
        check_terminal()
    ended = attach_to(client, task.task.id, reference, stdin=stdin, keys=keys).run()
    return ended.report() if ended is not None else 0


def check_terminal() -> None:
    """Raise CliError if stdin is not a terminal."""
    if not sys.stdin.isatty():
        raise CliError("the input device is not a TTY")


@dataclass(frozen=True, slots=True)
class ExitStatus:
    """The result of running a container.

    `exit_code` is None if the container never ran or its exit wasn't observed.
    """

    exit_code: int | None
    reason: str = ""

    def report(self) -> int:
        """Return the container's exit code, or raise CliError if it is unknown.

        If the container didn't exit on its own, print the reason to stderr.
        """
        if self.exit_code is None:
            raise CliError(f"swarmctl: {self.reason}", EXIT_USAGE)
        if self.exit_code and self.reason:
            click.echo(f"swarmctl: {self.reason}", err=True)
        return self.exit_code


def attach_to(
    client: Client, reference: str, name: str, *, stdin: bool, keys: DetachKeys
) -> Attachment:
    """Return an Attachment to a container's main process. `name` is used in error messages."""
    disconnect_hint = (
        "If its node is up, the container keeps running. Attach again with `swarmctl attach "
        f"{name}`."
    )
    start = api.AttachStart(reference=reference)
    return Attachment(client, start, stdin=stdin, keys=keys, disconnect_hint=disconnect_hint)


class Attachment:
    """Connects this process's standard streams to a process in a container.

    `disconnect_hint` is appended to the error message if the connection is lost.
    """

    def __init__(
        self,
        client: Client,
        start: api.AttachStart,
        *,
        stdin: bool,
        keys: DetachKeys | None = None,
        disconnect_hint: str,
    ) -> None:
        self._client = client
        self._start = start
        self._stdin = stdin
        self._keys = keys
        self._disconnect_hint = disconnect_hint
        self._input = InputQueue()
        self._tty = False
        self._attached = False
        self._detached = False

    def run(self) -> ExitStatus | None:
        """Relay input and output until the container exits.

        Return None if the user detaches. Raise CliError if attaching fails or the connection is
        lost.
        """
        with ExitStack() as afterwards:
            try:
                for output in self._client.tasks.attach(self._input_frames()):
                    if output.HasField("exit"):
                        return _exit_status(output.exit)
                    if output.HasField("attached"):
                        self._start_input(output.attached, afterwards)
                    _write_output(output)
            except SwarmError as error:
                if self._attached:
                    raise self._disconnect_error(error.reason) from None
                raise
        if self._detached:
            click.echo("read escape sequence", err=True)
            return None
        raise self._disconnect_error("the manager closed it")

    def _input_frames(self) -> Iterator[api.AttachInput]:
        yield api.AttachInput(start=self._start)
        yield from self._input.iter_messages()

    def _start_input(self, attached: api.Attached, afterwards: ExitStack) -> None:
        self._attached = True
        self._tty = attached.tty
        stdin = self._stdin and attached.stdin
        resized = -1
        if attached.tty:
            if stdin and sys.stdin.isatty():
                afterwards.enter_context(terminal.raw_mode(sys.stdin.fileno()))
            resized = afterwards.enter_context(terminal.resize_pipe())
        self._send_size()
        threading.Thread(target=self._forward_input, args=(stdin, resized), daemon=True).start()

    def _forward_input(self, stdin: bool, resized: int) -> None:
        """Forward stdin and terminal resize events to the container."""
        typing = sys.stdin.fileno() if stdin else -1
        watched = [descriptor for descriptor in (typing, resized) if descriptor >= 0]
        while watched:
            ready, _, _ = select.select(watched, [], [])
            if resized in ready:
                if not os.read(resized, STDIN_READ_BYTES):
                    return
                self._send_size()
            if typing in ready and not self._forward_stdin(typing):
                watched.remove(typing)

    def _forward_stdin(self, typing: int) -> bool:
        """Forward one chunk of stdin. Return False at end of input or if the user detached."""
        try:
            data = os.read(typing, STDIN_READ_BYTES)
        except OSError:
            data = b""
        if not data:
            self._input.put(api.AttachInput(stdin_end=api.StdinEnd()))
            return False
        if self._tty and self._keys is not None:
            data, self._detached = self._keys.feed(data)
        if data:
            self._input.put(data)
        if self._detached:
            self._input.put(None)
        return not self._detached

    def _send_size(self) -> None:
        """Send the terminal size, or zero rows and columns if there is no terminal.

        The remote command waits for this message before it starts.
        """
        rows, columns = (terminal.get_size() if self._tty else None) or (0, 0)
        self._input.put(api.AttachInput(size=api.TerminalSize(rows=rows, columns=columns)))

    def _disconnect_error(self, reason: str) -> CliError:
        return CliError(
            f"swarmctl: The connection to the container was lost ({reason.rstrip('.')}). "
            f"{self._disconnect_hint}"
        )


def _write_output(output: api.AttachOutput) -> None:
    for data, stream in ((output.stdout, sys.stdout), (output.stderr, sys.stderr)):
        if data:
            stream.buffer.write(data)
            stream.flush()


def _exit_status(end: api.AttachExit) -> ExitStatus:
    return ExitStatus(end.exit_code if end.HasField("exit_code") else None, end.message)
