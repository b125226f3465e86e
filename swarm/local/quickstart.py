"""The quickstart demo, which starts a cluster, runs a service and kills the leader.

deploy/quickstart runs it as `python -m swarm.local.quickstart --dir DIR`.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import FrameType
from typing import NoReturn

from swarm.client import SwarmError
from swarm.local import cluster as clusters
from swarm.local import members, processes
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster
from swarm.local.stage import Stage, port_flag
from swarm.model.reference import DEMO_NAME
from swarm.model.runtimes import RUNTIME_HELP
from swarm.worker.runtime.builtin_images.demo import has_static_busybox
from swarm.worker.runtime.select import driver_class

SERVICE = "web"
BUSYBOX = "busybox-static"
_APT = ("apt-get", "-y", "-qq", "-o", "Dpkg::Use-Pty=0")
_REPLICAS = 3
_MANAGERS, _WORKERS = 3, 2


def main() -> int:
    parser = argparse.ArgumentParser(prog="quickstart")
    parser.add_argument("--dir", required=True, type=Path, help="the cluster's folder")
    parser.add_argument("--runtime", default="auto", help=RUNTIME_HELP)
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, _interrupt)
    folder = Path(os.path.abspath(given.dir))  # noqa: PTH100 - also without `..`
    try:
        _run_quickstart(folder, given.runtime)
    except KeyboardInterrupt:
        _say("Interrupted. The unfinished cluster was removed.")
        return 130
    except (LocalError, SwarmError, OSError) as error:
        message = error.message if isinstance(error, SwarmError) else str(error)
        sys.stderr.write(f"quickstart: {message}\n")
        return 1
    return 0


def _run_quickstart(folder: Path, runtime: str) -> None:
    clusters.clear(folder)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    chosen = _best_runtime(folder) if runtime == "auto" else runtime
    try:
        cluster = clusters.up(folder, _MANAGERS, _WORKERS, chosen, _say)
        with members.connect(cluster) as client:
            url = _run_demo(Stage(cluster, client, _say))
        dashboard_link = processes.start_dashboard(cluster)
    except BaseException:
        clusters.clear(folder)
        raise
    _print_next_steps(cluster, url, dashboard_link)


def _best_runtime(folder: Path) -> str:
    """Choose the runtime for the demo, first installing missing packages if possible."""
    missing = _missing_for_containers()
    if missing and clusters.runtime_works(folder, "docker"):
        missing = [name for name in missing if name == BUSYBOX]
    if missing:
        _install_packages(missing)
    if not has_static_busybox():
        _say(
            "Containers can't run the demo image without a static busybox. Install "
            f"{BUSYBOX} to use them."
        )
        return "process"
    return "auto"


def _missing_for_containers() -> list[str]:
    """Return the missing packages that the OCI runtime needs to run the demo image."""
    missing: list[str] = []
    if not (shutil.which("runc") or shutil.which("crun")):
        missing.append("runc")
    if shutil.which("ip") is None:
        missing.append("iproute2")
    if not has_static_busybox():
        missing.append(BUSYBOX)
    return missing


def _install_packages(packages: list[str]) -> None:
    """Install packages if running as root on a system with apt-get."""
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        return
    _say(f"Installing with apt-get: {', '.join(packages)}")
    wanted = ("install", "--no-install-recommends", *packages)
    if not (_run_apt(*wanted) or (_run_apt("update") and _run_apt(*wanted))):
        _say("The installation failed. Continuing without these packages.")


def _run_apt(*words: str) -> bool:
    done = subprocess.run(
        [*_APT, *words],
        env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    return done.returncode == 0


def _run_demo(stage: Stage) -> str:
    """Run the demo and return the URL at which its service can be reached."""
    if not driver_class(stage.cluster.runtime).capabilities.runs_containers:
        _say("No container runtime works here, so tasks are plain processes without isolation.")
    stage.swarmctl("node", "ls")
    flag = port_flag(stage.cluster)
    stage.swarmctl(
        *("service", "create", "--quiet", "--name", SERVICE),
        *("--replicas", str(_REPLICAS), "-p", flag, DEMO_NAME),
    )
    port = stage.published_port(SERVICE)
    _show_running(stage, f"http://{stage.cluster.nodes[-1].host}:{port}/", [])
    return _kill_leader(stage, port)


def _kill_leader(stage: Stage, port: int) -> str:
    leader = stage.wait_for_leader()
    _say("")
    _say(f"{leader.name} is the leader. Now it is killed, with its agent and its tasks.")
    clusters.kill(stage.cluster, [leader.name], daemon_only=False)
    moment = time.monotonic()
    successor = stage.wait_for_leader(besides=leader.name)
    _say(f"{successor.name} is the new leader after {(time.monotonic() - moment) * 1000:.0f} ms.")
    url = f"http://{successor.host}:{port}/"
    _show_running(stage, url, [leader.name])
    return url


def _show_running(stage: Stage, url: str, without: list[str]) -> None:
    stage.wait_running(SERVICE, _REPLICAS, without=without)
    stage.swarmctl("service", "ps", "--filter", "desired-state=running", SERVICE)
    said = stage.fetch_page(url)
    _say("")
    _say(f"{SERVICE}: {_REPLICAS} of {_REPLICAS} tasks are running")
    _say(f"{url} answers: {SERVICE}.{said.get('slot')} on {said.get('node')}")


def _print_next_steps(cluster: LocalCluster, url: str, dashboard_link: str) -> None:
    swarmctl = _display_path(Path(sys.executable).parent / "swarmctl")
    option = f"--dir {_display_path(cluster.folder)}"
    lost = next(state.node.name for state in clusters.node_states(cluster) if not state.pid)
    _say(f"""
The cluster is left running, with {SERVICE} at {url}

Three commands to try:
    curl {url}
    {swarmctl} local start {option} {lost}
    eval "$({swarmctl} local env {option})"; {swarmctl} service scale {SERVICE}=5

To remove it:
    {swarmctl} local down {option}

The link below works once. For a new one, run the `eval` above and then `{swarmctl} ui`.
Watch the cluster in your browser:
    {dashboard_link}""")


def _display_path(path: Path) -> str:
    """Return a shell-quoted path, made relative if it is under the current folder."""
    here = Path.cwd()
    return shlex.quote(str(path.relative_to(here) if path.is_relative_to(here) else path))


def _say(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def _interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.exit(main())
