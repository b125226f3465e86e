"""Tests for the socket on which every swarmd serves Docker's API, to users and to tasks."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from stat import S_IMODE
from urllib.parse import quote

import pytest

from swarm import api
from swarm.host.sockets.unix_path import docker_socket_of
from swarm.model.docker.access import Access
from swarm.version import VERSION
from swarm.worker.drivers.select import choose_runtime
from swarm.worker.runtime.driver import Identity, RuntimeConfig, RuntimeFailed
from tests.support.docker.cli import DockerCli, call, swarm_header
from tests.support.loopback.daemons import SLOW_HEARTBEAT_NS, Daemons, settled
from tests.support.needs import OCI, needs
from tests.support.waiting import until


def test_docker_creates_joins_and_leaves_a_cluster(daemons: Daemons) -> None:
    manager, worker = (DockerCli(daemons.new(name).start().docker_socket) for name in ("m1", "w1"))
    assert S_IMODE(manager.path.stat().st_mode) == 0o660
    assert manager.do("info", "--format={{.Swarm.LocalNodeState}}") == "inactive"
    assert call(manager, "POST", "/swarm/leave") == (503, "This node is not part of a swarm")

    [join] = [line for line in manager.lines("swarm", "init") if "--token" in line]
    assert manager.do("node", "ls", "--format={{.Status}}") == "Ready"
    status, message = call(manager, "POST", "/swarm/init")
    assert status == 503
    assert message.startswith('This node is already part of a swarm. Use "docker swarm leave" to')
    assert worker.do(*join.split()[1:]) == "This node joined a swarm as a worker."
    assert (swarm_header(manager), swarm_header(worker)) == ("active/manager", "active/worker")
    assert manager.lines("node", "ls", "--format={{.Hostname}}") == ["m1", "w1"]
    version = f"29.0.0+swarm.{VERSION.replace('+', '.')}"
    assert manager.lines("node", "ls", "--format={{.EngineVersion}}") == [version, version]
    assert worker.do("version", "--format={{.Server.Version}}") == version

    for path in ("/nodes", "/services", "/secrets", "/swarm", "/swarm/unlockkey"):
        status, message = call(worker, "GET", path)
        assert (status, message[:33]) == (503, "This node is not a swarm manager.")
    assert call(manager, "POST", "/swarm/leave")[0] == 503
    assert worker.do("swarm", "leave") == "Node left the swarm."
    assert swarm_header(worker) == "inactive"


def test_worker_answers_for_its_own_containers(daemons: Daemons) -> None:
    first, second = daemons.cluster(1, 1)
    manager, worker = DockerCli(first.docker_socket), DockerCli(second.docker_socket)
    limited = DockerCli(docker_socket_of(second.socket, Access.READ))
    program = ("swarm/demo", "sh", "-c", "echo out; echo err >&2; exec sleep 600")
    manager.do("secret", "create", "key", "-", stdin="classified")
    network_id = manager.do("network", "create", "--driver=overlay", "back")
    flags = ("--name=web", "--mode=global", "--secret=key", "--env=PASSWORD=hunter2")
    manager.do("service", "create", "--detach", *flags, *program)
    until(lambda: len(first.running()) == 2, saying="a task on each node")
    manager.do("node", "update", "--availability=pause", first.name)
    manager.do("run", "--detach", "--name=alone", *program)
    assert manager.run("run", "--name=ended", "swarm/demo", "sh", "-c", "exit 3").returncode == 3
    manager.do("create", "--name=unstarted", *program)
    until(lambda: "unstarted" in worker.do("ps", "--all"), saying="the created container")
    own = f"--filter=label=com.docker.swarm.node.id={second.info().node_id}"
    [row] = manager.lines("ps", own, "--format={{.ID}} {{.Names}} {{.Image}} {{.Command}}")
    short_id, name = row.split()[:2]

    # The restarted worker has only its own database.
    first.kill()
    second.kill()
    second.start()

    assert worker.lines("ps", "--all", "--format={{.Names}} {{.State}}") == [
        "unstarted created", "ended exited", "alone running", f"{name} running",
    ]  # fmt: skip
    assert worker.lines("ps", own, "--format={{.ID}} {{.Names}} {{.Image}} {{.Command}}") == [row]
    assert worker.lines("ps", "--quiet", "--filter=name=web") == [short_id]
    assert worker.do("inspect", "--format={{.State.ExitCode}}", "ended") == "3"
    inspected = worker.do("inspect", short_id)
    assert "PASSWORD=hunter2" in inspected
    assert "classified" not in inspected
    for container in (name, "alone"):
        logs = worker.run("logs", container)
        assert (logs.stdout, logs.stderr) == ("out\n", "err\n")
    assert worker.do("logs", "--follow", "ended") == ""
    with worker.get(f"/containers/{name}/logs?stdout=1&follow=1") as following:
        assert following.read(12).endswith(b"out\n")
    waiting = '{"Cmd": ["sh", "-c", "echo $$; exec sleep 600"]}'
    with worker.get(f"/containers/{name}/exec", "POST", waiting) as created:
        exec_id = json.load(created)["Id"]
    with worker.get(f"/exec/{exec_id}/start", "POST", "{}") as output:
        output.read(8)  # Skip the frame's header.
        process = Path(f"/proc/{int(output.readline())}")
    until(lambda: not process.exists(), saying="the end of the abandoned command")
    assert worker.do("exec", "--tty", name, "tty").startswith("/dev/pts/")
    done = worker.run("exec", "--interactive", name, "sh", "-c", "cat; exit 7", stdin="typed")
    assert (done.returncode, done.stdout) == (7, "typed")
    assert "sleep 600" in worker.do("top", name)
    assert int(worker.do("stats", "--no-stream", "--format={{.PIDs}}", name)) > 0
    assert call(worker, "GET", "/containers/nothing/json") == (404, "No such container: nothing")
    assert worker.lines("network", "ls", "--format={{.Name}}") == [
        "back", "bridge", "host", "ingress", "none",
    ]  # fmt: skip
    for reference in ("back", network_id[:12]):
        assert worker.do("network", "inspect", "--format={{.Id}}", reference) == network_id
    assert call(worker, "GET", "/networks/nothing") == (404, "network nothing not found")
    assert call(worker, "DELETE", "/networks/back")[0] == 503
    assert worker.lines("volume", "ls", "--quiet") == []
    assert call(worker, "DELETE", "/volumes/nothing")[0] == 503

    for request in ("GET /tasks", "GET /services", "GET /nodes", "POST /containers/alone/kill"):
        status, message = call(worker, *request.split())
        assert (status, message[:33]) == (503, "This node is not a swarm manager.")
    shown = limited.do("inspect", name) + limited.do("ps", "--no-trunc")
    assert '"PASSWORD="' in shown
    assert "hunter2" not in shown
    assert "sleep" not in shown
    for request in ("GET logs?stdout=1", "GET top", "GET stats", "POST exec"):
        method, action = request.split()
        assert call(limited, method, f"/containers/{name}/{action}")[0] == 403

    for words in (["ps"], ["logs", "alone"]):
        command = [sys.executable, "-m", "swarm.cli", "-H", f"unix://{second.socket}", *words]
        refused = subprocess.run(command, capture_output=True, text=True, check=False)
        assert refused.returncode == 1
        assert f"`docker -H unix:///var/run/swarm/docker.sock {words[0]}" in refused.stderr


@needs(*OCI)
def test_worker_on_oci_refuses_hostile_requests(daemons: Daemons) -> None:
    first, second = daemons.new().start(), daemons.new(runtime="oci").start()
    created = first.init(
        availability=api.NODE_AVAILABILITY_PAUSE, heartbeat_period_ns=SLOW_HEARTBEAT_NS
    )
    second.join(created.worker_token, created.join_address)
    # `docker run` fails if no node can take the container within 10 s.
    until(lambda: settled(first, 1, 2), saying="both nodes are ready")
    manager, worker = DockerCli(first.docker_socket), DockerCli(second.docker_socket)
    limited = DockerCli(docker_socket_of(second.socket, Access.READ))
    manager.do("run", "--detach", "--name=web", "swarm/demo", "sh", "-c", "echo out; sleep 600")

    def execute(**body: object) -> bytes:
        with worker.get("/containers/web/exec", "POST", json.dumps(body)) as created:
            exec_id = json.load(created)["Id"]
        with worker.get(f"/exec/{exec_id}/start", "POST", "{}") as output:
            return output.read()

    def list_named(pattern: str) -> str:
        return f"/containers/json?filters={quote(json.dumps({'name': [pattern]}))}"

    assert b"characters are too many" in execute(Cmd=["x" * 300_000])
    assert b"is not in the image" in execute(Cmd=["true"], User="\N{SUPERSCRIPT TWO}")
    for docker, path, status in (
        (worker, "/containers/%2F/json", 404),
        (worker, "/containers/a." + quote("\N{EURO SIGN}" * 3000) + "/json", 404),
        (worker, "/containers/web/top?ps_args=%00", 400),
        (worker, "/containers/web/top?ps_args=" + "x" * 200_000, 400),
        (limited, "/containers/json?filters=" + "[" * 10_000, 400),
        (limited, list_named("(.|.)*!"), 400),
        (limited, list_named(f"({'|' * 62})" * 3 + "!"), 400),
        (limited, list_named(".*" * 50 + "!"), 400),
    ):
        assert call(docker, "GET", path)[0] == status, path[:50]
    assert limited.lines("ps", "--format={{.Names}}", "--filter=name=^/?(web|db).*") == ["web"]
    assert not limited.lines("ps", "--quiet", "--filter=name=a{99999999999999999999}")

    assert worker.do("inspect", "--format={{.State.Status}}", "web") == "running"
    assert until(lambda: worker.do("logs", "web"), saying="a log line") == "out"
    assert worker.do("exec", "web", "echo", "in") == "in"
    assert "sleep 600" in worker.do("top", "web")
    assert int(worker.do("stats", "--no-stream", "--format={{.PIDs}}", "web")) > 0


def find_servers(daemon) -> list[int]:
    children = daemon.family()[1:]
    return [pid for pid in children if b"engine_api" in Path(f"/proc/{pid}/cmdline").read_bytes()]


def test_server_starts_on_demand_and_after_a_crash(daemons: Daemons) -> None:
    daemon = daemons.new().start()
    docker = DockerCli(daemon.docker_socket)
    assert find_servers(daemon) == []
    assert swarm_header(docker) == "inactive"
    (server,) = find_servers(daemon)

    os.kill(server, signal.SIGKILL)
    until(lambda: server not in daemon.family(), saying="the server's end")
    assert swarm_header(docker) == "inactive"
    (server,) = find_servers(daemon)

    # The other child is the agent, which waits for `init` or `join`.
    (agent,) = set(daemon.family()[1:]) - {server}
    assert daemon.terminate()[0] == 0
    assert not Path(f"/proc/{server}").exists()
    assert not Path(f"/proc/{agent}").exists()
    assert not docker.path.exists()


def test_client_gets_an_error_if_the_server_cannot_start(
    daemons: Daemons, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "aiohttp.py").write_text("raise SystemExit('aiohttp is damaged')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    daemon = daemons.new().start()
    with pytest.raises(ConnectionError):
        DockerCli(daemon.docker_socket).get("/_ping")
    assert "aiohttp is damaged" in daemon.log()


async def test_socket_is_not_taken_for_a_docker_engine(daemons: Daemons, tmp_path: Path) -> None:
    host = str(daemons.new().start().docker_socket)
    with pytest.raises(RuntimeFailed, match="belongs to a swarmd"):
        await choose_runtime("docker", RuntimeConfig(tmp_path, Identity("c", "n"), host))
