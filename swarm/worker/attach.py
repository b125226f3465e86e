"""The agent's side of `attach`, `exec` and `port-forward`, which relays bytes over a gRPC call.

Little is buffered, so a slow reader on one side slows down the writer on the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from itertools import groupby

import grpc.aio

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.host.uninterrupted import uninterrupted
from swarm.worker.output_buffer import OutputBuffer
from swarm.worker.runtime import driver
from swarm.worker.task_connection import connect_to_task

Call = grpc.aio.StreamStreamCall[api.AttachOutput, api.AttachInput]
ErrorText = Callable[[Exception], str]
_DRAIN_S = 1.0


async def attach(
    runtime: driver.Runtime,
    request: api.AttachRequest,
    call: Call,
    error_text: ErrorText,
    why_interrupted: Callable[[], str] = lambda: "",
) -> None:
    """Relay a task's stdio until the task exits or the manager ends the call.

    `error_text` converts runtime errors to messages for the user. `why_interrupted` says how the
    task's machine has ended it, if it has.
    """
    attached = api.Attached(task_id=request.task_id, attach_id=request.id)
    try:
        attachment = await runtime.attach(request.task_id)
    except Exception as error:
        await _finish_call(call, api.AttachExit(message=error_text(error)))
        return
    if attachment is not None:
        attached.tty, attached.stdin = attachment.tty, attachment.stdin
        output = attachment.output()
    else:  # The task has already exited, so send its log instead.
        output = runtime.logs(request.task_id, driver.LogQuery(follow=True))

    async def send_all() -> None:
        if await _try_send(call, api.AttachOutput(attached=attached)):
            await _send_output(call, output, wait_exit, error_text)

    async def wait_exit() -> api.AttachExit:
        ended = await runtime.wait(request.task_id)
        if reason := why_interrupted():
            # A script would take the exit code 0 for the command's success.
            return api.AttachExit(exit_code=ended.exit_code or None, message=reason)
        return api.AttachExit(exit_code=ended.exit_code, message=ended.message)

    await _bridge_stdio(call, attachment, send_all())


async def execute(
    runtime: driver.Runtime, request: api.AttachRequest, call: Call, error_text: ErrorText
) -> None:
    """Run a command in a task and relay its stdio.

    The command is killed if the manager ends the call early. It only starts after the client has
    confirmed the attachment. Until then the client may retry through another manager, and the
    command must not run twice.
    """
    command = request.exec
    attached = api.Attached(
        task_id=request.task_id,
        attach_id=request.id,
        tty=command.tty,
        stdin=command.stdin,
    )
    if not await _try_send(call, api.AttachOutput(attached=attached)):
        return
    size = await _first_size(call)
    if size is None:
        return
    try:
        if command.detach:
            await runtime.exec_detached(request.task_id, _exec_options(command, size))
            await _finish_call(call, api.AttachExit(exit_code=0))
            return
        process = await _start_process(runtime.exec(request.task_id, _exec_options(command, size)))
    except Exception as error:
        exit_ = api.AttachExit(message=error_text(error))
        if isinstance(error, driver.RuntimeFailed) and error.exit_code is not None:
            exit_.exit_code = error.exit_code
        await _finish_call(call, exit_)
        return

    async def wait_exit() -> api.AttachExit:
        return api.AttachExit(exit_code=await process.wait())

    await _bridge_stdio(call, process, _send_output(call, process.output(), wait_exit, error_text))


async def forward_port(
    runtime: driver.Runtime,
    request: api.AttachRequest,
    call: Call,
    error_text: ErrorText,
    is_running: Callable[[], bool],
) -> None:
    """Relay one TCP connection to a task's port, once the client has confirmed the attachment."""
    attached = api.Attached(task_id=request.task_id, attach_id=request.id, stdin=True)
    if not await _try_send(call, api.AttachOutput(attached=attached)):
        return
    if await _first_size(call) is None:
        return
    try:
        if not is_running():
            raise driver.RuntimeFailed("The task has ended.")
        # This only describes a started task. An older answer could have a PID that was used again.
        connection = await connect_to_task(await runtime.start(request.task_id), request.port)
    except Exception as error:
        await _finish_call(call, api.AttachExit(message=error_text(error)))
        return

    async def wait_exit() -> api.AttachExit:
        await call.write(api.AttachOutput(stdout_end=api.StdoutEnd()))
        await connection.wait_for_input_end()
        return api.AttachExit(exit_code=0)

    sending = _send_output(call, connection.output(), wait_exit, error_text)
    await _bridge_stdio(call, connection, sending)


async def _start_process(starting: Coroutine[None, None, driver.ExecProcess]) -> driver.ExecProcess:
    """Start an exec process. If cancelled, wait for it to start and then close it."""
    begun: list[driver.ExecProcess] = []

    async def begin() -> None:
        begun.append(await starting)

    try:
        await uninterrupted(begin())
    except asyncio.CancelledError:
        for process in begun:
            await uninterrupted(process.close())
        raise
    return begun[0]


def _exec_options(command: api.ExecCommand, size: api.TerminalSize) -> driver.ExecOptions:
    has_term = any(item.startswith("TERM=") for item in command.env)
    return driver.ExecOptions(
        command=tuple(command.command),
        env=(*(["TERM=xterm"] if command.tty and not has_term else []), *command.env),
        user=command.user,
        working_dir=command.working_dir,
        tty=command.tty,
        size=(size.rows, size.columns),
        open_stdin=command.stdin,
    )


async def _first_size(call: Call) -> api.TerminalSize | None:
    """Wait for the client's terminal size. Return None if the manager ends the call first."""
    try:
        while isinstance(message := await call.read(), api.AttachInput):
            if message.HasField("size"):
                return message.size
    except grpc.aio.AioRpcError:
        pass
    return None


async def _finish_call(call: Call, exit_: api.AttachExit) -> None:
    """Send the exit status, then discard input until the manager ends the call."""
    await _send_exit(call, exit_)
    await _forward_input(call, None)


async def _bridge_stdio(
    call: Call, stdio: driver.Stdio | None, show: Coroutine[None, None, None]
) -> None:
    typing = asyncio.create_task(_forward_input(call, stdio))
    showing = asyncio.create_task(show)
    leaving = asyncio.create_task(_wait_for_hangup(call))
    try:
        await asyncio.wait({typing, showing, leaving}, return_when=asyncio.FIRST_COMPLETED)
        if showing.done():
            await asyncio.wait({typing, leaving}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        # Finish closing the streams even if a detach message from the manager cancels us.
        await uninterrupted(_close_stdio(stdio, typing, showing, leaving))


async def _wait_for_hangup(call: Call) -> None:
    """Wait until the gRPC call has ended.

    `_forward_input` can't detect this while it is blocked writing to the process's stdin.
    """
    over = asyncio.Event()
    call.add_done_callback(lambda _: over.set())
    await over.wait()
    await asyncio.sleep(_DRAIN_S)


async def _close_stdio(stdio: driver.Stdio | None, *ways: asyncio.Task[None]) -> None:
    # Cancelling the task that reads the client's input also cancels the gRPC call.
    await cancel_and_wait(*ways)
    if stdio is not None:
        await stdio.close()


async def _send_output(
    call: Call,
    output: AsyncGenerator[driver.LogLine],
    end: Callable[[], Awaitable[api.AttachExit]],
    error_text: ErrorText,
) -> None:
    buffer = OutputBuffer()
    reading = asyncio.create_task(buffer.read_from(output))
    try:
        while pieces := await buffer.next_batch():
            for message in _output_messages(pieces):
                await call.write(message)
        await reading
        exit_ = await end()
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return  # The manager or the client disconnected. The task keeps running.
    except Exception as error:
        exit_ = api.AttachExit(message=error_text(error))
    finally:
        await cancel_and_wait(reading)
        await output.aclose()  # It may own tasks, which the garbage collector can't end.
    await _send_exit(call, exit_)


async def _forward_input(call: Call, stdio: driver.Stdio | None) -> None:
    """Forward the client's input to the process until the manager ends the call.

    The call stays open even if the process closes its stdin.
    """
    try:
        while isinstance(message := await call.read(), api.AttachInput):
            if stdio is not None:
                await _apply_input(message, stdio)
    except grpc.aio.AioRpcError:
        return


async def _apply_input(message: api.AttachInput, stdio: driver.Stdio) -> None:
    try:
        match message.WhichOneof("kind"):
            case "stdin":
                await stdio.write(message.stdin)
            case "stdin_end":
                await stdio.close_stdin()
            case "size" if message.size.rows:
                await stdio.resize(message.size.rows, message.size.columns)
            case _:
                pass
    except (driver.RuntimeFailed, driver.RuntimeRefused):
        pass


async def _try_send(call: Call, output: api.AttachOutput) -> bool:
    """Send a message, and return False if the call has ended."""
    try:
        await call.write(output)
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return False
    return True


async def _send_exit(call: Call, end: api.AttachExit) -> None:
    if await _try_send(call, api.AttachOutput(exit=end)):
        try:
            await call.done_writing()
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            pass


def _output_messages(pieces: list[driver.LogLine]) -> Iterator[api.AttachOutput]:
    for stream, run in groupby(pieces, lambda piece: piece.stream):
        data = b"".join(piece.data for piece in run)
        yield api.AttachOutput(stderr=data) if stream == "stderr" else api.AttachOutput(stdout=data)
