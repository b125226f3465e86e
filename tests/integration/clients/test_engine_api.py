"""Tests that run the real Docker CLI against `swarmctl system serve` on a real cluster."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from stat import S_IMODE
from urllib.parse import quote

import pytest

from swarm.gateways.engine_api.protocol import STDOUT, frame
from swarm.gateways.engine_api.server import THREADS
from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Cluster
from tests.support.needs import OCI, needs
from tests.support.waiting import until

COMPOSE = """
version: "3.8"
services:
  api:
    image: swarm/demo
    secrets: [password]
    deploy: {replicas: 2}
  web:
    image: swarm/demo
    networks: {default: {aliases: [front]}}
secrets:
  password: {file: ./password}
"""


class Docker(DockerCli):
    """Runs `swarmctl system serve`, and the Docker CLI against its socket."""

    def __init__(self, cluster: Cluster, path: Path) -> None:
        super().__init__(path)
        self.swarm = cluster
        environment = cluster.environment()
        words = (sys.executable, "-m", "swarm.cli", "system", "serve", f"unix://{path}")
        self.server = subprocess.Popen(
            words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )
        assert self.server.stdout is not None
        assert self.server.stdout.readline() == f"export DOCKER_HOST=unix://{path}\n"

    def close(self) -> None:
        assert self.server.stdout is not None
        self.server.stdout.close()
        self.server.send_signal(signal.SIGTERM)
        assert self.server.wait(20) == 0
        assert not self.path.exists()


@pytest.fixture(scope="module")
def served(get_shared_cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Docker]:
    path = tmp_path_factory.mktemp("docker") / "swarm.sock"
    with closing(Docker(get_shared_cluster("process"), path)) as started:
        yield started


@pytest.fixture
def docker(served: Docker, cluster: Cluster) -> Docker:
    """Return the client of the module's server. The cluster behind it is emptied afterwards."""
    return served


def test_service_create_scale_update_rollback_remove(docker: Docker) -> None:
    options = ("--detach", "--no-resolve-image", "--name=web", "--replicas=2", "--env=A=1")
    service_id = docker.do("service", "create", *options, "swarm/demo")
    listed = "{{.ID}} {{.Name}} {{.Replicas}} {{.Image}}"

    def is_listed_with(replicas: str) -> bool:
        line = f"{service_id[:12]} web {replicas} swarm/demo:latest"
        return line in docker.lines("service", "ls", "--format", listed)

    until(lambda: is_listed_with("2/2"), saying="two of two")
    assert len(docker.lines("service", "ps", "-q", "web")) == 2
    logs = ("service", "logs", "--raw", "web")
    until(lambda: len(docker.lines(*logs)) >= 2, saying="a line of each task")
    assert [line[:20] for line in docker.lines(*logs)] == ["demo listens on port"] * 2
    docker.do("service", "scale", "--detach", "web=3")
    until(lambda: is_listed_with("3/3"), saying="three of three")
    docker.do("service", "update", "--detach", "--no-resolve-image", "--env-add=A=2", "web")
    env = ("service", "inspect", "--format={{.Spec.TaskTemplate.ContainerSpec.Env}}", "web")
    assert docker.do(*env) == "[A=2]"
    docker.do("service", "rollback", "--detach", "web")
    assert docker.do(*env) == "[A=1]"
    assert docker.do("service", "rm", "web") == "web"
    assert docker.run("service", "inspect", "web").returncode == 1


def test_a_service_made_by_swarmctl_is_scaled_without_a_new_task(docker: Docker) -> None:
    docker.swarm.do("service", "create", "--detach", "--name=ours", "swarm/demo")
    before = until(lambda: docker.swarm.running("ours"), saying="its task")
    docker.do("service", "scale", "--detach", "ours=2")
    after = until(lambda: len(found := docker.swarm.running("ours")) == 2 and found, saying="two")
    assert before.keys() < after.keys()
    docker.do("service", "rm", "ours")


def test_taken_service_name_gives_dockers_error(docker: Docker) -> None:
    create = ("service", "create", "-d", "--name=taken", "--replicas=0", "swarm/demo")
    docker.do(*create)
    message = "name conflicts with an existing object: service taken already exists"
    assert message in docker.run(*create).stderr
    docker.do("service", "rm", "taken")


def test_a_service_without_a_name_is_given_one(docker: Docker) -> None:
    service_id = docker.do("service", "create", "--detach", "--no-resolve-image", "swarm/demo")
    name = docker.do("service", "inspect", "--format={{.Spec.Name}}", service_id)
    assert "-" in name
    docker.do("service", "rm", name)


def test_every_client_warns_of_window_too_short_for_attempts(docker: Docker) -> None:
    text = "restart-window 2s is too short for restart-max-attempts 2 with restart-delay 2s"
    policy = ("--restart-window=2s", "--restart-delay=2s", "--restart-max-attempts=2")
    options = ("--detach", "--no-resolve-image", "--replicas=0", *policy)
    assert text in docker.run("service", "create", "--name=w", *options, "swarm/demo").stderr
    assert text in docker.run("service", "update", "--detach", "--env-add=A=1", "w").stderr
    docker.do("service", "rm", "w")
    assert text in docker.swarm.run("service", "create", "--name=w", *options, "swarm/demo").stderr
    assert text in docker.swarm.run("service", "update", "--env-add=A=1", "--detach", "w").stderr
    docker.do("service", "rm", "w")
    file = docker.folder / "window.yml"
    in_file = {"delay": "2s", "max_attempts": 2, "window": "2s"}
    service = {"image": "swarm/demo", "deploy": {"replicas": 0, "restart_policy": in_file}}
    file.write_text(json.dumps({"services": {"w": service}}))
    deployed = docker.swarm.run("stack", "deploy", "-c", str(file), "s")
    assert f"warning: service s_w: {text}" in deployed.stderr
    docker.do("stack", "rm", "s")


def test_create_waits_until_the_service_has_converged(docker: Docker) -> None:
    made = docker.do(
        "service", "create", "--name=job", "--mode=replicated-job", "swarm/demo", "true"
    )
    assert "job complete" in made
    docker.do("service", "rm", "job")


def test_a_stack_is_deployed_twice_and_removed(docker: Docker) -> None:
    (docker.folder / "password").write_text("secret")
    file = docker.folder / "compose.yml"
    file.write_text(COMPOSE)
    deploy = ("stack", "deploy", "--resolve-image=never", "-c", str(file), "shop")
    docker.do(*deploy)
    assert docker.lines("stack", "ls", "--format={{.Name}} {{.Services}}") == ["shop 2"]
    services = ("stack", "services", "--format={{.Name}} {{.Replicas}}", "shop")
    until(lambda: set(docker.lines(*services)) == {"shop_api 2/2", "shop_web 1/1"})
    before = docker.lines("stack", "ps", "-q", "shop")
    docker.do(*deploy)
    assert docker.lines("stack", "ps", "-q", "shop") == before
    docker.do("stack", "rm", "shop")
    assert not docker.lines("service", "ls", "-q")
    assert not docker.lines("secret", "ls", "-q")
    assert not docker.lines("network", "ls", "-q", "--filter=name=shop")


def test_the_running_tasks_of_all_nodes_are_its_containers(docker: Docker) -> None:
    options = ("--detach", "--no-resolve-image", "--name=all", "--mode=global", "--label=a=b")
    docker.do("service", "create", *options, "swarm/demo")
    containers = ("ps", "--no-trunc", "--filter=name=^all", "--format={{.ID}} {{.Names}}")
    until(lambda: len(docker.lines(*containers)) == 2, saying="one on each node")
    # `docker ps` also lists tasks that are starting, and these have no process id yet.
    until(lambda: len(docker.swarm.running("all")) == 2, saying="both run")
    container_id, name = docker.lines(*containers)[0].split()
    assert name.startswith("all.")
    task_id = name.rpartition(".")[2]
    of_task = docker.do("inspect", "--format={{.Status.ContainerStatus.ContainerID}}", task_id)
    assert (of_task, len(container_id)) == (container_id, 64)
    logs = until(lambda: docker.do("logs", container_id[:12]), saying="its line")
    assert logs.startswith("demo listens on port")
    state = json.loads(docker.do("inspect", "--format={{json .State}}", name))
    assert state["Running"]
    assert state["Pid"]
    docker.do("service", "rm", "all")


def test_commands_run_in_containers_with_what_is_typed(docker: Docker) -> None:
    options = ("--detach", "--no-resolve-image", "--name=box", "--restart-delay=0s")
    docker.do("service", "create", *options, "swarm/demo")
    find = ("ps", "--filter=name=^box", "--format={{.Names}}")
    [name] = until(lambda: docker.lines(*find), saying="its container")
    typed = "".join(f"line {number}\n" for number in range(20_000))
    assert docker.run("exec", "-i", name, "cat", stdin=typed).stdout == typed
    told_apart = docker.run("exec", name, "sh", "-c", "echo out; echo err >&2; exit 7")
    assert (told_apart.stdout, told_apart.stderr, told_apart.returncode) == ("out\n", "err\n", 7)
    absent = docker.run("exec", name, "no-such-program")
    assert absent.returncode in (126, 127)
    assert "no-such-program" in absent.stderr
    docker.do("kill", name)
    until(lambda: docker.lines(*find) not in ([], [name]), saying="another one in its place")
    docker.do("service", "rm", "box")


def test_a_command_that_goes_on_ends_with_its_client(docker: Docker) -> None:
    docker.do("service", "create", "--detach", "--no-resolve-image", "--name=idle", "swarm/demo")
    find = ("ps", "--filter=name=^idle", "--format={{.Names}}")
    [name] = until(lambda: docker.lines(*find), saying="its container")
    mark = docker.folder / "mark"
    words = ["docker", "exec", name, "sh", "-c", f"echo $$ > {mark}; exec sleep 1000"]
    client = subprocess.Popen(words, env={**os.environ, "DOCKER_HOST": f"unix://{docker.path}"})
    pid = until(lambda: mark.exists() and mark.read_text().strip(), saying="the command")
    client.kill()
    client.wait()
    until(lambda: not Path(f"/proc/{pid}").exists(), saying="its end")
    docker.do("service", "rm", "idle")


def test_a_command_need_not_read_all_that_is_typed(docker: Docker) -> None:
    """An exec with unread input or without a client must not leak a server thread."""
    docker.do("service", "create", "--detach", "--no-resolve-image", "--name=deaf", "swarm/demo")
    find = ("ps", "--filter=name=^deaf", "--format={{.Names}}")
    [name] = until(lambda: docker.lines(*find), saying="its container")
    threads = Path(f"/proc/{docker.server.pid}/task")
    before, rounds = len(list(threads.iterdir())), 40
    for _ in range(rounds):
        assert docker.do("exec", "-i", name, "head", "-n", "1", stdin="line\n" * 10**6) == "line"
        docker.do("exec", "--detach", name, "true")
    # A leak keeps a thread for each round. The pools keep only as many as have run at one time.
    until(lambda: len(list(threads.iterdir())) < before + rounds / 2, saying="the threads end")
    docker.do("service", "rm", "deaf")


def test_a_container_is_given_its_own_time_to_stop(docker: Docker, tmp_path: Path) -> None:
    """`docker stop` uses the service's grace period instead of the default of 10 s.

    The task measures the time itself, so a slow start of the client doesn't count.
    """
    options = ("--detach", "--no-resolve-image", "--name=slow", "--stop-grace-period=1s")
    ready, survived = tmp_path / "ready", tmp_path / "survived"
    trap = f"trap 'sleep 8; touch {survived}' TERM; touch {ready}; while true; do sleep 0.1; done"
    docker.do("service", "create", *options, "swarm/demo", "sh", "-c", trap)
    find = ("ps", "--filter=name=^slow", "--format={{.Names}}")
    [name] = until(lambda: docker.lines(*find), saying="its container")
    until(ready.exists, saying="the trap is set")
    docker.do("stop", name)
    until(lambda: name not in docker.lines(*find), saying="its end")
    assert not survived.exists()
    docker.do("service", "rm", "slow")


def test_commands_of_clients_that_ask_for_no_upgrade(docker: Docker) -> None:
    docker.do("service", "create", "--detach", "--no-resolve-image", "--name=plain", "swarm/demo")
    find = ("ps", "--filter=name=^plain", "--format={{.Names}}")
    [name] = until(lambda: docker.lines(*find), saying="its container")
    made = docker.get(f"/containers/{name}/exec", "POST", '{"Cmd": ["echo", "hi"]}').read()
    start = f"/exec/{json.loads(made)['Id']}/start"
    response = docker.get(start, "POST", "{}")
    assert (response.status, response.read()) == (200, b"\1\0\0\0\0\0\0\3hi\n")
    assert docker.get(start, "POST", "{}").status == 400
    assert "Privileged is not supported" in docker.run("exec", "--privileged", name, "id").stderr
    docker.do("service", "rm", "plain")


def test_followed_service_log_outlives_the_last_task(docker: Docker) -> None:
    options = ("--detach", "--no-resolve-image", "--name=once", "--restart-condition=none")
    docker.do("service", "create", *options, "--env=A=1", "swarm/demo", "sh", "-c", "echo $A")
    state = ("service", "ps", "--format={{.CurrentState}}", "once")
    until(lambda: docker.do(*state).startswith("Complete"), saying="its end")
    with docker.get("/services/once/logs?follow=1&stdout=1") as log:
        assert log.read(10) == frame(STDOUT, b"1\n")
        docker.do("service", "update", "--detach", "--no-resolve-image", "--env-add=A=2", "once")
        assert log.read(10) == frame(STDOUT, b"2\n")
        docker.do("service", "rm", "once")
        log.read()  # The stream ends with the service.


def test_logs_of_a_terminal_are_as_it_showed_them(docker: Docker) -> None:
    options = ("--detach", "--no-resolve-image", "--name=screen", "--tty")
    docker.do("service", "create", *options, "swarm/demo")
    logs = until(lambda: docker.lines("service", "logs", "--raw", "screen"), saying="its line")
    assert len(logs) == 1
    assert logs[0].startswith("demo listens on port")
    [container] = until(lambda: docker.lines("ps", "-q", "--filter=name=^screen"))
    assert docker.lines("logs", container) == logs
    docker.do("service", "rm", "screen")


def test_nodes_secrets_and_configs_are_listed_and_changed(docker: Docker) -> None:
    fields = "{{.Hostname}} {{.TLSStatus}} {{.ManagerStatus}}{{.Self}}"
    nodes = docker.lines("node", "ls", f"--format={fields}")
    assert set(nodes) == {"manager-1 Ready Leadertrue", "worker-1 Ready false"}
    docker.do("node", "update", "--label-add=disk=ssd", "worker-1")
    assert docker.do("node", "inspect", "--format={{.Spec.Labels.disk}}", "worker-1") == "ssd"
    for noun in ("secret", "config"):
        made = docker.do(noun, "create", "--label=a=b", "key", "-", stdin="content")
        assert docker.lines(noun, "ls", "-q", "--filter=label=a=b") == [made]
        assert not docker.lines(noun, "ls", "-q", "--filter=label=a=c")
        assert docker.do(noun, "rm", "key") == "key"


def test_volumes_are_those_of_all_nodes(docker: Docker) -> None:
    """The process runtime has no volumes, so only the empty case is tested here."""
    assert not docker.lines("volume", "ls", "-q")
    assert "no such volume" in docker.run("volume", "rm", "data").stderr.lower()
    assert docker.do("volume", "rm", "--force", "data") == "data"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("service", "rm", "nobody"), "service nobody not found|no such service: nobody"),
        (("network", "rm", "nobody"), "network nobody not found|no such network: nobody"),
        (("inspect", "nobody"), "no such object: nobody"),
        (
            ("service", "create", "--network=far", "swarm/demo"),
            "network far not found|no such network: far",
        ),
        (("service", "create", "--name=a b", "swarm/demo"), "name"),
        (("pause", "nobody"), "this socket serves the whole cluster"),
        (("swarm", "leave"), "you are attempting to leave the swarm"),
        (("swarm", "leave"), "removing the last manager erases all current state"),
        (("node", "ls", "--filter=role=boss"), "invalid role filter: 'boss'"),
        (("node", "ls", "--filter=membership=no"), "invalid membership filter: 'no'"),
    ],
)
def test_what_is_refused_is_said_in_a_line(
    docker: Docker, words: tuple[str, ...], said: str
) -> None:
    refused = docker.run(*words)
    assert refused.returncode
    # Docker 20.10's client replaces the server's "not found" messages with its own.
    assert re.search(said, refused.stderr.lower())
    assert "Traceback" not in refused.stderr
    assert '{"message"' not in refused.stderr


@pytest.mark.parametrize(
    ("path", "said"),
    [
        ("/services?filters=%s", "invalid filter 'mood'"),
        ("/tasks?filters=%s", "invalid filter 'mood'"),
        ("/nodes?filters=%s", "invalid filter 'mood'"),
        ("/secrets?filters=%s", "invalid filter 'mood'"),
        ("/volumes?filters=%s", "invalid filter 'mood'"),
        ("/networks?filters=%s", "invalid filter 'mood'"),
        ("/images/json?filters=%s", "invalid filter 'mood'"),
        ("/containers/json?filters=%s", "invalid filter 'mood'"),
        ("/events?until=1&filters=%s", "invalid filter 'mood'"),
        ("/events?since=yesterday", "failed to parse value"),
        ("/v1.99/info", "client version 1.99 is too new. Maximum supported API version is 1.55"),
        ("/v1.9/info", "client version 1.9 is too old. Minimum supported API version is 1.24"),
    ],
)
def test_a_question_that_makes_no_sense_is_said_to_make_none(
    docker: Docker, path: str, said: str
) -> None:
    response = docker.get(path.replace("%s", quote('{"mood": ["good"]}')))
    assert response.status == 400
    assert said in json.loads(response.read())["message"]


@pytest.mark.parametrize(
    "body",
    [
        '{"Name": "a\\ud800"}',
        '{"Name": "a", "EndpointSpec": {"Ports": [{"TargetPort": 99999999999}]}}',
        '{"Name": ' + "[" * 100_000 + "]" * 100_000 + "}",
        "[]",
        "\0",
    ],
    ids=("half a character", "too large", "too deep", "a list", "garbage"),
)
def test_a_body_that_makes_no_sense_is_refused(docker: Docker, body: str) -> None:
    response = docker.get("/services/create", "POST", body)
    assert response.status == 400
    expected = "TargetPort is out of range" if "TargetPort" in str(body) else "valid"
    assert expected in json.loads(response.read())["message"]


@needs(*OCI, "dockerd")
def test_docker_build_adds_an_image_to_the_cluster(docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("content")
    (tmp_path / "other").write_text("FROM swarm/demo\nARG A\nCOPY --link file /\nENV B=$A\n")
    options = ("--compress", "--tag=built:1", "--tag=built", "--build-arg=A=1", "--label=a=b")
    said = docker.do("build", *options, f"--file={tmp_path}/other", str(tmp_path))
    assert said.endswith("Successfully tagged built:1\nSuccessfully tagged built:latest")
    [image] = json.loads(docker.do("image", "inspect", "built:1"))
    assert f"Successfully built {image['Id'][7:19]}" in said
    assert "B=1" in image["Config"]["Env"]
    assert image["Config"]["Labels"] == {"a": "b"}

    failed = docker.run("build", "-q", "-", stdin="FROM built:1\nRUN cat /file && exit 3\n")
    assert failed.returncode
    assert "content" in failed.stderr
    assert "exit code: 3" in failed.stderr
    refused = docker.run("build", "-", stdin="FROM built:1\nRUNN\n")
    assert "dockerfile parse error line 2: unknown instruction: RUNN" in refused.stderr
    answer = docker.get("/build", "POST", "no archive")
    assert (answer.status, b"context can't be used" in answer.read()) == (400, True)


def test_the_socket_is_its_users_alone(docker: Docker) -> None:
    assert S_IMODE(docker.path.stat().st_mode) == 0o600


def test_a_question_may_be_long(docker: Docker) -> None:
    """`docker service ps` asks for the tasks of all its services at once."""
    filters = quote(json.dumps({"id": [f"{number:025}" for number in range(1000)]}))
    response = docker.get(f"/tasks?filters={filters}")
    assert (response.status, json.loads(response.read())) == (200, [])


def test_who_follows_keeps_nobody_waiting(docker: Docker) -> None:
    """Log followers get headers before any output exists, and don't block other requests."""
    docker.do("service", "create", "--detach", "--no-resolve-image", "--name=calm", "swarm/demo")
    follow = "/services/calm/logs?follow=1&stdout=1&tail=0"
    with ThreadPoolExecutor(THREADS + 1) as clients:
        logs = list(clients.map(docker.get, [follow] * (THREADS + 1)))
    assert {response.status for response in logs} == {200}
    assert docker.get("/info").status == 200
    for response in logs:
        response.close()
    docker.do("service", "rm", "calm")


def test_who_hangs_up_leaves_no_thread_behind(docker: Docker) -> None:
    """Open and drop more event streams than the server has threads."""
    for _ in range(THREADS + 1):
        response = docker.get("/v1.41/events?since=1")
        assert response.status == 200
        response.close()
    assert json.loads(docker.get("/info").read())["Swarm"]["LocalNodeState"] == "active"


def test_update_that_rotates_a_token_keeps_its_settings(docker: Docker) -> None:
    before = json.loads(docker.get("/swarm").read())
    path = f"/swarm/update?version={before['Version']['Index']}&rotateWorkerToken=true"
    assert docker.get(path, "POST", '{"labels": {"a": "b"}}').read() == b""
    after = json.loads(docker.get("/swarm").read())
    assert after["Spec"]["Labels"] == {"a": "b"}
    assert after["JoinTokens"]["Worker"] != before["JoinTokens"]["Worker"]


def test_disk_usage_has_the_keys_of_old_and_new_clients(docker: Docker) -> None:
    usage = json.loads(docker.get("/v1.55/system/df").read())
    for noun in ("Image", "Container", "Volume"):
        assert usage[f"{noun}Usage"]["TotalCount"] == len(usage[f"{noun}s"])
