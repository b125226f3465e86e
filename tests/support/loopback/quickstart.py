"""Run the quickstart and the steps that follow it, as a newcomer would."""

from __future__ import annotations

import re
import subprocess
import sys
import urllib.request
from collections.abc import Sequence
from pathlib import Path

from tests.support.linux.leftovers import processes_of
from tests.support.loopback.cluster import Cluster
from tests.support.pages import DOCS, blocks_of
from tests.support.paths import ROOT
from tests.support.plugin import count_daemons
from tests.support.waiting import until

_TIMEOUT_S = 240.0  # This limit only catches hangs.


def run_quickstart(cluster: Cluster, runtime: str, prefix: Sequence[str] = ()) -> str:
    """Run the quickstart, check the cluster that it leaves, and return its output."""
    count_daemons(6)
    words = ["-m", "swarm.local.quickstart", "--dir", str(cluster.folder), "--runtime", runtime]
    output = _run(cluster, *prefix, sys.executable, *words)
    assert output.count("3 of 3 tasks are running") == 2
    first, second = re.findall(r"^(manager-\d) is the (?:new )?leader", output, re.MULTILINE)
    assert first != second
    # A busy machine can cause another election, so the log is asked and not the cluster.
    log = cluster.read_record().node(second).log.read_text()
    assert re.search(r"term \d+: this manager leads", log), log
    assert [row["State"] for row in cluster.nodes().values()] == ["running"] * 5
    running = cluster.running("web")
    assert len(running) == 3
    assert first not in running.values()
    (url,) = re.findall(r"with web at (\S+)", output)
    with urllib.request.urlopen(url, timeout=10) as response:
        assert response.read().startswith(b"service: web")
    (link,) = re.findall(r"http://\S+/login\S+", output)
    with urllib.request.urlopen(link, timeout=60) as response:
        assert "HttpOnly" in response.headers["Set-Cookie"]
    return output


def follow_readme(cluster: Cluster) -> None:
    """Run the README's failover, and start the killed leader again."""
    assert "swarmctl swarm join --token" in _run(cluster, "sh", "-ec", _read_failover(cluster))
    (killed,) = (name for name, row in cluster.nodes().items() if row["State"] != "running")
    until(lambda: sum(node != killed for node in cluster.running("hello").values()) == 3)
    _run_after_env(cluster, f"swarmctl local start {killed}")


def deploy_visits(cluster: Cluster) -> None:
    """Run the tutorial's Compose step, and check that one service has called the other."""
    blocks = blocks_of(DOCS / "start" / "one-machine.md")
    (step,) = (block.text for block in blocks if "stack deploy" in block.text)
    assert _run_after_env(cluster, step).endswith("Visits: 1\n")


def _read_failover(cluster: Cluster) -> str:
    (step,) = (block.text for block in blocks_of(ROOT / "README.md") if "local kill" in block.text)
    step = step.replace("$PWD/.venv/bin", str(Path(sys.executable).parent))
    return step.replace(".state/quickstart", str(cluster.folder))


def _run_after_env(cluster: Cluster, script: str) -> str:
    """Run a script in a shell that the README's first lines have pointed at the cluster."""
    set_up = _read_failover(cluster).partition("swarmctl service")[0]
    return _run(cluster, "sh", "-ec", set_up + script)


def follow_hints(cluster: Cluster, output: str) -> None:
    """Run the commands that the quickstart suggests in one shell. The last removes the cluster."""
    lines = output.partition("Commands to try")[2].splitlines()
    hints = [line for line in lines if line.startswith("    ") and "swarmctl" in line]
    _run(cluster, "sh", "-ec", "\n".join(hints))
    assert not cluster.folder.exists()
    assert processes_of(cluster.folder) == []


def _run(cluster: Cluster, *command: str) -> str:
    done = subprocess.run(
        command,
        cwd=ROOT,
        env=cluster.environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
