"""The gRPC service that lets managers run network diagnostics on this node."""

from swarm import api
from swarm.api.v1.network_pb2_grpc import NetworkNodeServicer, add_NetworkNodeServicer_to_server
from swarm.worker.api.guard import Context
from swarm.worker.network.doctor import Doctor


class NetworkNode(NetworkNodeServicer):
    add_to_server = add_NetworkNodeServicer_to_server

    def __init__(self, doctor: Doctor) -> None:
        self._doctor = doctor

    async def Examine(  # type: ignore[override]
        self, request: api.ExamineNetworkRequest, context: Context
    ) -> api.ExamineNetworkResponse:
        return await self._doctor.examine_node(request.node_ids)
