"""`exec` works through managers other than the task's own node."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.terminal import Terminal
from tests.support.needs import needs
from tests.support.waiting import WAIT_S, until


@needs("ps")
def test_exec_works_through_any_manager(clusters: Clusters) -> None:
    cluster = clusters.up(3, 0)
    hosts = cluster.hosts()
    cluster.do("service", "create", "--name", "web", "--replicas", "2", "any", "sleep", "1000")
    (row,) = cluster.rows("service", "ps", "web", "--filter", "name=web.1")
    others = [host for n, host in enumerate(hosts, 1) if f"manager-{n}" != row["Node"]]

    # The terminal size must be set before the command starts.
    script = "stty size; read line; echo got $line; exit 7"
    at = Terminal(cluster, "exec", "-it", "web.1", "sh", "-c", script, host=others[0])
    at.until(b"33 99")
    at.type(b"\x10\x11typed\r")  # `exec` passes the detach keys through to the command.
    at.until(b"got")
    assert at.end()[0] == 7

    # The command is killed when its client disconnects.
    marker = f"10{os.getpid()}"
    at = Terminal(cluster, "exec", "web.1", "sh", "-c", f"echo up; sleep {marker}", host=others[1])
    at.until(b"up")
    until(lambda: is_running(marker), saying="the command sleeps")
    at.process.send_signal(signal.SIGINT)
    assert at.end()[0] == 130
    until(lambda: not is_running(marker), saying="the command's end")

    env = {**os.environ, "SWARM_HOST": others[0]}
    done = subprocess.run(
        [sys.executable, "-m", "swarm.cli", "exec", "-i", "-e", "A=b", "web.2", "sh", "-c",
         "cat; echo $A >&2; exit 3"],
        input=b"hi\n", capture_output=True, env=env, timeout=WAIT_S, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout, done.stderr) == (3, b"hi\n", b"b\n")

    assert "has several containers" in cluster.run("exec", "web", "true").stderr
    assert cluster.run("exec", "web.3", "true").stderr == "Error: no such container: web.3\n"
    cluster.do("service", "scale", "web=1")
    assert cluster.do("exec", "web", "echo", "one") == "one\n"


def is_running(argument: str) -> bool:
    found = subprocess.run(["pgrep", "-fx", f"sleep {argument}"], capture_output=True, check=False)
    return found.returncode == 0
