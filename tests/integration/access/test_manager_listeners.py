"""Tests for authorization on a real manager's TLS listeners."""

import asyncio
import base64
import secrets
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.api.v1.join_pb2_grpc import CertificatesStub
from swarm.api.v1.managers_pb2_grpc import ManagersStub
from swarm.api.v1.raft_pb2_grpc import RaftStub
from swarm.client import Client, SwarmError, contexts
from swarm.manager.api.calls.callers import FORWARDED_FOR
from swarm.manager.api.calls.calls import CallStream
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.store.snapshot import FORMAT
from swarm.manager.errors import Unavailable
from swarm.manager.transport import RAFT_ID_METADATA
from swarm.model import limits
from swarm.model.calls.acting import ACTS_AS, Visitor
from swarm.model.images.login import Login
from swarm.model.messages import copy_with
from swarm.node.daemon_api import ControlOnSocket
from swarm.node.errors import JoinError
from swarm.node.joining import renew_certificate
from swarm.node.node import Node
from swarm.security.certificates import (
    create_request,
    create_root,
    cross_sign,
    issue_user_certificate,
)
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.security.user_tokens import format_token, parse_token
from tests.support.loopback.one_manager import OneManager, a_service, refused
from tests.support.users import ROOT
from tests.support.waiting import WAIT_S

if TYPE_CHECKING:
    from swarm.api.v1.control_pb2_grpc import ControlAsyncStub


FOR_ROOT = ((FORWARDED_FOR, ROOT.SerializeToString()),)


Asks = Callable[[grpc.aio.Channel], "ControlAsyncStub"]


class ReopeningCallStream(CallStream):
    """Repeats a call whose stream broke, as a manager that forwards requests does.

    If the first write crosses the server's refusal, gRPC drops the refusal's status code.
    """

    def unary_unary(self, *args, **kwargs):
        send = super().unary_unary(*args, **kwargs)

        async def call(request, **options):
            for _ in range(10):
                try:
                    return await send(request, **options)
                except grpc.aio.AioRpcError as error:
                    has_broken = self._stream is not None and self._stream.has_ended
                    if error.code() is not grpc.StatusCode.UNAVAILABLE or not has_broken:
                        raise
            return await send(request, **options)

        return call


def on_a_stream(channel: grpc.aio.Channel) -> "ControlAsyncStub":
    return ControlStub(ReopeningCallStream(channel))  # type: ignore[arg-type]


@pytest.fixture(params=[ControlStub, on_a_stream], ids=["each a call", "on a stream"])
def asks(request: pytest.FixtureRequest) -> Asks:
    """Run a test with each way of sending requests, which must be authorized alike."""
    return request.param


async def test_admin_can_use_control_api_and_is_recorded(manager: OneManager, asks: Asks) -> None:
    async with manager.admin() as channel:
        answer = await asks(channel).CreateService(a_service("web"), timeout=WAIT_S)
    row = manager.store.revision_row(answer.service.service.id, 1)
    assert row is not None
    assert row.who == "alice"
    record = manager.store.audit.all_records()[-1].to_message()
    assert (record.caller.who, record.action) == ("alice", "service create")
    assert record.caller.address.startswith("127.")


async def test_socket_watch_ends_when_node_stops_managing(
    manager: OneManager,
) -> None:
    context = SimpleNamespace(
        auth_context=lambda: {"transport_security_type": [b"local"]},
        peer=lambda: "unix:",
        invocation_metadata=tuple,
        time_remaining=lambda: None,
    )
    node = SimpleNamespace(manager_server=manager.role, identity=None)
    on_socket = ControlOnSocket(cast("Node", node))
    news = on_socket.Watch(api.WatchRequest(tables=[api.TABLE_SERVICE]), context)
    assert (await anext(news)).current
    waiting = asyncio.ensure_future(anext(news))
    await asyncio.sleep(0.1)
    await manager.role.stop()
    with pytest.raises(Unavailable, match="manager"):
        await asyncio.wait_for(waiting, WAIT_S)


async def test_worker_cannot_call_user_or_manager_methods(manager: OneManager, asks: Asks) -> None:
    bundle, _ = await manager.join(manager.token("worker"))
    async with manager.channel(bundle) as channel:
        code, said = await refused(asks(channel).ListServices(api.ListServicesRequest()))
        assert code is grpc.StatusCode.PERMISSION_DENIED
        assert "\n" not in said
        code, _ = await refused(ManagersStub(channel).JoinRaft(api.JoinRaftRequest()))
        assert code is grpc.StatusCode.PERMISSION_DENIED
        code, _ = await refused(asks(channel).CreateService(a_service("evil"), metadata=FOR_ROOT))
        assert code is grpc.StatusCode.PERMISSION_DENIED
        # Don't write to the stream. gRPC reports INTERNAL if a write crosses the refusal.
        code, _ = await refused(RaftStub(channel).Stream())  # type: ignore[arg-type]
        assert code is grpc.StatusCode.PERMISSION_DENIED
    assert manager.store.service_by_name("evil") is None


async def test_worker_is_refused_before_its_request_is_read(manager: OneManager) -> None:
    """Parsing a crafted request takes 200 MiB. This call never sends its request."""
    bundle, _ = await manager.join(manager.token("worker"))
    async with manager.channel(bundle) as channel:
        call = channel.stream_stream("/swarm.api.v1.Control/DeployStack")(timeout=60)
        assert await call.code() is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize(
    ("name", "calls_max", "refusal", "answer"),
    [
        (
            "FindImage",
            limits.REQUESTS_PER_NODE_MAX + limits.WAITING_REQUESTS_PER_NODE_MAX,
            "too many calls",
            "The call has no request.",
        ),
        (
            "Session",
            limits.OPEN_SESSIONS_PER_NODE_MAX,
            "too many calls",
            "the agent ended the session",
        ),
        ("Attach", limits.SPARE_ATTACH_STREAMS_PER_NODE_MAX, "didn't ask for", ""),
    ],
)
async def test_each_node_has_its_own_limit_of_open_calls(
    manager: OneManager, name: str, calls_max: int, refusal: str, answer: str
) -> None:
    path = f"/swarm.api.v1.Dispatcher/{name}"
    hostile, _ = await manager.join(manager.token("worker"))
    honest, _ = await manager.join(manager.token("worker"), "w2")
    async with manager.channel(hostile) as channel, manager.channel(honest) as other:
        calls = [channel.stream_stream(path)(timeout=120) for _ in range(calls_max + 1)]
        endings = [asyncio.create_task(call.details()) for call in calls]
        assert refusal in await next(asyncio.as_completed(endings))
        empty = other.stream_stream(path)(timeout=120)
        await empty.wait_for_connection()
        await empty.done_writing()
        assert await empty.details() == answer
        assert sum(call.done() for call in calls) == 1
        for call in calls:
            call.cancel()
        await asyncio.gather(*endings)
        for _ in range(600):
            said = await channel.unary_stream(path)(b"", timeout=120).details()
            if refusal not in said and "too often" not in said:
                return
            await asyncio.sleep(0.1)
        pytest.fail("The cancelled calls still count.")


async def _write_and_finish(stream: grpc.aio.StreamUnaryCall) -> object:
    try:
        await stream.write(api.RaftBatch())
        await stream.done_writing()
    except asyncio.InvalidStateError:
        pass
    return await stream


async def test_manager_calls_control_api_only_for_a_user(manager: OneManager, asks: Asks) -> None:
    bundle, _ = await manager.join(manager.token("manager"))
    async with manager.channel(bundle) as channel:
        code, _ = await refused(asks(channel).CreateService(a_service("web")))
        assert code is grpc.StatusCode.PERMISSION_DENIED
        answer = await asks(channel).CreateService(a_service("web"), metadata=FOR_ROOT)
    row = manager.store.revision_row(answer.service.service.id, 1)
    assert row is not None
    assert row.who == "root"


async def test_calls_on_one_stream_get_separate_answers(manager: OneManager) -> None:
    async with manager.admin() as channel:
        calls = CallStream(channel)
        leader: ControlAsyncStub = ControlStub(calls)  # type: ignore[arg-type]
        index = manager.role.manager.core.consensus.applied_index
        asked = [leader.CreateService(a_service(f"s{n // 2}"), timeout=WAIT_S) for n in range(200)]
        answers = await asyncio.gather(*asked, return_exceptions=True)
        made = [a.service.spec.annotations.name for a in answers if not isinstance(a, Exception)]
        assert sorted(made) == sorted(f"s{n}" for n in range(100))
        refusals = [a for a in answers if isinstance(a, grpc.aio.AioRpcError)]
        assert {a.code() for a in refusals} == {grpc.StatusCode.ALREADY_EXISTS}
        assert "already exists" in (refusals[0].details() or "")
        entries = manager.role.manager.core.consensus.applied_index - index
        assert entries < 50, "what comes together is one entry"

        late = leader.ListServices(api.ListServicesRequest(), timeout=0)
        assert (await refused(late))[0] is grpc.StatusCode.DEADLINE_EXCEEDED
        await calls.close()
        again = await leader.ListServices(api.ListServicesRequest())
        assert len(again.services) == 100, "the next call opens another stream"


async def test_call_stream_accepts_only_unary_control_calls(manager: OneManager) -> None:
    async with manager.admin() as channel:
        stream = ControlStub(channel).Calls()
        methods = ("Control/Watch", "Control/RegisterImages", "Daemon/Info", "Daemon/Init", "x")
        calls = [api.Call(number=n, method=f"/swarm.api.v1.{m}") for n, m in enumerate(methods)]
        await stream.write(api.CallBatch(calls=calls))
        await stream.done_writing()
        codes = {a.number: a.code async for batch in stream for a in batch.answers}
    invalid, denied = (
        code.value[0]
        for code in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.PERMISSION_DENIED)
    )
    assert [codes[n] for n in range(5)] == [invalid, denied, invalid, denied, denied]


async def test_certificate_with_an_unknown_key_gets_nothing(manager: OneManager) -> None:
    """The root has signed it and it has an admin's name, but no user has its key."""
    keys = create_request()
    forged = issue_user_certificate(
        manager.root,
        keys.csr_pem,
        name="alice",
        cluster_id=manager.state.cluster_id,
        now=datetime.now(UTC),
        lifetime=timedelta(days=1),
    )
    async with manager.channel(
        NodeBundle(keys.key_pem, forged, manager.bundle.root_pem)
    ) as channel:
        code, said = await refused(ControlStub(channel).ListServices(api.ListServicesRequest()))
    assert (code, said[:27]) == (grpc.StatusCode.UNAUTHENTICATED, "Your token has been revoked")
    record = manager.store.audit.all_records()[-1].to_message()
    assert (record.refused, record.caller.who) == (True, "unknown as alice")


async def test_only_an_admin_may_act_as_somebody_else(manager: OneManager) -> None:
    async def ask(bundle: NodeBundle | None, visitor: Visitor) -> list[int]:
        """Return the status codes of ListUsers, as a call of its own and inside `Calls`."""
        assert bundle is not None
        metadata = ((ACTS_AS, visitor.to_header()), *FOR_ROOT)
        async with manager.channel(bundle) as channel:
            call = ControlStub(channel).ListUsers(api.ListUsersRequest(), metadata=metadata)
            stream = ControlStub(channel).Calls(metadata=metadata)
            inner = api.Call(method="/swarm.api.v1.Control/ListUsers", forwarded_for=FOR_ROOT[0][1])
            await stream.write(api.CallBatch(calls=[inner]))
            return [(await call.code()).value[0], (await stream.read()).answers[0].code]

    viewer = await manager.add_user("victor", api.USER_ROLE_VIEWER)
    denied, unknown = grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED
    for bundle, visitor, code in (
        (manager.alice, Visitor(name="alice"), grpc.StatusCode.OK),
        (manager.alice, Visitor(name="victor"), denied),
        (manager.alice, Visitor(name="stranger"), denied),
        (manager.alice, Visitor(token_id="nosuch"), unknown),
        (manager.alice, Visitor(), denied),
        (viewer, Visitor(name="alice"), denied),
    ):
        assert await ask(bundle, visitor) == [code.value[0]] * 2, visitor


async def test_flood_of_refusals_is_counted_in_few_records(manager: OneManager) -> None:
    def refusals() -> list[int]:
        records = (stored.to_message() for stored in manager.store.audit.all_records())
        return [1 + record.more_refusals for record in records if record.refused]

    async with manager.channel(await manager.add_user("victor", api.USER_ROLE_VIEWER)) as channel:
        ask = ControlStub(channel).ListUsers
        await asyncio.gather(*(refused(ask(api.ListUsersRequest())) for _ in range(50)))
    async with asyncio.timeout(WAIT_S):
        while sum(refusals()) < 50:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert sum(refusals()) == 50
    assert len(refusals()) < 25


async def test_removed_node_is_told_of_its_removal(manager: OneManager) -> None:
    bundle, answer = await manager.join(manager.token("worker"))
    async with manager.admin() as channel:
        await ControlStub(channel).RemoveNode(
            api.RemoveNodeRequest(request_id="r1", reference=answer.node_id, force=True)
        )
    async with manager.channel(bundle) as channel:
        code, said = await refused(
            CertificatesStub(channel).RenewCertificate(api.RenewCertificateRequest())
        )
    assert code is grpc.StatusCode.PERMISSION_DENIED
    assert "removed" in said


async def test_removed_node_cannot_finish_an_earlier_call(manager: OneManager) -> None:
    bundle, answer = await manager.join(manager.token("worker"))
    path = "/swarm.api.v1.Dispatcher/FindImage"
    async with manager.channel(bundle) as channel, manager.admin() as admin:
        early = channel.stream_stream(path)(timeout=60)
        await channel.unary_stream(path)(b"").code()  # The first call has now been authorized.
        await ControlStub(admin).RemoveNode(
            api.RemoveNodeRequest(request_id="r1", reference=answer.node_id, force=True)
        )
        await early.write(b"")
        assert await early.code() is grpc.StatusCode.PERMISSION_DENIED


async def test_returning_manager_accepts_newly_joined_leader(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A lagging manager may learn of a new member only from that member's own Raft messages."""
    newcomer = manager.forge(manager.root)
    async with manager.channel(newcomer) as channel:
        code, _ = await refused(RaftStub(channel).Stream())  # type: ignore[arg-type]
        assert code is grpc.StatusCode.PERMISSION_DENIED, "with a leader it would be known"
        monkeypatch.setattr(manager.role.manager, "read", _no_leader)
        monkeypatch.setattr(type(manager.role.manager.core), "leader", 0)
        await _write_and_finish(RaftStub(channel).Stream())
        code, _ = await refused(ManagersStub(channel).JoinRaft(api.JoinRaftRequest()))
        assert code is grpc.StatusCode.UNAVAILABLE
        # A removed member can't pose as a newcomer by using another Raft ID.
        removed = api.Member(raft_id=77, node_id=newcomer.identity.node_id, removed=True)
        store = manager.role.manager.store
        monkeypatch.setattr(type(store), "members", lambda _: [removed])
        code, _ = await refused(RaftStub(channel).Stream())  # type: ignore[arg-type]
        assert code is grpc.StatusCode.UNAVAILABLE
        # A member whose node was deleted still counts, because the quorum may depend on it.
        member = api.Member(raft_id=78, node_id=newcomer.identity.node_id)
        monkeypatch.setattr(type(store), "members", lambda _: [removed, member])
        await _write_and_finish(RaftStub(channel).Stream())


async def test_manager_without_leader_wants_its_newest_root(
    manager: OneManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    thief = manager.forge(manager.root)
    await manager.rotate_root()
    # This newcomer has a root that is even newer, and that the manager hasn't heard of.
    now = datetime.now(UTC)
    newer = create_root(manager.state.cluster_id, now=now)
    newcomer = manager.forge(newer)
    chain = newcomer.certificate_pem + cross_sign(manager.root, newer.certificate_pem, now=now)
    monkeypatch.setattr(manager.role.manager, "read", _no_leader)
    monkeypatch.setattr(type(manager.role.manager.core), "leader", 0)
    async with manager.channel(thief) as channel:
        _, said = await refused(RaftStub(channel).Stream())  # type: ignore[arg-type]
        assert "does not have a leader" in said
    newcomer = NodeBundle(newcomer.key_pem, chain, manager.root.certificate_pem)
    async with manager.channel(newcomer) as channel:
        await _write_and_finish(RaftStub(channel).Stream())


async def test_only_key_and_stored_role_make_a_manager(manager: OneManager, asks: Asks) -> None:
    demoted, answer = await manager.join(manager.token("manager"))
    forged = [manager.forge(manager.root, key) for key in ("", manager.state.node_id)]
    async with manager.channel(demoted) as channel:
        forward = partial(asks(channel).ListUsers, api.ListUsersRequest(), metadata=FOR_ROOT)
        await forward()
        relay = ManagersStub(channel).Relay()
        await relay.write(api.RelayBatch())
        await ManagersStub(channel).GetRaftStatus(api.RaftStatusRequest())
        node = copy_with(manager.store.node(answer.node_id), role=api.NODE_ROLE_WORKER)
        node.spec.role = api.NODE_ROLE_WORKER
        await manager.role.manager.propose(api.Transaction(changes=[replacement_of(node)]))
        assert (await refused(forward()))[0] is grpc.StatusCode.PERMISSION_DENIED
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await relay.write(api.RelayBatch())
        assert await relay.code() is not grpc.StatusCode.OK, "an open stream ends"
    for bundle in (demoted, *forged):
        async with manager.channel(bundle) as channel:
            for call in (
                ControlStub(channel).ListUsers(api.ListUsersRequest(), metadata=FOR_ROOT),
                ManagersStub(channel).JoinRaft(api.JoinRaftRequest()),
                RaftStub(channel).Stream(),
            ):
                assert (await refused(call))[0] is grpc.StatusCode.PERMISSION_DENIED


def token_of(user: NodeBundle, *addresses: str) -> str:
    credentials = api.Credentials(
        key_pem=user.key_pem,
        certificate_pem=user.certificate_pem,
        root_certificate_pem=user.root_pem,
        manager_addresses=addresses,
    )
    return format_token(credentials)


def create_context(home: Path, token: str) -> dict[str, str]:
    """Save the token in a context, and return the environment that chooses it."""
    environment = {"HOME": str(home), "SWARM_CONTEXT": "lab"}
    folder = contexts.contexts_dir(environment) / "lab"
    folder.mkdir(parents=True)
    (folder / contexts.META_FILE).write_text("{}")
    (folder / contexts.TOKEN_FILE).write_text(token)
    return environment


async def test_context_follows_the_managers_addresses(manager: OneManager, tmp_path: Path) -> None:
    assert manager.alice is not None
    address, gone, new = manager.addresses.node_address, "127.0.0.1:1", "127.0.0.1:3"
    token, warnings = token_of(manager.alice, gone, address), list[str]()

    def find_endpoints(environment: dict[str, str], **flags) -> list[str]:
        with Client.from_env(environment, warn=warnings.append, **flags) as client:
            client.users.get_caller()
            client.users.get_caller()
            return [endpoint.name for endpoint in client.endpoints]

    (member,) = manager.store.members()
    await manager.role.manager.move_member(member, new, member.join_address)
    context, variables = create_context(tmp_path, token), {"SWARM_TOKEN": token}
    await asyncio.to_thread(find_endpoints, context, hosts=[address], context="lab")
    assert contexts.load(context, "lab").token == token
    assert await asyncio.to_thread(find_endpoints, context) == [gone, address, new]
    assert await asyncio.to_thread(find_endpoints, context) == [address, new]
    assert await asyncio.to_thread(find_endpoints, variables | {"SWARM_HOST": address}) == [address]
    assert not warnings
    await asyncio.to_thread(find_endpoints, variables)
    (warning,) = warnings
    assert f"SWARM_HOST={address},{new}" in warning


async def test_old_nodes_and_tokens_last_four_rotations(
    manager: OneManager, tmp_path: Path
) -> None:
    assert manager.alice is not None
    join_token, address = manager.token("worker"), manager.addresses.node_address
    worker, _ = await manager.join(join_token)
    environment = create_context(tmp_path, token_of(manager.alice, address))

    def call_as_alice() -> bytes:
        with Client.from_env(environment) as client:
            client.users.get_caller()
        return parse_token(contexts.load(environment, "lab").token).root_certificate_pem

    for _ in range(limits.FORMER_ROOTS_MAX):
        await manager.rotate_root()
    assert await asyncio.to_thread(call_as_alice) == manager.root.certificate_pem
    assert await asyncio.to_thread(call_as_alice) == manager.root.certificate_pem
    with pytest.raises(JoinError, match="other roots"):
        await renew_certificate(worker, [address], ["announced"])
    assert (await renew_certificate(worker, [address])).root_pem == manager.root.certificate_pem
    with pytest.raises(SecurityError, match="doesn't belong to this cluster"):
        await manager.join(join_token)
    await manager.rotate_root()
    with pytest.raises(SwarmError, match=r"root is too old|root is no longer accepted"):
        await asyncio.to_thread(call_as_alice)
    await manager.join(manager.token("worker"))


async def _no_leader(timeout_s: float) -> None:
    raise Unavailable("The swarm does not have a leader.")


async def test_answers_to_users_and_nodes_contain_no_secret(manager: OneManager) -> None:
    root_key = manager.root.key_pem
    secret = manager.token("manager").rsplit("-", 1)[1].encode()
    async with manager.admin() as channel:
        stub = ControlStub(channel)
        request = a_service("pulled")
        request.registry_auth = "a-login-to-a-registry"
        made = await stub.CreateService(request)
        (stored,) = manager.store.rows(api.RegistryLogin)
        assert stored.registry_auth == request.registry_auth
        history = api.ServiceHistoryRequest(reference="pulled")
        shown = [
            made.SerializeToString(),
            (await stub.ServiceHistory(history)).SerializeToString(),
            (await stub.GetCluster(api.GetClusterRequest())).SerializeToString(),
            (await stub.ListNodes(api.ListNodesRequest())).SerializeToString(),
        ]
        watch = stub.Watch(api.WatchRequest(tables=[1, 2, 3, 4, 5, 6]))
        shown.append((await watch.read()).SerializeToString())
        watch.cancel()
    for answer in shown:
        assert root_key not in answer
        assert secret not in answer
        assert stored.registry_auth.encode() not in answer


async def test_stored_login_is_only_for_the_images_registry(manager: OneManager) -> None:
    # docker-py and Ansible send an identity token like this, without a server address.
    header = base64.urlsafe_b64encode(b'{"IdentityToken": "secret"}').decode()
    created, updated, deployed = map(a_service, ("created", "updated", "shop_deployed"))
    for request in (created, updated, deployed):
        request.spec.task.container.image = "ours.example/app:1"
    created.registry_auth = header
    async with manager.admin() as channel:
        stub = ControlStub(channel)
        await stub.CreateService(created)
        update = api.UpdateServiceRequest(
            request_id=secrets.token_hex(8),
            service_id=(await stub.CreateService(updated)).service.service.id,
            spec=updated.spec,
            registry_auth=header,
        )
        await stub.UpdateService(update)
        stack = api.DeployStackRequest(
            request_id=deployed.request_id,
            name="shop",
            services=[deployed.spec],
            registry_auths={"shop_deployed": header},
        )
        await stub.DeployStack(stack)
    stored = [row.registry_auth for row in manager.store.rows(api.RegistryLogin)]
    login = Login(identity_token="secret")
    assert [Login.from_header(one, "ours.example") for one in stored] == [login] * 3
    assert [Login.from_header(one, "theirs.example") for one in stored] == [None] * 3


async def test_agent_can_act_only_for_its_own_node(manager: OneManager) -> None:
    """A status report for another node's task is ignored."""
    victim, victim_answer = await manager.join(manager.token("worker"), "victim")
    evil, _ = await manager.join(manager.token("worker"), "evil")
    async with manager.admin() as channel:
        request = a_service("web")
        request.spec.replicated.replicas = 1
        async with manager.channel(victim) as victim_channel:
            stream = DispatcherStub(victim_channel).Session()
            await stream.write(api.AgentMessage(hello=api.SessionHello(address="127.0.0.1")))
            await _until(lambda: manager.role.manager.core.is_up(victim_answer.node_id))
            await ControlStub(channel).CreateService(request)
            await _until(lambda: any(t.node_id for t in manager.store.tasks()))
            (task,) = manager.store.tasks()
            before = task.status.state
            async with manager.channel(evil) as evil_channel:
                attack = DispatcherStub(evil_channel).Session()
                await attack.write(api.AgentMessage(hello=api.SessionHello(address="127.0.0.1")))
                update = api.TaskStatusUpdate(
                    task_id=task.id, status=api.TaskStatus(state=api.TASK_STATE_RUNNING)
                )
                await attack.write(api.AgentMessage(statuses=api.StatusReport(updates=[update])))
                # Wait for the acknowledgement, which shows that the manager has processed the
                # report.
                while not (await attack.read()).acknowledged.updates:
                    pass
                stored = manager.store.task(task.id)
                assert stored is not None
                assert stored.status.state == before
                attack.cancel()
            stream.cancel()


async def _until(true: object) -> None:
    async with asyncio.timeout(20):
        while not true():  # type: ignore[operator]  # noqa: ASYNC110 - another process says it
            await asyncio.sleep(0.01)


async def test_watch_sends_current_state_then_every_change(manager: OneManager) -> None:
    async with manager.admin() as channel:
        stub = ControlStub(channel)
        await stub.CreateService(a_service("first"))
        watch = stub.Watch(api.WatchRequest(tables=[3]))
        beginning = await watch.read()
        assert beginning.current
        assert [e.object.service.name for e in beginning.events] == ["first"]
        await stub.CreateService(a_service("second"))
        change = await watch.read()
        assert [e.object.service.name for e in change.events] == ["second"]
        watch.cancel()
        resumed = stub.Watch(
            api.WatchRequest(tables=[3], after_store_version=beginning.store_version)
        )
        missed = await resumed.read()
        assert [e.object.service.name for e in missed.events] == ["second"]
        resumed.cancel()


async def test_repeated_request_takes_effect_once(manager: OneManager) -> None:
    async with manager.admin() as channel:
        request = a_service("once")
        first = await ControlStub(channel).CreateService(request)
        second = await ControlStub(channel).CreateService(request)
        assert first.service.service.id == second.service.service.id
        other = a_service("once")
        code, said = await refused(ControlStub(channel).CreateService(other))
    assert code is grpc.StatusCode.ALREADY_EXISTS
    assert "once" in said


async def test_each_object_kind_has_its_own_update_method(manager: OneManager) -> None:
    async with manager.admin() as channel:
        stub = ControlStub(channel)
        created = (await stub.CreateService(a_service("web"))).service
        spec = api.ServiceSpec()
        spec.CopyFrom(created.spec)
        spec.annotations.labels["a"] = "b"
        updated = await stub.UpdateService(
            api.UpdateServiceRequest(
                request_id="u1",
                service_id=created.service.id,
                version=created.service.meta.version,
                spec=spec,
            )
        )
        assert updated.service.service.revision == 2
        assert updated.service.previous_spec == created.spec
        (node,) = (await stub.ListNodes(api.ListNodesRequest())).nodes
        node.node.spec.annotations.labels["zone"] = "x"
        changed = await stub.UpdateNode(
            api.UpdateNodeRequest(
                request_id="u2",
                node_id=node.node.id,
                version=node.node.meta.version,
                spec=node.node.spec,
            )
        )
        assert changed.node.node.spec.annotations.labels["zone"] == "x"
        view = (await stub.GetCluster(api.GetClusterRequest())).cluster.cluster
        view.spec.task_history_limit = 3
        cluster = await stub.UpdateCluster(
            api.UpdateClusterRequest(request_id="u3", version=view.meta.version, spec=view.spec)
        )
        assert cluster.cluster.cluster.spec.task_history_limit == 3
        await stub.RemoveService(api.RemoveServiceRequest(request_id="u4", reference="web"))
    assert manager.store.service_by_name("web") is None


@pytest.mark.parametrize(
    ("version", "said"),
    [(FORMAT, "this manager is stopping"), (FORMAT + 1, "Upgrade swarmd on this node")],
)
async def test_rejected_snapshot_gets_error_without_traceback(
    manager: OneManager, caplog: pytest.LogCaptureFixture, version: int, said: str
) -> None:
    """This covers a manager that is stopping and one that is older than the leader."""
    bundle, _ = await manager.join(manager.token("manager"), "m2")
    message = api.Message(to=manager.state.raft_id, from_=5)
    message.snapshot.index, message.snapshot.term = 900, 9
    piece = api.SnapshotPiece(header=api.SnapshotHeader(index=900, term=9, format=version))
    chunk = api.SnapshotChunk(data=piece.SerializeToString())
    async with manager.channel(bundle) as channel:
        call = RaftStub(channel).SendSnapshot(metadata=((RAFT_ID_METADATA, "5"),))
        await call.write(api.SnapshotChunk(message=message))
        await call.write(chunk)
        await asyncio.sleep(0.2)
        if version == FORMAT:
            await manager.role.manager.stop()
            await call.write(chunk)
        code, details = await refused(call)  # type: ignore[arg-type]
    assert code is grpc.StatusCode.UNAVAILABLE
    assert said in details
    assert "Traceback" not in caplog.text


async def test_stopping_manager_answers_unavailable(manager: OneManager) -> None:
    """The node's local socket stays open after its manager has stopped."""
    stopped = manager.role.manager
    async with asyncio.timeout(20):
        reading = asyncio.create_task(stopped.read(15))
        await asyncio.sleep(0)
        await manager.role.stop(resign=False)
        with pytest.raises(Unavailable, match="stopping"):
            await reading
        with pytest.raises(Unavailable, match="stopping"):
            await stopped.propose(api.Transaction())
