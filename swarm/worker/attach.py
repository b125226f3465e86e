"""One who is attached to a task, or runs a command in it: a call to the manager that asked, and the
stdio, joined.

Nothing is kept: what the one side does not take, the other does not read.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine

import grpc.aio

from swarm import api
from swarm.model.units import NS_PER_SECOND
from swarm.worker.runtime.port import (
    ExecOptions,
    ExecProcess,
    LogLine,
    Runtime,
    RuntimeFailed,
    RuntimeRefused,
    Stdio,
)
from swarm.worker.uninterrupted import uninterrupted

Call = grpc.aio.StreamStreamCall[api.AttachOutput, api.AttachInput]
ErrorText = Callable[[Exception], str]
_DRAIN_S = 1.0
# Tasks that are given their time to end, whoever waits for it: the loop alone would lose them.
_stopping: set[asyncio.Task[None]] = set()


async def attach(
    runtime: Runtime, request: api.AttachRequest, call: Call, words: ErrorText
) -> None:
    """Until the task has ended and all is said, or the manager ends the call. `words`: of what the
    runtime raises."""
    attached = api.Attached(task_id=request.task_id, attach_id=request.id)
    try:
        attachment = await runtime.attach(request.task_id)
    except Exception as error:
        await _finish_call(call, api.AttachExit(message=words(error)))
        return
    if attachment is not None:
        attached.tty, attached.stdin = attachment.tty, attachment.stdin
        output = attachment.output()
    else:  # it has ended, and its log is what there is of it
        output = runtime.logs(request.task_id, follow=True)

    async def send_all() -> None:
        if await _try_send(call, api.AttachOutput(attached=attached)):
            await _send_output(call, output, wait_exit, words)

    async def wait_exit() -> api.AttachExit:
        ended = await runtime.wait(request.task_id)
        return api.AttachExit(exit_code=ended.exit_code, message=ended.message)

    await _bridge_stdio(call, attachment, send_all())


async def execute(
    runtime: Runtime, request: api.AttachRequest, call: Call, words: ErrorText
) -> None:
    """A command in the task, until it has ended and all is said; killed where the manager ends the
    call before. Or a signal to the task itself.

    It begins when whoever asked has heard that they are attached: what is not heard of is asked of
    another manager, and must not run twice.
    """
    command = request.exec
    attached = api.Attached(
        task_id=request.task_id,
        attach_id=request.id,
        tty=command.tty,
        stdin=command.stdin,
        exec=True,
    )
    if not await _try_send(call, api.AttachOutput(attached=attached)):
        return
    size = await _first_size(call)
    if size is None:
        return
    try:
        if command.HasField("signal"):
            await _send_signal(runtime, request.task_id, command.signal)
            await _finish_call(call, api.AttachExit(exit_code=0))
            return
        if command.detach:
            await runtime.exec_detached(request.task_id, _exec_options(command, size))
            await _finish_call(call, api.AttachExit(exit_code=0))
            return
        process = await _start_process(runtime.exec(request.task_id, _exec_options(command, size)))
    except Exception as error:
        exit_ = api.AttachExit(message=words(error))
        if isinstance(error, RuntimeFailed) and error.exit_code is not None:
            exit_.exit_code = error.exit_code
        await _finish_call(call, exit_)
        return

    async def wait_exit() -> api.AttachExit:
        return api.AttachExit(exit_code=await process.wait())

    await _bridge_stdio(call, process, _send_output(call, process.output(), wait_exit, words))


async def _send_signal(runtime: Runtime, task_id: str, signal: api.TaskSignal) -> None:
    if signal.HasField("kill_after_ns"):
        # Whoever began to stop it may leave before it has ended, and the agent may end as well.
        grace_s = signal.kill_after_ns / NS_PER_SECOND
        stopping = asyncio.ensure_future(runtime.stop(task_id, signal.name, grace_s))
        _stopping.add(stopping)
        stopping.add_done_callback(_stopping.discard)
        await asyncio.shield(stopping)
    else:
        await runtime.signal(task_id, signal.name)


async def _start_process(starting: Coroutine[None, None, ExecProcess]) -> ExecProcess:
    """Where it is given up meanwhile, the command ends as soon as it has begun."""
    begun: list[ExecProcess] = []

    async def begin() -> None:
        begun.append(await starting)

    try:
        await uninterrupted(begin())
    except asyncio.CancelledError:
        for process in begun:
            await uninterrupted(process.close())
        raise
    return begun[0]


def _exec_options(command: api.ExecCommand, size: api.TerminalSize) -> ExecOptions:
    has_term = any(item.startswith("TERM=") for item in command.env)
    return ExecOptions(
        command=tuple(command.command),
        env=(*(["TERM=xterm"] if command.tty and not has_term else []), *command.env),
        user=command.user,
        working_dir=command.working_dir,
        tty=command.tty,
        size=(size.rows, size.columns),
        open_stdin=command.stdin,
    )


async def _first_size(call: Call) -> api.TerminalSize | None:
    """None: the manager has ended the call."""
    try:
        while isinstance(message := await call.read(), api.AttachInput):
            if message.HasField("size"):
                return message.size
    except grpc.aio.AioRpcError:
        pass
    return None


async def _finish_call(call: Call, exit_: api.AttachExit) -> None:
    """There is nothing to be joined to."""
    await _send_exit(call, exit_)
    await _forward_input(call, None)


async def _bridge_stdio(call: Call, stdio: Stdio | None, show: Coroutine[None, None, None]) -> None:
    typing = asyncio.create_task(_forward_input(call, stdio))
    showing = asyncio.create_task(show)
    leaving = asyncio.create_task(_wait_for_hangup(call))
    try:
        await asyncio.wait({typing, showing, leaving}, return_when=asyncio.FIRST_COMPLETED)
        if showing.done():
            await asyncio.wait({typing, leaving}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        # A moment after the call's end, the manager says on the session that nobody is attached.
        await uninterrupted(_close_stdio(stdio, typing, showing, leaving))


async def _wait_for_hangup(call: Call) -> None:
    """A moment after the call's end, which `_type` does not hear of while a process takes nothing
    of what was typed."""
    over = asyncio.Event()
    call.add_done_callback(lambda _: over.set())
    await over.wait()
    await asyncio.sleep(_DRAIN_S)


async def _close_stdio(stdio: Stdio | None, *ways: asyncio.Task[None]) -> None:
    # To give up a read is to give up the call.
    for way in ways:
        way.cancel()
    await asyncio.gather(*ways, return_exceptions=True)
    if stdio is not None:
        await stdio.close()


async def _send_output(
    call: Call,
    output: AsyncIterator[LogLine],
    end: Callable[[], Awaitable[api.AttachExit]],
    words: ErrorText,
) -> None:
    try:
        async for piece in output:
            await call.write(_output_message(piece))
        exit_ = await end()
    except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
        return  # the manager is gone, or who was attached; the task goes on
    except Exception as error:
        exit_ = api.AttachExit(message=words(error))
    await _send_exit(call, exit_)


async def _forward_input(call: Call, stdio: Stdio | None) -> None:
    """Until the manager ends the call, once it has taken all that was shown. A process that reads
    no more is no reason to end it."""
    try:
        while isinstance(message := await call.read(), api.AttachInput):
            if stdio is not None:
                await _apply_input(message, stdio)
    except grpc.aio.AioRpcError:
        return


async def _apply_input(message: api.AttachInput, stdio: Stdio) -> None:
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
    except (RuntimeFailed, RuntimeRefused):
        pass


async def _try_send(call: Call, output: api.AttachOutput) -> bool:
    """Whether there is still somebody to hear it."""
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


def _output_message(piece: LogLine) -> api.AttachOutput:
    if piece.stream == "stderr":
        return api.AttachOutput(stderr=piece.data)
    return api.AttachOutput(stdout=piece.data)
