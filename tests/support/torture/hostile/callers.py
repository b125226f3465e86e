"""A hostile worker, joining node and user that send well-formed messages with extreme values."""

from __future__ import annotations

import asyncio
import random
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message_factory import GetMessageClass

from simulator.faults.extremes import distort, fill_plausibly
from swarm import api
from swarm.api.v1 import control_pb2 as control
from swarm.api.v1 import dispatcher_pb2 as dispatcher
from swarm.api.v1 import join_pb2 as join
from swarm.security.certificates import KeyPair, create_request
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import join_channel, manager_channel

_CALL_S = 5.0
# How long to read from a streaming response that never ends.
_STREAM_S = 0.3
_OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1))
# These status codes indicate a bug in the manager.
_BUGS = (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN)
# The gRPC client reports this error when it writes to a stream that the manager has closed.
_ENDED_MEANWHILE = "Internal error from Core"
# Backup is skipped because each call costs a second of CPU time. RegisterImages is only for
# managers. Five new roots would lock the callers out.
_NOT_CALLED = ("Calls", "Backup", "RegisterImages", "RotateRoot", "RemoveStolenNode")
_SESSION_S = 5.0
# Managers accept at most 20 join requests per second in total.
_JOIN_PAUSE_S = 0.1


@dataclass
class Sent:
    """Statistics on the messages sent and their outcomes."""

    messages_max: int
    known: dict[str, list[Any]]
    by_kind: Counter[str] = field(default_factory=Counter[str])
    accepted: Counter[str] = field(default_factory=Counter[str])
    answers: Counter[str] = field(default_factory=Counter[str])
    bugs: dict[str, str] = field(default_factory=dict[str, str])

    @property
    def count(self) -> int:
        return self.by_kind.total()

    @property
    def is_enough(self) -> bool:
        return self.count >= self.messages_max

    async def follow(self, kind: str, call: Awaitable[object]) -> None:
        """Wait for a call to finish and record its outcome."""
        self.by_kind[kind] += 1
        try:
            await call
        except grpc.aio.AioRpcError as error:
            self.failed(kind, error)
        except asyncio.CancelledError:
            # gRPC also raises CancelledError when the manager ends the call.
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            self.answers["CANCELLED"] += 1
        else:
            self.answers["OK"] += 1
            self.accepted[kind] += 1

    def failed(self, kind: str, error: grpc.aio.AioRpcError) -> None:
        is_ours = error.details() == _ENDED_MEANWHILE
        self.answers["ENDED_MEANWHILE" if is_ours else error.code().name] += 1
        if error.code() in _BUGS and not is_ours:
            self.bugs.setdefault(kind, error.details() or "")


class User:
    """Calls the methods of the control API with an administrator's certificate."""

    def __init__(
        self, sent: Sent, addresses: Sequence[str], root_pem: bytes, pair: KeyPair, seed: str
    ) -> None:
        self._sent = sent
        self._rng = random.Random(seed)
        bundle = NodeBundle(pair.key_pem, pair.certificate_pem, root_pem)
        self._channels = [manager_channel(at, bundle, _OPTIONS) for at in addresses]
        service = control.DESCRIPTOR.services_by_name["Control"]
        self._methods = [m for m in service.methods if m.name not in _NOT_CALLED]

    async def run(self) -> None:
        while not self._sent.is_enough:
            method = self._rng.choice(self._methods)
            request = self._request(method)
            await self._sent.follow(method.name, self._call(method, request))

    def _request(self, method: Any) -> Any:
        request = GetMessageClass(method.input_type)()
        fill_plausibly(request, self._rng, self._sent.known)
        for spec in _service_specs(request):
            spec.annotations.name = f"s{self._rng.randrange(500)}"
            spec.task.container.Clear()
            spec.task.container.image = "swarm/demo"
            spec.replicated.replicas = self._rng.randrange(3)
            del spec.depends_on[:]
            spec.ClearField("endpoint")
            spec.task.ClearField("placement")
            spec.task.ClearField("resources")
        if isinstance(request, _WITH_FILE):
            request.spec.annotations.name = f"f{self._rng.randrange(500)}"
            request.spec.data = b"x" * self._rng.choice((1, 100, 400_000))
            request.spec.template_driver = ""
        distort(request, self._rng)
        if isinstance(request, control.UpdateNodeRequest):
            # Keep each node's role, because a valid demotion would remove a manager from the test.
            request.spec.role = 1 if request.node_id in self._sent.known["manager_id"] else 0
        if hasattr(request, "request_id") and self._rng.random() < 0.9:
            request.request_id = secrets.token_hex(8)
        return request

    async def _call(self, method: Any, request: Any) -> None:
        channel = self._rng.choice(self._channels)
        path = f"/{method.containing_service.full_name}/{method.name}"
        answer = GetMessageClass(method.output_type).FromString
        write = type(request).SerializeToString
        if not method.client_streaming and not method.server_streaming:
            await channel.unary_unary(path, write, answer)(request, timeout=_CALL_S)
            return
        if method.client_streaming and method.server_streaming:
            call = channel.stream_stream(path, write, answer)([request], timeout=_STREAM_S)
        elif method.client_streaming:
            await channel.stream_unary(path, write, answer)([request], timeout=_STREAM_S)
            return
        else:
            call = channel.unary_stream(path, write, answer)(request, timeout=_STREAM_S)
        await _to_the_end(call)

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close()


class Worker:
    """Opens one session after another to a manager, using a worker's certificate.

    It calls `join` to become a node, and again whenever a user removes the node.
    """

    def __init__(
        self, sent: Sent, address: str, join: Callable[[], Awaitable[NodeBundle]], seed: str
    ) -> None:
        self._sent = sent
        self._rng = random.Random(seed)
        self._address, self._join = address, join
        self._channel: grpc.aio.Channel
        self._stub = dispatcher.DESCRIPTOR.services_by_name["Dispatcher"].full_name

    async def run(self) -> None:
        self._channel = manager_channel(self._address, await self._join(), _OPTIONS)
        while not self._sent.is_enough:
            try:
                async with asyncio.timeout(_SESSION_S):
                    await self._session()
            except TimeoutError:
                pass
            except grpc.aio.AioRpcError as error:
                self._sent.failed("Session", error)
                if error.code() is grpc.StatusCode.PERMISSION_DENIED:
                    await self._channel.close()
                    self._channel = manager_channel(self._address, await self._join(), _OPTIONS)
                await asyncio.sleep(0.2)
            await self._call("FindImage", api.FindImageRequest, one_answer=True)
            await self._call("Attach", api.AttachOutput, one_answer=False)

    async def _session(self) -> None:
        call = self._channel.stream_stream(
            f"/{self._stub}/Session",
            dispatcher.AgentMessage.SerializeToString,
            dispatcher.ManagerMessage.FromString,
        )(self._messages())
        async for message in call:
            self._sent.known["task_id"] += [task.id for task in message.assignments.tasks]
            del self._sent.known["task_id"][:-500]

    async def _messages(self) -> AsyncIterator[dispatcher.AgentMessage]:
        yield self._message("hello")
        while not self._sent.is_enough:
            kinds = ("heartbeat", "statuses", "statuses", "logs", "description", "goodbye")
            yield self._message(self._rng.choice(kinds))

    def _message(self, kind: str) -> dispatcher.AgentMessage:
        self._sent.by_kind[kind] += 1
        message = dispatcher.AgentMessage()
        part = getattr(message, kind)
        part.SetInParent()
        fill_plausibly(part, self._rng, self._sent.known)
        if kind == "statuses":
            update = part.updates.add(task_id=self._rng.choice(self._sent.known["task_id"]))
            update.status.state = self._rng.choice(api.TaskState.values())
            update.status.timestamp_ns = self._rng.randrange(2**62)
        distort(part, self._rng)
        return message

    async def _call(self, name: str, kind: Any, *, one_answer: bool) -> None:
        request = kind()
        fill_plausibly(request, self._rng, self._sent.known)
        distort(request, self._rng)
        path, write = f"/{self._stub}/{name}", kind.SerializeToString
        if one_answer:
            call = self._channel.unary_unary(path, write)(request, timeout=_CALL_S)
        else:
            stream = self._channel.stream_stream(path, write)([request], timeout=_STREAM_S)
            call = _to_the_end(stream)
        await self._sent.follow(name, call)

    async def close(self) -> None:
        await self._channel.close()


class Joiner:
    """Uses a valid join token to register machines that don't exist."""

    def __init__(self, sent: Sent, address: str, root_pem: bytes, seed: str) -> None:
        self._sent = sent
        self._rng = random.Random(seed)
        self._channel = join_channel(address, root_pem, _OPTIONS)

    async def run(self) -> None:
        stub = join.DESCRIPTOR.services_by_name["Join"].full_name
        call = self._channel.unary_unary(
            f"/{stub}/JoinCluster", join.JoinClusterRequest.SerializeToString
        )
        while not self._sent.is_enough:
            request = join.JoinClusterRequest()
            fill_plausibly(request, self._rng, self._sent.known)
            request.csr_pem = create_request().csr_pem
            distort(request, self._rng, large=0)
            await self._sent.follow("JoinCluster", call(request, timeout=_CALL_S))
            await asyncio.sleep(_JOIN_PAUSE_S)

    async def close(self) -> None:
        await self._channel.close()


async def _to_the_end(answers: AsyncIterator[object]) -> None:
    async for _ in answers:
        pass


_WITH_FILE = (control.CreateSecretRequest, control.CreateConfigRequest)


def _service_specs(request: Any) -> list[Any]:
    if isinstance(request, control.CreateServiceRequest | control.UpdateServiceRequest):
        return [request.spec]
    return list(request.services) if isinstance(request, control.DeployStackRequest) else []
