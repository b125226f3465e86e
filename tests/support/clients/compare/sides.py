"""Sets up the same machines with swarmd or with dockerd. Neither has a cluster yet."""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from swarm.worker.drivers.oci.cgroup import CGROUPS
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.clients.compare.script import WORKING_FOLDER, Part
from tests.support.clients.docker_hub import TRUST, start_dns_server, start_docker_hub
from tests.support.clients.nodes import INSTALL
from tests.support.docker import current_docker
from tests.support.linux.machines import Machine, Machines

SIDES = ("docker", "swarm")
# The next two scripts start or restart a machine's daemon. One is installed as `restart-daemon`.
# install.sh restarts a running swarmd only if /run/swarm-changed exists.
_RESTART_SWARMD = f"""
touch /run/swarm-changed
{TRUST} SWARMD_RUNTIME=oci {INSTALL} --venv {sys.prefix}
docker context inspect swarm || docker context create swarm --docker host=unix:///var/run/swarm/docker.sock
docker context use swarm
"""
# Only /var/lib/swarm isn't an overlay, so only there can dockerd mount its own overlays.
_RESTART_DOCKERD = f"""
mountpoint /var/lib/docker || mount --mkdir --bind /var/lib/swarm /var/lib/docker
[ ! -e /run/docker.pid ] || kill $(cat /run/docker.pid)
while [ -e /run/docker.pid ]; do sleep 0.1; done
{TRUST} setsid dockerd --cgroup-parent /%s >>/var/log/dockerd.log 2>&1 &
until docker info; do kill -0 $!; sleep 0.2; done
"""
_NGINX = b"#!/bin/sh\necho listening\nexec httpd -f -h /usr/share/nginx/html\n"
_USERS = b"root:x:0:0::/root:/bin/sh\nmy_user:x:1000:1000::/:/bin/sh\n"


@contextmanager
def machines_of(side: str, part: Part) -> Generator[list[Machine]]:
    """Yield the part's machines. On each of them, `docker` talks to the side's daemon."""
    current_docker.provide_programs()
    with ExitStack() as stack:
        cgroup = f"compare-{secrets.token_hex(4)}"
        stack.callback(_remove_cgroup, cgroup)
        machines = list(stack.enter_context(closing(Machines(part.machines))).all.values())
        start_docker_hub(machines)
        start_dns_server(machines)
        _push_stand_ins(machines[0], part.images)
        restart = _RESTART_DOCKERD % cgroup if side == "docker" else _RESTART_SWARMD
        for machine in machines:
            current_docker.install(machine.path("/"))
            shutil.copytree(Path(__file__).with_name("files"), machine.path(WORKING_FOLDER))
            machine.path("/usr/local/bin/restart-daemon").write_text(f"#!/bin/sh -e{restart}")
            machine.shell("chmod +x /usr/local/bin/restart-daemon; restart-daemon")
        if compose := shutil.which("docker-compose"):
            plugins = "/root/.docker/cli-plugins"
            machines[0].shell(f"mkdir -p {plugins}; ln -sf {shlex.quote(compose)} {plugins}")
        yield machines


def _push_stand_ins(hub: Machine, names: Sequence[str]) -> None:
    """Push a busybox under each name. It serves a page on port 80, and stops immediately."""
    busybox = Path("/bin/busybox")
    applets = subprocess.check_output([busybox, "--list"], text=True).split()
    folders = (
        "bin etc etc/nginx etc/nginx/conf.d usr usr/share usr/share/nginx usr/share/nginx/html"
    )
    entries = [
        *map(Entry, folders.split()),
        Entry("tmp", mode=0o1777),
        Entry("bin/busybox", busybox.read_bytes()),
        *(Entry(f"bin/{name}", link="busybox") for name in applets if name != "busybox"),
        Entry("bin/nginx", _NGINX),
        Entry("etc/passwd", _USERS, mode=0o644),
        Entry("etc/group", b"root:x:0:\n", mode=0o644),
        Entry("usr/share/nginx/html/index.html", b"Welcome to nginx!\n", mode=0o644),
    ]
    for name in names:
        config: dict[str, object] = {
            "Cmd": ["nginx"],
            "Env": ["PATH=/bin", f"STAND_IN_FOR={name}"],
            "StopSignal": "SIGKILL",
        }
        write_archive(hub.path("/root/hub/next.tar"), "stand-in:latest", entries, config)
        hub.shell(f"{TRUST} skopeo copy -q docker-archive:/root/hub/next.tar docker://{name}")


def _remove_cgroup(name: str) -> None:
    """Remove the cgroups of dockerd's containers, which belong to the real machine."""
    for parent in {path.resolve() for path in [*CGROUPS.glob(name), *CGROUPS.glob(f"*/{name}")]}:
        for folder, _, _ in os.walk(parent, topdown=False):
            Path(folder).rmdir()
