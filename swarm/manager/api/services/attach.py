"""The control API method that attaches to a task's process, a new command or a port."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import TypeVar

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.attach import AttachBroker
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.requests import rights
from swarm.model.services.tasks import is_desired_running, is_terminal

# How long to wait for any remaining output after a task has ended.
_OUTPUT_GRACE_S = 2.0
_NOT_RUNNING = api.AttachExit(message="the container is not running")

_T = TypeVar("_T")


@dataclass
class AttachMethods(ControlRequests):
    attached: AttachBroker

    async def Attach(
        self, request_iterator: AsyncIterator[api.AttachInput], context: CallContext
    ) -> AsyncIterator[api.AttachOutput]:
        await self.read(context)
        first = await anext(request_iterator, None)
        start = first.start if first is not None else api.AttachStart()
        is_main_process = start.WhichOneof("target") is None
        if start.HasField("exec") and not start.exec.command:
            raise InvalidRequest("no command given")
        if start.HasField("port") and not 0 < start.port <= 65535:
            raise InvalidRequest(f"Port {start.port} is invalid. Use one from 1 to 65535.")
        reference = start.reference
        task_id = start.reference = (await self._wait_for(lambda: self._placed_task(reference))).id
        # A service's task may be older or newer than the spec that was checked for this call.
        user = rights.user_of(self.store, context.caller)
        rights.check_call(self.store, user, "Attach", api.AttachInput(start=start))
        async with aclosing(self.attached.attach_task(start, request_iterator)) as outputs:
            opening = asyncio.ensure_future(anext(outputs, None))
            silent = asyncio.create_task(self._wait_for_silent_end(task_id))
            try:
                await asyncio.wait({opening, silent}, return_when=asyncio.FIRST_COMPLETED)
                if not opening.done():
                    end = (
                        _stored_exit(self.store.task(task_id)) if is_main_process else _NOT_RUNNING
                    )
                    yield api.AttachOutput(exit=end)
                    return
            finally:
                await cancel_and_wait(opening, silent)
            output = opening.result()
            while output is not None:
                no_code = output.HasField("exit") and not output.exit.HasField("exit_code")
                if no_code and is_main_process:
                    # There is no exit code, so use the task's status to explain why the container
                    # never ran or was interrupted.
                    await self._wait_until_ended(task_id, _OUTPUT_GRACE_S)
                    output = api.AttachOutput(exit=_stored_exit(self.store.task(task_id)))
                yield output
                output = await anext(outputs, None)

    def _placed_task(self, reference: str) -> api.Task | None:
        """Return the task to attach to, or None while the service has no scheduled task.

        Raise InvalidRequest if the reference is unknown or the service has several tasks.
        """
        store = self.store
        service = resolve.service_or_task(store, reference)
        if isinstance(service, api.Task):
            return service
        tasks = sorted(store.tasks_of_service(service.id), key=lambda t: t.meta.created_at_ns)
        if sum(is_desired_running(task) and not task.stranded_id for task in tasks) > 1:
            raise FailedPrecondition(
                f"Service {service.name} has several tasks. Choose one from `swarmctl "
                f"service ps {service.name}`."
            )
        return tasks[-1] if tasks and tasks[-1].node_id else None

    async def _wait_for_silent_end(self, task_id: str) -> None:
        await self._wait_until_ended(task_id, None)
        await asyncio.sleep(_OUTPUT_GRACE_S)

    async def _wait_until_ended(self, task_id: str, timeout_s: float | None) -> None:
        store = self.store

        def look() -> bool | None:
            task = store.task(task_id)
            return True if task is None or is_terminal(task) else None

        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._wait_for(look)

    async def _wait_for(self, look: Callable[[], _T | None]) -> _T:
        """Call `look` after each store change, and return its first result that is not None."""
        while True:
            with self.manager.watches.open() as watch:
                while (found := look()) is None:
                    if await watch.next() is None:
                        break
                else:
                    return found


def _stored_exit(task: api.Task | None) -> api.AttachExit:
    """Build an exit message from the task's status, for when the agent sends none."""
    if task is None:
        return api.AttachExit(message="the container was removed")
    end = api.AttachExit(message=task.status.err or task.status.message)
    container = task.status.container
    # With an error, such as a shutdown of the machine, the exit code 0 is no success.
    if container.HasField("exit_code") and (container.exit_code or not task.status.err):
        end.exit_code = container.exit_code
    return end
