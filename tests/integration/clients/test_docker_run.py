"""Tests that run containers on a real cluster with the real Docker CLI."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from swarm.model.services.containers import REMOVE_AFTER_NS
from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

pytestmark = on_oci


def test_run_passes_streams_and_exit_code_and_removes(docker: DockerCli) -> None:
    script = "cat; echo $A >&2; exit 3"
    ran = docker.run("run", "--rm", "-i", "-eA={{a}}", "swarm/demo", "sh", "-c", script, stdin="in")
    assert (ran.stdout, ran.stderr, ran.returncode) == ("in", "{{a}}\n", 3)
    missing = docker.run("run", "--rm", "swarm/demo", "no-such-program")
    assert (missing.returncode, "no-such-program" in missing.stderr) == (127, True)
    assert not docker.lines("ps", "--all", "--quiet")


def test_attached_rm_container_is_removed_once_it_is_stopped(docker: DockerCli) -> None:
    with ThreadPoolExecutor() as pool:
        running = pool.submit(docker.run, "run", "--rm", "--name=web", "swarm/demo")
        until(lambda: docker.run("logs", "web").stdout, saying="the container's first line")
        docker.do("kill", "web")
        # The cluster would remove the container too, but only after twice this time.
        assert running.result(REMOVE_AFTER_NS / 2e9).returncode == 137
    assert not docker.lines("ps", "--all", "--quiet")


def test_container_keeps_its_files_from_create_to_rm(docker: DockerCli, tmp_path: Path) -> None:
    started_at = time.time()
    script = "echo ran >> /log; cat /log; hostname >&2"
    container_id = docker.do("create", "--name=once", "swarm/demo", "sh", "-c", script)
    assert docker.lines("ps", "-a", "--format={{.Image}} {{.State}}") == ["swarm/demo created"]
    (tmp_path / "log").write_text("copied\n")
    docker.do("cp", str(tmp_path / "log"), "once:/")
    first = docker.run("start", "--attach", "once")
    assert (first.stdout, first.stderr) == ("copied\nran\n", f"{container_id[:12]}\n")
    assert docker.do("wait", "once") == "0"
    assert "already in use" in docker.run("create", "--name=once", "swarm/demo").stderr
    docker.do("rename", "once", "twice")
    assert docker.do("start", "--attach", container_id[:12]) == "copied\nran\nran"
    assert docker.do("wait", "twice") == "0"
    docker.do("cp", "twice:/log", str(tmp_path / "back"))
    assert (tmp_path / "back").read_text() == "copied\nran\nran\n"
    assert container_id in docker.do("system", "prune", "--force", "--volumes")
    past = (
        f"--since={started_at:.9f}",
        f"--until={time.time():.9f}",
        f"--filter=container={container_id}",
    )
    actions = docker.lines("events", *past, "--format={{.Action}}")
    assert actions == ["create", "start", "die", "rename", "start", "die", "destroy"]
    assert not docker.lines("events", *past[:2], "--filter=type=service")


def test_server_with_port_volume_network_and_health(docker: DockerCli, cluster: Cluster) -> None:
    docker.do("network", "create", "front")
    docker.do("volume", "create", "--label=team=shop", "data")
    flags = ("--network=front", "-p8000", "-vdata:/data", "--restart=always", "--name=web")
    check = ("--health-cmd=test -e /data/ok", "--health-interval=100ms", "--health-retries=1")
    container_id = docker.do("run", "--detach", *flags, *check, "swarm/demo")
    assert [row["Command"] for row in cluster.rows("ps")] == ['"/bin/demo"']
    until(lambda: docker.lines("ps", "-q", "--filter=health=unhealthy"), saying="a failed check")
    docker.do("exec", "web", "touch", "/data/ok")
    until(lambda: "(healthy)" in docker.do("ps", "--format={{.Status}}"), saying="a passed check")
    port = docker.do("port", "web", "8000").removeprefix("0.0.0.0:")
    assert cluster.answer("worker-1", int(port))["service"] == "web"
    for text in (f"publish={port}", "expose=8000", "volume=data", "network=front"):
        assert docker.lines("ps", "--format={{.Names}}", f"--filter={text}") == ["web"]
        assert not docker.lines("ps", "-q", f"--filter={text}", "--filter=is-task=true")
    assert "httpd" in docker.do("top", "web")
    assert not docker.lines("service", "ls", "--quiet")
    assert f"volume is in use - [{container_id}]" in docker.run("volume", "rm", "data").stderr
    assert "stop the container before" in docker.run("rm", "web").stderr

    docker.do("stop", "web")
    assert docker.lines("ps", "-a", "--filter=exited=0", "--format={{.Names}}") == ["web"]
    assert docker.do("logs", "web") == "demo listens on port 8000"
    docker.do("rm", "web")
    [volume] = json.loads(docker.do("volume", "inspect", "data"))
    assert (volume["Labels"], bool(volume["Mountpoint"])) == ({"team": "shop"}, True)
    docker.do("volume", "rm", "data")
    docker.do("network", "rm", "front")
    assert not docker.lines("volume", "ls", "--quiet")


def test_update_restarts_a_container_only_for_new_limits(docker: DockerCli) -> None:
    def inspect(fields: str) -> str:
        return docker.do("inspect", f"--format={fields}", "tuned")

    docker.do("create", "--name=tuned", "--cpu-quota=50000", "--memory=32m", "swarm/demo")
    docker.do("update", "--pids-limit=50", "tuned")
    docker.do("start", "tuned")
    pid = inspect("{{.State.Pid}}")
    assert docker.do("update", "--restart=unless-stopped", "--memory=32m", "tuned") == "tuned"
    assert "at least 4MiB" in docker.run("update", "--memory=1k", "tuned").stderr
    assert inspect("{{.State.Pid}} {{.HostConfig.RestartPolicy.Name}}") == f"{pid} unless-stopped"

    assert "was restarted" in docker.do("update", "--memory=64m", "tuned")
    stats = ("stats", "--no-stream", "--format={{.MemUsage}}", "tuned")
    until(lambda: docker.do(*stats).endswith("/ 64MiB"), saying="the new limit in the stats")
    docker.do("kill", "tuned")
    docker.do("wait", "tuned")
    assert docker.do("update", "--cpus=1", "--restart=always", "tuned") == "tuned"
    limits = "{{with .HostConfig}}{{.NanoCpus}} {{.PidsLimit}} {{.RestartPolicy.Name}}{{end}}"
    assert inspect("{{.State.Status}} " + limits) == "exited 1000000000 50 always"
    docker.do("rm", "tuned")


def test_anonymous_volume_is_removed_only_by_rm_v(docker: DockerCli) -> None:
    docker.do("run", "--name=old", "-v/data", "swarm/demo", "sh", "-c", "echo rows > /data/db")
    volume = docker.do("inspect", "--format={{(index .Mounts 0).Name}}", "old")
    # This is how Compose recreates a container.
    docker.do("create", "--name=new", f"-v{volume}:/data", "-v/x", "swarm/demo", "cat", "/data/db")
    docker.do("rm", "old")
    assert docker.do("start", "--attach", "new") == "rows"
    assert docker.do("wait", "new") == "0"
    docker.do("rm", "--volumes", "new")
    assert docker.lines("volume", "ls", "--quiet") == [volume]
    assert volume in docker.do("volume", "prune", "--force")
