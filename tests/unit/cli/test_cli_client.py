"""Tests that the client fails over transparently when managers or leaders are lost."""

import io
import os
import re
import select
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import grpc
import pytest

from swarm import api
from swarm.cli.cluster.context import save_context
from swarm.cli.main import main
from swarm.cli.service.logs import LogWriter
from swarm.client import Client, SwarmError
from swarm.client.channel import CallError, Channel
from swarm.client.contexts import Context
from swarm.client.endpoints import (
    default_endpoint,
    parse_endpoints,
)
from swarm.client.errors import WorkerNodeError
from swarm.model.calls.rejections import ON_A_WORKER
from swarm.model.limits import NODE_WORK_S_MAX
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    create_root,
    issue_user_certificate,
)
from swarm.security.user_tokens import format_token
from tests.support.bundles import issue_bundle
from tests.support.waiting import WAIT_S


def spec(name: str = "web", replicas: int = 1) -> api.ServiceSpec:
    made = api.ServiceSpec(annotations=api.Annotations(name=name))
    made.replicated.replicas = replicas
    return made


def client_of(*hosts: str, **timeouts: float) -> Client:
    return Client(parse_endpoints(hosts), **timeouts)


def list_services(client: Client) -> list[str]:
    services = client.services.list()
    return [view.service.name for view in services]


def test_hosts() -> None:
    endpoints = parse_endpoints(["unix:///a.sock, tcp://h:1", "/b.sock", "[::1]:5", "h"])
    assert [endpoint.name for endpoint in endpoints] == [
        "unix:///a.sock",
        "h:1",
        "unix:///b.sock",
        "[::1]:5",
        "h:2378",
    ]


def test_a_path_too_long_for_a_socket() -> None:
    with pytest.raises(SwarmError, match="the path of a unix socket can have at most 107 bytes"):
        parse_endpoints(["unix:///" + "a" * 107])


def test_closed_client_opens_no_new_connection() -> None:
    """Another thread may close the client while it is looking for a manager."""
    client = Client(parse_endpoints(["/a.sock", "/b.sock"]))
    client.close()
    with pytest.raises(SwarmError, match="The connection was closed"):
        list_services(client)


@pytest.mark.parametrize("text", ["unix://", "http://h", "h:x", "h:0", ":5", "h:99999"])
def test_invalid_hosts_are_rejected(text: str) -> None:
    with pytest.raises(SwarmError, match="invalid host"):
        parse_endpoints([text])


def test_the_users_own_daemon_is_found(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("swarm.client.endpoints.SYSTEM_SOCKET", tmp_path / "none")
    own = tmp_path / "swarm" / "swarmd.sock"
    environment = {"XDG_RUNTIME_DIR": str(tmp_path)}
    assert default_endpoint(environment).name == f"unix://{tmp_path}/none"
    own.parent.mkdir()
    own.touch()
    assert default_endpoint(environment).name == f"unix://{own}"


def test_network_address_requires_a_token() -> None:
    with client_of("127.0.0.1:1") as client, pytest.raises(SwarmError, match="set SWARM_TOKEN"):
        list_services(client)


@pytest.fixture
def node_listener(request, cluster, sockets: Path, manager_class) -> Iterator[tuple[str, KeyPair]]:
    """Yield the address of a manager with mutual TLS, and the cluster's root CA.

    The fixture parameter sets how far the manager's clock is ahead.
    """
    now = datetime.now(UTC) + getattr(request, "param", timedelta())
    root = create_root("cluster1", now=now - timedelta(days=30))
    bundle = issue_bundle(root, Role.MANAGER, "cluster1", now=now)
    manager = manager_class(cluster, None, "m1")
    credentials = grpc.ssl_server_credentials(
        [(bundle.key_pem, bundle.certificate_pem)], root.certificate_pem, require_client_auth=True
    )
    port = manager.server.add_secure_port("127.0.0.1:0", credentials)
    manager.server.start()
    yield f"127.0.0.1:{port}", root
    manager.stop()


def make_token(hosts: list[str], root: KeyPair, now: datetime | None = None) -> str:
    """Return a token that `root` has signed, and that lasts a day from `now`."""
    keys = create_request()
    certificate_pem = issue_user_certificate(
        root,
        keys.csr_pem,
        name="ann",
        cluster_id="cluster1",
        now=now or datetime.now(UTC),
        lifetime=timedelta(days=1),
    )
    credentials = api.Credentials(
        key_pem=keys.key_pem,
        certificate_pem=certificate_pem,
        root_certificate_pem=root.certificate_pem,
        manager_addresses=hosts,
    )
    return format_token(credentials)


def list_with_token(host: str, root: KeyPair, now: datetime | None = None) -> list[str]:
    with Client.from_env({"SWARM_TOKEN": make_token([host], root, now)}) as client:
        return list_services(client)


def test_token_is_all_that_a_client_needs(node_listener, cluster) -> None:
    cluster.create(spec())
    assert list_with_token(*node_listener) == ["web"]


def test_next_command_begins_with_the_manager_that_answered(node_listener, tmp_path, monkeypatch):
    monkeypatch.setattr("swarm.client.connection._HEAD_START_S", 0.05)
    (host, root), environment = node_listener, {"HOME": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = (f"127.0.0.1:{silent.getsockname()[1]}", host)
        save_context(environment, Context("shop", "", hosts, make_token([host], root)))
        with Client.from_env(environment, context="shop") as client:
            assert list_services(client) == []
        silent.accept()[0].close()
        monkeypatch.setattr("swarm.client.connection._HEAD_START_S", WAIT_S)
        with Client.from_env(environment, context="shop") as client:
            assert list_services(client) == []
        assert not select.select([silent], [], [], 0)[0]


def test_silent_tunnel_of_an_earlier_command_is_replaced(node_listener, monkeypatch) -> None:
    host, root = node_listener
    with socket.create_server(("127.0.0.1", 0)) as silent:
        targets = [f"127.0.0.1:{silent.getsockname()[1]}", host]
        tunnel = Mock(is_inherited=True, discard=lambda: targets.pop(0))
        monkeypatch.setattr("swarm.client.connection._find_tunnel", lambda _: tunnel)
        monkeypatch.setattr("swarm.client.connection._open_target", lambda _: targets[0])
        monkeypatch.setattr(Client, "_await_connection", lambda *_: False)
        assert list_with_token("ssh://n1", root) == []


def test_token_of_another_cluster_gets_a_clear_error(node_listener) -> None:
    host, _ = node_listener
    with pytest.raises(SwarmError, match="Your token belongs to another cluster"):
        list_with_token(host, create_root("cluster2", now=datetime.now(UTC)))


def test_close_ends_channels_that_threads_opened_together(monkeypatch) -> None:
    """An SSH login is slow, and a forgotten channel kept the dashboard from exiting."""
    both_are_opening, channels = threading.Barrier(2), [Mock(), Mock()]
    monkeypatch.setattr(Client, "_open_channel", lambda *_: channels[both_are_opening.wait()])
    with Client.from_env({"SWARM_HOST": "n1"}) as client, ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda _: client.daemon.info(), range(2)))
    assert all(channel.close.called for channel in channels)


def test_silent_port_is_not_blamed_on_the_token() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(SwarmError, match="Check the address and the firewall"):
            list_with_token(host, create_root("cluster1", now=datetime.now(UTC)))


@pytest.mark.parametrize(("days", "reason"), [(-3, "expired at"), (3, "is not valid before")])
def test_expired_or_future_token_gets_a_clear_error(node_listener, days: int, reason: str) -> None:
    with pytest.raises(SwarmError, match=f"^Your token {reason}"):
        list_with_token(*node_listener, datetime.now(UTC) + timedelta(days=days))


def test_expired_token_of_a_job_names_the_user(node_listener) -> None:
    with pytest.raises(SwarmError, match=r"`swarmctl user token create ann`\. Put it into SWARM_T"):
        list_with_token(*node_listener, datetime.now(UTC) - timedelta(days=3))


def test_advice_for_an_expired_context_works(node_listener, tmp_path, monkeypatch, capsys) -> None:
    (host, root), long_ago = node_listener, datetime.now(UTC) - timedelta(days=3)
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path)})
    monkeypatch.setattr("swarm.client.connection._find_tunnel", lambda _: None)
    monkeypatch.setattr("swarm.client.connection._open_target", lambda _: host)
    old = Context("shop", "", ("ssh://root@n1",), make_token([host], root, long_ago))
    save_context(os.environ, old)
    assert main(["-c", "shop", "service", "ls"]) == 1
    _, save, init = re.findall("`swarmctl (.*?)`", capsys.readouterr().err)
    assert init == "-c shop init ssh://root@n1"
    monkeypatch.setattr(
        "sys.stdin", io.TextIOWrapper(io.BytesIO(make_token(["unreachable:1"], root).encode()))
    )
    assert main(save.split()) == 0
    assert main(["-c", "shop", "service", "ls"]) == 0


@pytest.mark.parametrize("node_listener", [timedelta(hours=3)], indirect=True)
def test_error_names_clock_that_differs_from_the_managers(node_listener, monkeypatch) -> None:
    host, root = node_listener
    theirs = datetime.now(UTC) + timedelta(hours=3)
    monkeypatch.setattr("swarm.security.clocks._server_time", lambda *_: theirs)
    with pytest.raises(SwarmError) as error:
        list_with_token(host, root)
    assert error.value.message == (
        f"Cannot connect to swarmd at {host}: this machine's clock is 3 hours behind that of "
        f"{host}. Set the right time."
    )


def test_list_of_100_000_tasks_fits_the_message_limit(start, cluster) -> None:
    cluster.nodes["m1"].node.status.message = "x" * (65 << 20)
    with client_of(start().host) as client:
        nodes = client.nodes.list()
    assert sum(view.ByteSize() for view in nodes) > 65 << 20


def test_address_without_a_token_is_skipped(start, cluster) -> None:
    cluster.create(spec())
    manager = start()
    with client_of("127.0.0.1:1", manager.host) as client:
        assert list_services(client) == ["web"]
    manager.stop()
    with client_of("127.0.0.1:1", manager.host) as client, pytest.raises(SwarmError) as error:
        list_services(client)
    assert error.value.message.startswith(
        f"Cannot connect to swarmd at 127.0.0.1:1, {manager.host}. "
        "Connecting to 127.0.0.1:1 needs a token."
    )


def test_oversized_request_gets_a_clear_error(start) -> None:
    with (
        client_of(start().host) as client,
        pytest.raises(SwarmError, match="Make it smaller or split it"),
    ):
        client.services.create(spec("a" * (5 << 20)))


def test_connection_error_lists_all_hosts(sockets: Path) -> None:
    hosts = [f"unix://{sockets}/a", f"unix://{sockets}/b"]
    with client_of(*hosts) as client, pytest.raises(SwarmError) as error:
        list_services(client)
    assert error.value.message == (
        f"Cannot connect to swarmd at {hosts[0]}, {hosts[1]}. "
        "Start swarmd there. In a local cluster, run `swarmctl local start --all`."
    )


def test_only_a_node_is_told_to_start_swarmd(sockets: Path, monkeypatch) -> None:
    monkeypatch.setattr("swarm.client.connection.SYSTEM_SOCKET", sockets / "none")
    monkeypatch.setattr("swarm.client.endpoints.SYSTEM_CONFIG", sockets / "swarmd.toml")
    for command in ("swarmctl init ssh://", "systemctl start swarmd"):
        with (
            client_of(f"unix://{sockets}/none") as client,
            pytest.raises(SwarmError, match=command),
        ):
            list_services(client)
        (sockets / "swarmd.toml").touch()


@pytest.mark.parametrize("upload", ["build", "load"])
def test_upload_skips_a_manager_that_is_down(start, sockets: Path, upload: str) -> None:
    # The fake manager has no images, so its answer is that it doesn't know the call.
    with (
        client_of(f"unix://{sockets}/none", start().host) as client,
        pytest.raises(SwarmError, match="doesn't support this request"),
    ):
        list(getattr(client.images, upload)(iter([])))


@pytest.mark.parametrize("name", ["a b", "a?b", "a#b", "a%41", "größe", "x" * 107])
def test_socket_may_have_any_path_that_fits(start, sockets: Path, name: str) -> None:
    link = Path(f"{sockets}/{name}"[:107])
    link.symlink_to(start().host.removeprefix("unix://"))
    with client_of(str(link)) as client:
        assert list_services(client) == []


def test_proxy_of_the_environment_is_ignored(node_listener, monkeypatch) -> None:
    monkeypatch.setenv("grpc_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_grpc_proxy", "")
    assert list_with_token(*node_listener) == []


def test_the_first_manager_is_down(start, sockets: Path, cluster) -> None:
    cluster.create(spec())
    with client_of(f"unix://{sockets}/none", start().host) as client:
        assert list_services(client) == ["web"]


def test_a_manager_is_killed_between_calls(start, cluster) -> None:
    cluster.create(spec())
    first, second = start(), start()
    with client_of(f"{first.host},{second.host}") as client:
        assert list_services(client) == ["web"]
        first.stop()
        assert list_services(client) == ["web"]
    assert (first.calls, second.calls) == (["ListServices"], ["ListServices"])


def test_a_change_whose_answer_was_lost_is_made_once(start, cluster) -> None:
    first, second = start(), start()
    first.lose_answers = 1
    with client_of(first.host, second.host) as client:
        answer = client.services.create(spec())
    assert list(cluster.services) == [answer.service.service.id]
    assert len(cluster.request_ids) == 2
    assert len(set(cluster.request_ids)) == 1


def test_request_is_retried_until_there_is_a_leader(start, cluster) -> None:
    only = start()
    only.refuse = "there is no leader"
    enter = only._enter

    def until_the_third(name, request, context) -> None:
        if len(only.calls) == 2:
            only.refuse = ""
        enter(name, request, context)

    only._enter = until_the_third
    with client_of(only.host) as client:
        assert list_services(client) == []
    assert len(only.calls) == 3


@pytest.fixture
def virtual_pauses(monkeypatch) -> None:
    """Let the client's time pass only in its pauses, so that load can't use up its deadline."""
    pauses_s: list[float] = []
    clock = SimpleNamespace(monotonic=lambda: sum(pauses_s), sleep=pauses_s.append)
    monkeypatch.setattr("swarm.client.connection.time", clock)
    monkeypatch.setattr("swarm.client.connection._ROUND_PAUSE_S", 10.0)


def test_call_of_a_closed_client_fails_without_a_pause(start, monkeypatch) -> None:
    pauses_s: list[float] = []
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses_s.append)
    monkeypatch.setattr("swarm.client.connection.time", clock)
    with client_of(start().host) as client:

        def close_during_call(*_: object, **__: object) -> None:
            client.close()
            raise CallError(grpc.StatusCode.CANCELLED, "Channel closed!")

        monkeypatch.setattr(Channel, "call", close_during_call)
        with pytest.raises(SwarmError, match="was closed"):
            list_services(client)
    assert not pauses_s


@pytest.mark.usefixtures("virtual_pauses")
def test_request_times_out_without_a_leader(start) -> None:
    only = start()
    only.refuse = "The swarm does not have a leader."
    with client_of(only.host) as client:
        with pytest.raises(SwarmError) as error:
            list_services(client)
        assert error.value.message == "No answer within 30s: The swarm does not have a leader."
        with pytest.raises(SwarmError) as error:
            client.services.remove("web")
    assert error.value.message == (
        "No answer within 30s: The swarm does not have a leader. The change may or may not have "
        "been made."
    )


@pytest.mark.usefixtures("virtual_pauses")
def test_manager_error_is_preferred_to_connection_error(start, sockets: Path) -> None:
    only = start()
    only.refuse = "The swarm does not have a leader."
    gone = [f"unix://{sockets}/gone-{number}" for number in (1, 2)]
    hosts = (gone[0], only.host, gone[1])
    with (
        client_of(*hosts) as client,
        pytest.raises(SwarmError, match="The swarm does not have a leader"),
    ):
        list_services(client)


@pytest.mark.usefixtures("virtual_pauses")
@pytest.mark.parametrize(
    ("passed_on", "said"),
    [
        ("Deadline Exceeded", "swarmd took too long."),
        ("On n2: Socket closed. Try again.", "On n2: the connection to swarmd broke. Try again."),
        ("n2: failed to connect to all addresses; ipv4:10.0.0.2", "n2: swarmd can't be reached."),
    ],
)
def test_errors_of_grpc_get_our_words(start, passed_on: str, said: str) -> None:
    only = start()
    only.refuse = passed_on
    with client_of(only.host) as client, pytest.raises(SwarmError) as error:
        list_services(client)
    assert error.value.message == f"No answer within 30s: {said}"


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.networks.diagnose(),
        lambda client: client.volumes.list_generations(),
        lambda client: client.images.prune(api.PruneImagesRequest()),
        lambda client: client.cluster.check_health(api.CheckHealthRequest()),
    ],
)
def test_manager_gets_the_time_to_wait_for_its_nodes(monkeypatch, call) -> None:
    monkeypatch.setattr("swarm.client.channel.Channel.call", send := Mock())
    with client_of("/a.sock", "/b.sock") as client:
        call(client)
    assert send.call_args.kwargs["timeout"] > NODE_WORK_S_MAX


def test_worker_is_skipped(start, cluster) -> None:
    worker, manager = start(), start()
    worker.foreign = True
    with client_of(worker.host, manager.host) as client:
        assert list_services(client) == []
    with client_of(worker.host) as client, pytest.raises(WorkerNodeError) as error:
        list_services(client)
    assert error.value.message == f"Error: {ON_A_WORKER}"


def test_silent_manager_is_skipped(start, sockets: Path) -> None:
    """A manager frozen by SIGSTOP still accepts connections but never responds."""
    path = sockets / "silent"
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(path))
        silent.listen()
        with client_of(f"unix://{path}", start().host, attempt_s=0.3) as client:
            assert list_services(client) == []


def test_rejected_requests_are_not_retried(start, cluster) -> None:
    first, second = start(), start()
    with client_of(first.host, second.host) as client, pytest.raises(SwarmError) as error:
        client.services.get("nosuch")
    assert error.value.message == "Error: no such service: nosuch"
    assert not second.calls


def test_watch_resumes_at_the_next_manager(start, cluster) -> None:
    first, second = start(), start()
    with client_of(first.host, second.host) as client:
        stream = client.cluster.watch(api.WatchRequest())
        assert next(stream).current
        first.stop()
        assert next(stream).current
        cluster.create(spec())
        assert next(stream).events
        stream.close()
    assert second.calls == ["Watch"]


def test_waiting_survives_loss_of_the_manager(start, cluster, swarmctl) -> None:
    first, second = start(), start()
    cluster.place = lambda *_: None

    def kill_then_run() -> None:
        while "Watch" not in first.calls:
            pass
        first.stop()
        (service_id,) = cluster.services
        cluster.run_all(service_id)

    killer = threading.Thread(target=kill_then_run)
    killer.start()
    result = swarmctl(
        "-H", f"{first.host},{second.host}", "service", "create", "--name", "web", "nginx"
    )
    killer.join()
    assert result.code == 0, result
    assert "converged" in result.out


def test_logs_resume_at_the_next_manager(start, cluster, swarmctl) -> None:
    first, second = start(), start()
    service = cluster.create(spec())
    (task_id,) = cluster.tasks
    cluster.log_answers = [
        api.ServiceLogsResponse(
            lines=[api.LogLine(task_id=task_id, node_id="m1", timestamp_ns=moment, data=data)],
            warnings=["node w1 can't be reached"] if data == b"one" else ["node w2 is gone"],
        )
        for moment, data in ((5, b"one"), (6, b"two"))
    ]
    first.lose_answers = 1
    result = swarmctl("-H", f"{first.host},{second.host}", "service", "logs", "--raw", service.name)
    assert (result.code, result.out) == (0, "one\ntwo\n"), result
    # The second manager repeats the warning about w1, but it is printed only once.
    assert result.err == "warning: node w1 can't be reached\nwarning: node w2 is gone\n"
    assert cluster.log_requests[1].options.since_ns == 5


@pytest.mark.parametrize("words", [("service", "logs", "--raw", "-f", "web"), ("run", "demo:1")])
def test_held_back_line_survives_a_reconnect(
    manager_class, start, cluster, swarmctl, monkeypatch, words
) -> None:
    held = api.LogLine(timestamp_ns=5, data=b"no newline", partial=True)
    error = api.LogLine(timestamp_ns=6, data=b"err", stream=api.LOG_STREAM_STDERR, held_since_ns=5)
    newer = api.LogLine(timestamp_ns=7, data=b"!", partial=True)
    has_resumed = threading.Event()

    def service_logs(_self, request, context):
        if not request.options.since_ns:
            yield api.ServiceLogsResponse(lines=[error])
            context.abort(grpc.StatusCode.UNAVAILABLE, "shutting down")
        lines = [x for x in (error, held, newer) if x.timestamp_ns >= request.options.since_ns]
        yield api.ServiceLogsResponse(lines=lines)

    def write_and_notify(writer, lines, write=LogWriter.write):
        write(writer, lines)
        if newer in lines:
            has_resumed.set()

    def watch_tasks(_client, _service_id):
        assert has_resumed.wait(WAIT_S)
        task = api.Task(status=api.TaskStatus(state=api.TASK_STATE_COMPLETE))
        task.status.container.exit_code = 0
        yield task

    monkeypatch.setattr(manager_class, "ServiceLogs", service_logs)
    monkeypatch.setattr(LogWriter, "write", write_and_notify)
    monkeypatch.setattr("swarm.cli.container.logs.watch_tasks", watch_tasks)
    cluster.create(spec())
    result = swarmctl("-H", f"{start().host},{start().host}", *words)
    assert (result.out, result.err) == ("no newline!", "err\n"), result
