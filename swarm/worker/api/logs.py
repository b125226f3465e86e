"""The gRPC service through which managers read the logs of tasks that they no longer know."""

from swarm import api
from swarm.api.v1.logs_pb2_grpc import LogNodeServicer, add_LogNodeServicer_to_server
from swarm.worker.api.guard import Context
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.queries import send_older_logs


class LogNode(LogNodeServicer):
    add_to_server = add_LogNodeServicer_to_server

    def __init__(self, archive: LogArchive) -> None:
        self._archive = archive

    async def ReadOlder(self, request: api.OlderLogsRequest, context: Context) -> None:  # type: ignore[override]
        await context.write(api.OlderLogBatch())
        try:
            await send_older_logs(self._archive, request, context.write)
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
