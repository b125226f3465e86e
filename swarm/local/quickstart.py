"""The quickstart demo, which starts a cluster, runs a service, and kills and restarts the leader.

deploy/quickstart runs it as `python -m swarm.local.quickstart --dir DIR`.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from swarm.client import SwarmError
from swarm.local import cluster as clusters
from swarm.local import members, processes, record
from swarm.local.demo import SERVICE, Demo
from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster
from swarm.model.images.reference import DEMO_NAME
from swarm.model.nodes.runtimes import DEMO_RUNTIME, RUNTIME_HELP
from swarm.model.quoting import quote_word
from swarm.node.state import StateFolder
from swarm.worker.runtime.builtin_images.demo import has_static_busybox
from swarm.worker.volumes.store import DATA, POOLED

_MANAGERS, _WORKERS = 3, 2
_WITHOUT_CONTAINERS = f"""\
This cluster has no containers. It runs only {DEMO_NAME}, and has no volumes, networks or builds.
`sudo ./deploy/quickstart` installs what is missing and gives you all of them."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="quickstart")
    parser.add_argument("--dir", required=True, type=Path, help="the cluster's folder")
    parser.add_argument("--runtime", default="auto", help=RUNTIME_HELP)
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(os.path.abspath(given.dir))  # noqa: PTH100 - also without `..`
    try:
        _run_quickstart(folder, given.runtime)
    except KeyboardInterrupt:
        _say("Interrupted. The unfinished cluster was removed.")
        return 130
    except PermissionError as error:
        sys.stderr.write(
            f"quickstart: Permission denied for {error.filename}. If you ran the quickstart with "
            "sudo before, use sudo again.\n"
        )
        return 1
    except (LocalError, SwarmError, OSError) as error:
        sys.stderr.write(f"quickstart: {error}\n")
        return 1
    return 0


def _run_quickstart(folder: Path, runtime: str) -> None:
    if record.exists(folder):
        _check_no_volumes(record.load(folder))
        _say(f"Removing the earlier cluster in {folder}, with its services")
    clusters.clear(folder)
    try:
        cluster = clusters.up(folder, _MANAGERS, _WORKERS, _choose_runtime(runtime), _say)
        with members.connect(cluster) as client:
            url = Demo(cluster, client, _say).run()
        dashboard_link = processes.start_dashboard(cluster)
    except BaseException:
        clusters.clear(folder)
        raise
    _print_next_steps(cluster, url, dashboard_link)


def _check_no_volumes(cluster: LocalCluster) -> None:
    """Raise LocalError if a node has a volume. This reads the disks, because nodes may be off."""
    stores = (StateFolder(node.state_dir).generations for node in cluster.nodes)
    patterns = (f"*/*/{DATA}", f"*/{POOLED}")
    if any(path for store in stores for pattern in patterns for path in store.glob(pattern)):
        raise LocalError(
            f"The earlier cluster in {cluster.folder} has volumes. To delete it with their data, "
            f"run `swarmctl local down --dir {_display_path(cluster.folder)}`. Then start again."
        )


def _choose_runtime(wanted: str) -> str:
    """Return `wanted`, or the demo runtime if containers couldn't run the demo image."""
    return DEMO_RUNTIME if wanted == "auto" and not has_static_busybox() else wanted


def _print_next_steps(cluster: LocalCluster, url: str, dashboard_link: str) -> None:
    swarmctl = _display_path(Path(sys.executable).parent / "swarmctl")
    option = f"--dir {_display_path(cluster.folder)}"
    as_root = " in a root shell (`sudo -s`)" if "SUDO_USER" in os.environ else ""
    _say(f"""
The cluster is left running, with {SERVICE} at {url}

Commands to try{as_root}:
    eval "$({swarmctl} local env {option})"
    {swarmctl} service scale {SERVICE}=5
    {swarmctl} service ps {SERVICE}

To remove it:
    {swarmctl} local down {option}

The link below works once. For a new one, run the `eval` above and then `{swarmctl} ui`.
Watch the cluster in your browser:
    {dashboard_link}""")
    if cluster.runtime == DEMO_RUNTIME:
        _say(f"\n{_WITHOUT_CONTAINERS}")


def _display_path(path: Path) -> str:
    """Return a shell-quoted path, made relative if it is under the current folder."""
    here = Path.cwd()
    return quote_word(str(path.relative_to(here) if path.is_relative_to(here) else path))


def _say(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
