"""Tests for `run -it` and `attach` through managers other than the task's own node."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from itertools import takewhile

from swarm import api
from swarm.client import Client
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.terminal import Terminal
from tests.support.waiting import WAIT_S, until


def test_terminal_attaches_through_any_manager(clusters: Clusters) -> None:
    cluster = clusters.up(3, 0)
    hosts = cluster.hosts()
    the_end_of_a_pipe_is_the_end_of_stdin(cluster, hosts[1])

    at = Terminal(cluster, "run", "-it", "--rm", "--name", "sh", "any", "sh", host=hosts[0])
    at.type(b"stty size; x=4''2\r")
    at.until(b"33 99")
    at.resize(40, 80)
    at.process.send_signal(signal.SIGWINCH)
    at.type(b"until stty size | grep '40 80'; do sleep 0.1; done\r")
    # An interactive shell ignores Ctrl-C at its prompt, so start a child to interrupt.
    at.type(b"sh -c 'echo slee\"\"ps; exec sleep 100'\r")
    at.until(b"40 80\r\n")
    at.until(b"sleeps")
    at.type(b"\x03")
    at.until(b"^C")
    at.type(b"echo still' 'here\r")
    at.until(b"still here\r\n")
    at.type(b"\x10\x11")
    code, said = at.end()
    assert (code, said.endswith(b"read escape sequence\r\n")) == (0, True)

    # Attach through a manager on another node, and then kill that manager.
    (row,) = cluster.rows("ps")
    number = next(n for n in (1, 2, 3) if f"manager-{n}" != row["Node"])
    at = Terminal(cluster, "attach", "sh", host=hosts[number - 1])
    at.type(b"echo =$x=\r")
    at.until(b"=42=")
    cluster.do("local", "kill", f"manager-{number}")
    code, said = at.end()
    assert (code, said.count(b"\n")) == (1, 2), said
    assert b"swarmctl: The connection to the container was lost" in said

    others = [host for n, host in enumerate(hosts, 1) if n != number]
    at = Terminal(cluster, "attach", "sh", host=",".join(others))
    at.type(b"echo =$x=\r")
    at.until(b"=42=")
    at.type(b"exit 7\r")
    assert at.end()[0] == 7
    refused = cluster.run("attach", "sh")
    assert refused.stderr.startswith(("You cannot attach to a stopped container", "Error: no such"))


def the_end_of_a_pipe_is_the_end_of_stdin(cluster: Cluster, host: str) -> None:
    command = [sys.executable, "-m", "swarm.cli", "run", "-i", "--rm", "any"]
    env = {**os.environ, "SWARM_HOST": host}
    done = subprocess.run(
        [*command, "sh", "-c", "cat; echo end >&2; exit 3"],
        input=b"hi\n", capture_output=True, env=env, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout, done.stderr) == (3, b"hi\n", b"end\n")
    assert cluster.do("ps", "-aq") == ""


def test_data_is_direct_only_on_the_socket_of_the_tasks_node(clusters: Clusters) -> None:
    cluster = clusters.up(2, 0)
    cluster.do("run", "-d", "--name", "box", "any", "sleep", "600")
    (row,) = cluster.rows("ps")
    command = api.ExecCommand(command=["head", "-c", "3000000", "/dev/zero"])
    is_over = threading.Event()

    def inputs(task_id: str) -> Iterator[api.AttachInput]:
        yield api.AttachInput(start=api.AttachStart(reference=task_id, exec=command))
        yield api.AttachInput(size=api.TerminalSize())
        is_over.wait()

    try:
        for number, host in enumerate(cluster.hosts(), 1):
            with Client.from_env({}, hosts=[host]) as client:
                service_id = client.services.get("box").service.id
                (view,) = client.tasks.list(service_ids=[service_id])
                outputs = client.tasks.attach(inputs(view.task.id))
                assert next(outputs).attached.is_direct is (row["Node"] == f"manager-{number}")
                data = takewhile(lambda output: not output.HasField("exit"), outputs)
                assert sum(len(output.stdout) for output in data) == 3_000_000
    finally:
        is_over.set()


def test_signals_reach_containers(cluster: Cluster) -> None:
    script = "trap 'echo hup' HUP; trap 'exit 3' TERM; trap '' INT; echo up; "
    script += "while :; do sleep 0.1; done"
    for name, *flags in ("once",), ("again", "--restart", "always"), ("deaf",):
        cluster.do("run", "-d", "--name", name, *flags, "any", "sh", "-c", script)
        until_it_says(cluster, name, "up\n")
    cluster.do("kill", "-s", "HUP", "once")
    until_it_says(cluster, "once", "up\nhup\n")

    assert cluster.do("stop", "-t", "9223372036854775807", "once") == "once\n"
    assert cluster.do("stop", "again") == "again\n"
    assert cluster.do("stop", "-s", "INT", "-t", "1", "deaf") == "deaf\n"
    assert cluster.do("ps", "-q") == ""
    assert (cluster.do("wait", "once"), cluster.do("wait", "deaf")) == ("3\n", "137\n")
    assert cluster.do("logs", "once") == "up\nhup\n"
    assert cluster.run("kill", "once").stderr == "container once is not running\n"
    assert cluster.run("stop", "-s", "NONE", "once").stderr == "invalid signal: NONE\n"

    def state_of(name: str) -> str:
        return cluster.rows("ps", "-a", "--filter", f"name={name}")[0]["State"]

    cluster.do("start", "again")
    cluster.do("kill", "again")
    assert (state_of("again"), cluster.do("wait", "again")) == ("exited", "137\n")

    # As in Docker, a container may ignore its stop signal, but it doesn't restart afterwards.
    flags = ("--restart", "always", "--stop-signal", "HUP", "--stop-timeout", "1")
    cluster.do("run", "-d", "--name", "busy", *flags, "any", "sh", "-c", script)
    until_it_says(cluster, "busy", "up\n")
    cluster.do("kill", "-s", "HUP", "busy")
    until_it_says(cluster, "busy", "up\nhup\n")
    assert cluster.do("exec", "busy", "echo", "here") == "here\n"
    cluster.do("kill", "-s", "TERM", "busy")
    until(
        lambda: cluster.rows("service", "ls", "--filter", "name=busy")[0]["Replicas"] == "0/0",
        saying="the container is stopped",
    )


def until_it_says(cluster: Cluster, name: str, said: str) -> None:
    until(lambda: cluster.run("logs", name).stdout == said, saying=said)
