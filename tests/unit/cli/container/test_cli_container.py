"""Tests that `swarmctl run` turns its flags into a service with one replica."""

import subprocess
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.container.exec import running_tasks
from swarm.cli.container.list import _print_waits
from swarm.cli.container.run import _build_spec
from swarm.cli.framework.errors import CliError
from swarm.cli.service.logs import LogWriter
from swarm.cli.service.mount_flag import parse_mount, parse_volume_flag
from swarm.cli.service.port_flag import parse_publish
from swarm.cli.service.values import parse_host, parse_ulimit
from swarm.client import Client
from swarm.client.endpoints import parse_endpoints
from swarm.client.operations.container_lookup import list_containers
from swarm.client.operations.data import volumes as volume_operations
from swarm.client.operations.names import natural_key
from swarm.model.docker.mounts import parse_tmpfs
from swarm.model.services.containers import Container
from swarm.model.stacks.stacks import RUN_LABEL, SERVICE_LABEL, STACK_LABEL
from tests.support.waiting import WAIT_S

FLAGS = {
    "name": "one", "env": ["A=1", "A=2"], "publish": [parse_publish("8080:80")],
    "volume": ["/etc:/host:ro"], "entrypoint": "sh", "workdir": None, "user": None,
    "tty": False, "interactive": False, "init": True, "read_only": False, "hostname": "h",
    "mount": [parse_mount("type=tmpfs,target=/t")], "add_host": [parse_host("up:host-gateway")],
    "label": ["a=b"], "memory": 64 << 20, "cpus": None,
    "cap_add": ["CAP_NET_ADMIN"], "cap_drop": ["ALL"], "dns": ["1.1.1.1"], "dns_option": [],
    "dns_search": ["a.b"], "group_add": ["audio"], "pids_limit": 9, "stop_signal": "SIGINT",
    "stop_timeout": 3, "sysctl": ["net.core.somaxconn=9"],
    "tmpfs": [parse_tmpfs("/run:rw,noexec,size=64k,mode=700")], "ulimit": [parse_ulimit("core=0")],
    "restart": None, "shm_size": 1 << 20, "health_cmd": "true", "health_retries": 2,
    "health_interval": None, "health_timeout": None, "health_start_period": None,
    "health_start_interval": None, "no_healthcheck": None, "network": [], "network_alias": [],
    "ip": None, "link": [],
    "privileged": None, "device": [], "gpus": None, "pid": None, "ipc": None, "security_opt": [],
}  # fmt: skip


def test_one_task_that_is_not_restarted() -> None:
    spec = _build_spec("web:1", ["-c", "true"], FLAGS)
    container = spec.task.container
    assert spec.annotations.name == "one"
    assert RUN_LABEL in spec.annotations.labels
    assert spec.replicated.replicas == 1
    assert spec.task.restart.condition == api.RESTART_CONDITION_NONE
    assert (list(container.command), list(container.args)) == (["sh"], ["-c", "true"])
    assert list(container.env) == ["A=2"]
    assert spec.endpoint.ports[0].published_port == 8080
    assert [mount.target for mount in container.mounts] == ["/host", "/t", "/run", "/dev/shm"]
    assert (container.mounts[3].tmpfs_size_bytes, container.mounts[3].tmpfs_mode) == (
        1 << 20, 0o1777,
    )  # fmt: skip
    assert (container.mounts[2].tmpfs_size_bytes, container.mounts[2].tmpfs_mode) == (65536, 0o700)
    assert (list(container.capability_add), list(container.capability_drop)) == (
        ["CAP_NET_ADMIN"], ["ALL"],
    )  # fmt: skip
    assert (list(container.dns.nameservers), list(container.groups)) == (["1.1.1.1"], ["audio"])
    assert (container.stop_signal, container.stop_grace_period_ns) == ("SIGINT", 3_000_000_000)
    assert (container.sysctls["net.core.somaxconn"], container.ulimits[0].name) == ("9", "core")
    assert spec.task.resources.pids_limit == 9
    assert (list(container.health_check.test), container.health_check.retries) == (
        ["CMD-SHELL", "true"], 2,
    )  # fmt: skip
    assert (container.hostname, list(container.hosts)) == ("h", ["host-gateway up"])
    assert (container.init, dict(container.labels)) == (True, {"a": "b"})
    assert spec.task.resources.limits.memory_bytes == 64 << 20


def test_volume_flags_work_as_in_docker_run() -> None:
    bind = parse_volume_flag("/etc:/host:ro")
    assert (bind.type, bind.source, bind.target, bind.read_only) == (
        api.MOUNT_TYPE_BIND, "/etc", "/host", True,
    )  # fmt: skip
    assert parse_volume_flag("./a/../b:/b").source == str(Path.cwd() / "b")
    assert (parse_volume_flag("data:/data").type, parse_volume_flag("/data").source) == (
        api.MOUNT_TYPE_VOLUME,
        "",
    )
    cached = parse_volume_flag("/a:/b:cached,ro,rslave")
    assert (cached.read_only, cached.bind_propagation) == (True, "rslave")
    assert parse_volume_flag("data:/data:nocopy").volume_no_copy
    for wrong in ("data:data", "data:/data:rslave", "/a:/b:what", "a:/b:ro:x", "relative"):
        with pytest.raises(CliError, match="invalid volume specification"):
            parse_volume_flag(wrong)


def test_status_text_matches_docker() -> None:
    view = api.TaskView()
    view.task.status.state = api.TASK_STATE_RUNNING
    assert Container.of_task(view).describe_status(0).startswith("Up ")
    view.task.status.state = api.TASK_STATE_FAILED
    view.task.status.container.exit_code = 3
    assert Container.of_task(view).describe_status(0).startswith("Exited (3) ")


def test_run_ends_when_nobody_reads_its_output(manager, cluster) -> None:
    line = api.LogLine(task_id="a", timestamp_ns=1, data=b"hello")
    cluster.log_answers = [api.ServiceLogsResponse(lines=[line])]
    with subprocess.Popen(
        [sys.executable, "-m", "swarm.cli", "run", "busybox"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        process.stdout.close()
        try:
            assert process.wait(WAIT_S) == 1
        finally:
            process.kill()
        assert process.stderr is not None
        assert process.stderr.read() == b""
    (spec,) = cluster.specs.values()
    assert spec.replicated.replicas == 1, "the container goes on"


def test_names_with_numbers_sort_naturally() -> None:
    assert sorted(["web²", "web10", "web2²", "web2"], key=natural_key) == [
        "web2", "web2²", "web10", "web²",
    ]  # fmt: skip


def test_ps_shows_a_command_of_many_lines_in_one(manager, cluster, swarmctl) -> None:
    spec = api.ServiceSpec(annotations=api.Annotations(name="one", labels={RUN_LABEL: "true"}))
    spec.task.container.args.extend(["sh", "-c", "date\nsleep 1000"])
    spec.replicated.replicas = 1
    cluster.create(spec)
    shown = swarmctl("ps", "--format", "{{.Command}}").out
    assert shown == '"sh -c date\\nsleep 10…"\n'
    whole = swarmctl("ps", "--no-trunc", "--format", "{{.Command}}").out
    assert whole == '"sh -c date\\nsleep 1000"\n'


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ((), ["web"]),
        (("-a",), ["web", "job"]),
        (("-l",), ["web"]),
        (("-n", "5"), ["web", "job"]),
        (("-a", "-f", "name=jo"), ["job"]),
        (("-a", "-f", "name=^/?web$", "-f", "name=x"), ["web"]),
        (("-a", "-f", "name=^/web$"), ["web"]),
        (("-f", "name=job"), []),
        (("-f", "status=exited"), ["job"]),
        (("-f", "status=running", "-f", "ancestor=nginx:latest"), ["web"]),
        (("-a", "-f", "label=tier=back"), ["job"]),
        (("-a", "-f", "id=task"), ["web", "job"]),
    ],
)
def test_ps_applies_filters(manager, cluster, swarmctl, words, names) -> None:
    for name, image, tier in (("job", "busybox", "back"), ("web", "nginx", "front")):
        spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels={RUN_LABEL: "true"}))
        spec.task.container.image = image
        spec.task.container.labels["tier"] = tier
        spec.replicated.replicas = 1
        cluster.settle(cluster.create(spec).id)
    next(iter(cluster.tasks.values())).status.state = api.TASK_STATE_FAILED
    shown = swarmctl("ps", "--format", "{{.Names}}", *words)
    assert (shown.out.split(), shown.err) == (names, "")


def test_ps_says_where_the_containers_of_services_are(manager, cluster, swarmctl) -> None:
    assert swarmctl("ps").err == ""
    for name, labels in ("shop_web", {STACK_LABEL: "shop"}), ("cache", {}), ("mail", {}):
        spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels=labels))
        spec.task.container.image, spec.replicated.replicas = "nginx", 1
        cluster.settle(cluster.create(spec).id)
    shown = swarmctl("ps")
    assert [line.split()[0] for line in shown.out.splitlines()] == ["CONTAINER"]
    assert shown.err.splitlines()[1:] == [
        "For the containers of stack shop, run `swarmctl stack ps shop`.",
        "For the containers of services cache, mail, run `swarmctl service ps SERVICE`.",
    ]
    for flags in ("-q",), ("--format", "json"), ("--format", "{{.Names}}"):
        assert (swarmctl("ps", *flags).out, swarmctl("ps", *flags).err) == ("", "")


def test_prune_removes_stopped_containers(manager, cluster, swarmctl) -> None:
    made = {}
    for name in ("failed", "keeper", "up", "new", "service"):
        labels = {RUN_LABEL: "true"} if name != "service" else {}
        spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels=labels))
        spec.task.container.labels["is"] = name
        spec.task.restart.condition = api.RESTART_CONDITION_NONE
        spec.replicated.replicas = 1
        made[name] = cluster.create(spec).id
        cluster.settle(made[name])
    for task in [*cluster.tasks.values()]:
        if task.service_id in (made["failed"], made["keeper"], made["service"]):
            task.status.state = api.TASK_STATE_FAILED
        elif task.service_id == made["new"]:
            del cluster.tasks[task.id]
    assert swarmctl("container", "prune", "-f", "--filter", "until=1h").out == ""
    done = swarmctl("container", "prune", "-f", "--filter", "label!=is=keeper")
    assert done.out == f"Deleted Containers:\n{made['failed']}\n"
    assert {service.name for service in cluster.services.values()} == {*made} - {"failed"}


def test_ps_has_dockers_fields(manager, cluster, swarmctl) -> None:
    cluster.place = lambda *_: None
    for name, replicas in (("made", 1), ("over", 0)):
        spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels={RUN_LABEL: "true"}))
        spec.task.container.labels.update({"b": "2", "a": "1"})
        spec.replicated.replicas = replicas
        cluster.create(spec)
    form = 'table {{.Names}}\t{{.State}}\t{{.Status}}\t{{.Labels}}\t{{.Label "b"}}'
    assert [line.split() for line in swarmctl("ps", "-a", "--format", form).out.splitlines()] == [
        ["NAMES", "STATE", "STATUS", "LABELS", "b"],
        ["over", "exited", "Exited", "a=1,b=2", "2"],
        ["made", "created", "Created", "a=1,b=2", "2"],
    ]
    assert "+0000 UTC" in swarmctl("ps", "-a", "--format", "json").out


def test_ps_rejects_invalid_filter(manager, swarmctl) -> None:
    assert swarmctl("ps", "-f", "status=up").err.startswith("Invalid status filter: 'up'. Choose")
    assert "invalid filter 'mood'" in swarmctl("ps", "-f", "mood=x").err


def test_stop_survives_missing_container_and_conflict(manager, cluster, swarmctl) -> None:
    swarmctl("run", "-d", "--name", "one", "demo:1")
    manager.conflicts = 1
    done = swarmctl("stop", "-s", "INT", "-t", "3", "nosuch", "one")
    assert (done.code, done.out) == (1, "one\n")
    assert done.err == "Error: no such container: nosuch\n"
    first, second = (one for one in manager.requests if isinstance(one, api.StopContainerRequest))
    assert second.options == api.StopOptions(signal="INT", grace_ns=3 * 10**9)
    assert first.request_id != second.request_id


def test_stop_fails_if_the_node_is_down(manager, cluster, swarmctl) -> None:
    swarmctl("run", "-d", "--name", "one", "demo:1")
    cluster.nodes["m1"].node.status.state = api.NODE_STATE_DOWN
    done = swarmctl("stop", "one")
    assert (done.code, done.out) == (1, "")
    assert "it stops when the node returns" in done.err


def test_h_is_the_hostname_in_run(manager, cluster, swarmctl) -> None:
    assert swarmctl("run", "-d", "-h", "web", "demo:1").code == 0
    (spec,) = cluster.specs.values()
    assert (spec.task.container.hostname, spec.task.container.image) == ("web", "demo:1")
    assert "-h, --hostname string" in swarmctl("run", "--help").out


def test_last_value_of_a_tmpfs_option_wins() -> None:
    assert parse_tmpfs("/t:uid=1,exec,gid=2,uid=3").tmpfs_options == ["exec", "gid=2", "uid=3"]
    assert parse_tmpfs("/t:exec,noexec") == parse_tmpfs("/t")


def test_invalid_tmpfs_gets_a_clear_error() -> None:
    for option in ("mode=9", "mode=-1", "size=50%"):
        key, _, value = option.partition("=")
        with pytest.raises(ValueError, match=f"^invalid value for {key}: {value}$"):
            parse_tmpfs(f"/run:{option}")


@pytest.mark.parametrize(
    ("words", "flag"),
    [
        (("run", "--uts", "host", "demo:1"), "--uts"),
        (("run", "--log-driver=none", "demo:1"), "--log-driver"),
        (("rm", "--link", "one"), "--link"),
        (("logs", "--details", "one"), "--details"),
        (("pull", "--platform=linux/arm64", "demo:1"), "--platform"),
    ],
)
def test_flags_that_only_docker_has_are_not_supported_yet(swarmctl, words, flag) -> None:
    done = swarmctl(*words)
    assert (done.code, done.err) == (125, f"{flag} is not supported yet\n")


def test_rm_volumes_removes_only_the_containers_own(
    manager, cluster, swarmctl, monkeypatch
) -> None:
    assert swarmctl("run", "-dq", "--name", "one", "demo:1").code == 0
    own = api.Volume(name="own", labels={SERVICE_LABEL: next(iter(cluster.services))})
    volumes, removed = [own, api.Volume(name="earlier", service_name="one")], []
    monkeypatch.setattr(volume_operations, "list_volumes", lambda _: (volumes, []))
    monkeypatch.setattr(volume_operations, "wait_for_removal", lambda *_: None)
    monkeypatch.setattr(
        volume_operations, "remove_once_free", lambda _, found: removed.extend(found)
    )
    assert swarmctl("rm", "-fv", "one").out == "one\n"
    assert removed == [own]
    assert not cluster.services


def test_forced_rm_of_missing_container_succeeds(manager, cluster, swarmctl) -> None:
    assert swarmctl("run", "-d", "--name", "one", "demo:1").code == 0
    cluster.create(api.ServiceSpec(annotations=api.Annotations(name="web")))
    done = swarmctl("rm", "-f", "nosuch", "one")
    assert (done.code, done.out, done.err) == (0, "one\n", "Error: no such container: nosuch\n")
    assert swarmctl("rm", "nosuch").code == 1
    assert swarmctl("rm", "-f", "nosuch", "web").code == 1


def test_a_container_that_is_restarted(manager, cluster, swarmctl) -> None:
    assert swarmctl("run", "-d", "--restart", "on-failure:3", "--name", "one", "demo:1").code == 0
    (spec,) = cluster.specs.values()
    assert (spec.task.restart.condition, spec.task.restart.max_attempts) == (
        api.RESTART_CONDITION_ON_FAILURE, 3,
    )  # fmt: skip
    (task,) = cluster.tasks.values()
    task.desired_state = task.status.state = api.TASK_STATE_READY
    assert swarmctl("ps", "--format", "{{.State}} {{.Status}}").out.startswith(
        "restarting Restarting "
    )
    assert "container is restarting: stop" in swarmctl("rm", "one").err
    wrong = swarmctl("run", "-d", "--restart", "never", "demo:1")
    assert (wrong.code, "use no, always, unless-stopped or" in wrong.err) == (125, True)
    both = swarmctl("run", "--rm", "--restart", "always", "demo:1")
    assert both.err == "conflicting options: cannot specify both --restart and --rm\n"


def test_a_container_whose_health_is_not_known_yet_is_up(manager, cluster, swarmctl) -> None:
    assert swarmctl("run", "-d", "--name", "one", "--health-cmd", "true", "demo:1").code == 0
    (task,) = cluster.tasks.values()
    health = ("inspect", "--type", "container", "-f", "{{.State.Status}} {{.State.Health.Status}}")
    task.status.state = api.TASK_STATE_STARTING
    shown = swarmctl("ps", "--format", "{{.State}} {{.Status}}").out
    assert (shown.startswith("running Up "), shown.endswith(" (health: starting)\n")) == (
        True,
        True,
    )
    assert swarmctl(*health, "one").out == "running starting\n"


def test_container_id_never_changes(manager, swarmctl) -> None:
    made = swarmctl("run", "-d", "demo:1").out
    assert swarmctl("ps", "-q", "--no-trunc").out == made
    short = swarmctl("ps", "-q").out.strip()
    assert (made.startswith(short), len(short)) == (True, 12)


@pytest.fixture
def writes_and_ends(manager_class, cluster, monkeypatch) -> None:
    """Make every container write two lines and exit, with the second line arriving late."""
    lines = [api.LogLine(task_id="t", timestamp_ns=at, data=b"%d" % at) for at in (1, 2)]

    def service_logs(_self, request, _context):
        yield api.ServiceLogsResponse(lines=lines[:1])
        if request.options.follow:
            threading.Event().wait(1)  # A real manager keeps the log stream open.
        else:
            yield api.ServiceLogsResponse(lines=lines[1:])

    def watch(_self, _request, _context):
        for state in (api.TASK_STATE_RUNNING, api.TASK_STATE_FAILED):
            event = api.WatchEvent()
            event.object.task.id = next(iter(cluster.tasks))
            event.object.task.status.state = state
            yield api.WatchResponse(events=[event], current=True)

    monkeypatch.setattr(manager_class, "ServiceLogs", service_logs)
    monkeypatch.setattr(manager_class, "Watch", watch)


def test_run_prints_the_reason_for_waiting(manager, cluster, capfd, swarmctl) -> None:
    assert swarmctl("run", "-d", "--name", "one", "demo:1").code == 0
    (task,) = cluster.tasks.values()
    task.status.state, task.status.err = api.TASK_STATE_PENDING, "no suitable node"
    ended = Mock(wait=Mock(side_effect=[False, False, True]))
    _print_waits(Client(parse_endpoints([manager.host])), task.service_id, ended)
    assert capfd.readouterr().err == "swarmctl: waiting for a node: no suitable node\n"


def test_run_prints_the_last_output(writes_and_ends, manager, swarmctl) -> None:
    assert swarmctl("run", "demo:1").out == "1\n2\n"


@pytest.fixture
def holds_back_a_line(manager_class, monkeypatch) -> None:
    """Make every container exit after its stderr was printed, but before an older line was."""
    held = api.LogLine(timestamp_ns=1, data=b"no newline", partial=True)
    error = api.LogLine(timestamp_ns=2, data=b"err", stream=api.LOG_STREAM_STDERR)
    is_printed, write = threading.Event(), LogWriter.write

    def service_logs(_self, request, _context):
        if request.options.follow:
            yield api.ServiceLogsResponse(lines=[error])
        elif request.options.stdout and request.options.since_ns <= held.timestamp_ns:
            yield api.ServiceLogsResponse(lines=[held])

    def watch_tasks(_client, _service_id):
        assert is_printed.wait(WAIT_S)
        yield api.Task(status=api.TaskStatus(state=api.TASK_STATE_COMPLETE))

    monkeypatch.setattr(manager_class, "ServiceLogs", service_logs)
    monkeypatch.setattr(LogWriter, "write", lambda *given: (write(*given), is_printed.set()))
    monkeypatch.setattr("swarm.cli.container.logs.watch_tasks", watch_tasks)


def test_run_prints_a_line_that_stderr_has_overtaken(holds_back_a_line, manager, swarmctl) -> None:
    assert swarmctl("run", "demo:1").out == "no newline"


def test_logs_follow_a_container_until_it_is_stopped(manager, cluster, swarmctl) -> None:
    assert swarmctl("run", "-d", "--name", "one", "demo:1").code == 0
    lines = [api.LogLine(task_id="t", timestamp_ns=at, data=b"%d" % at) for at in (1, 2)]
    cluster.log_answers = [api.ServiceLogsResponse(lines=lines)]
    assert swarmctl("logs", "-ft", "one").out == (
        "1970-01-01T00:00:00.000000001Z 1\n1970-01-01T00:00:00.000000002Z 2\n"
    )
    options = cluster.log_requests[-1].options
    assert (options.follow, options.until_stopped) == (True, True)


def test_containers_on_a_node_that_is_down_are_dead(manager, cluster) -> None:
    cluster.place = lambda *_: None
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.replicated.replicas = 2
    service = cluster.create(spec)
    lost, running = cluster.add_task(service, 1, "w1"), cluster.add_task(service, 2, "m1")
    cluster.nodes["w1"].node.status.state = api.NODE_STATE_DOWN
    client = Client(parse_endpoints([manager.host]))
    assert [task.id for task in running_tasks(client, service.id)] == [running.id]
    states = {found.service.id: found.state for found in list_containers(client, with_tasks=True)}
    assert states == {lost.id: "dead", running.id: "running"}
