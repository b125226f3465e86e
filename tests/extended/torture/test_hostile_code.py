"""A hostile container and a hostile Dockerfile attack their nodes for a minute."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.model.calls.local_calls import CONTROL_SOCKET
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.hostile import strangers
from tests.support.linux.leftovers import check_log
from tests.support.needs import needs
from tests.support.networks.callers import QUERY_TIMEOUT_S
from tests.support.networks.lab import STATE, WITH_REGISTRY, Lab, Node, Task, start_lab
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S

pytestmark = needs("dockerd")

ATTACK_S = 60
HEARTBEAT_S = 1.0
PROGRAM = ROOT / "tests/support/torture/hostile/container.py"
LIMITED_SOCKETS = ("docker-read.sock", "docker-logs.sock", "docker-certificates.sock")
MOUNTS = " ".join(
    f"--mount type=bind,src=/run/swarm/{name},dst=/sockets/{name}" for name in LIMITED_SOCKETS
)
# Prints the files that Python needs for the hostile program, one on each line.
_LIST_FILES = """
import container, encodings.idna, sys
print(*(getattr(one, "__file__", "") for one in sys.modules.values()), sep="\\n")
print(*(line.split()[-1] for line in open("/proc/self/maps")), sep="\\n")
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    start_node = partial(Node.start_swarmd, prefix=WITH_REGISTRY)
    with start_lab(managers=1, workers=1, start_node=start_node) as lab:
        write_hostile_image(lab.outside.path("/run/hostile.tar"))
        lab.swarmctl(f"image load <{lab.outside.path('/run/hostile.tar')}")
        lab.swarmctl("network create --driver overlay shared")
        lab.create_service("victim", f"--mode global --network shared {MOUNTS}")
        yield lab


def write_hostile_image(archive: Path) -> None:
    """Write an image with a copy of this machine's Python, because a build can't mount one."""
    python, own = Path(sys.executable).resolve(), (PROGRAM, Path(strangers.__file__))
    environment = {"PYTHONPATH": ":".join(str(file.parent) for file in own)}
    listed = subprocess.check_output([python, "-BSc", _LIST_FILES], env=environment, text=True)
    modules = re.findall(r"^/\S+\.so$", listed, re.MULTILINE)
    libraries = subprocess.check_output(["ldd", python, *modules], text=True)
    files = {Path(name) for name in re.findall(r"/[^\s:]+", listed + libraries)}
    entries = [Entry(str(file)[1:], file.read_bytes()) for file in files if file.is_file()]
    entries += [Entry(file.name, file.read_bytes()) for file in own]
    entries.append(Entry("python", link=str(python)))
    write_archive(archive, "hostile", entries, {"User": "1000"})


def format_command(lab: Lab) -> list[str]:
    """Return the hostile program's command, with every TCP port that the nodes listen on."""
    targets = [
        f"{node.address}:{port}"
        for node in lab.nodes
        for port in re.findall(r":(\d+) ", node.shell("ss -Hlnt"))
    ]
    return ["/python", "-S", "/container.py", str(ATTACK_S), *targets]


def test_hostile_container_harms_nobody(lab: Lab) -> None:
    def attack() -> None:
        lab.swarmctl(
            f"service create --name hostile --mode global-job --network shared {MOUNTS} "
            f"--limit-memory 512M --restart-condition none hostile {' '.join(format_command(lab))}"
        )

    check_unharmed_during(lab, attack)


def test_hostile_dockerfile_harms_nobody(lab: Lab) -> None:
    context = lab.outside.path("/run/context")
    context.mkdir()
    words = '", "'.join(format_command(lab))
    # Without a group, the BuildKit of Docker 20.10 needs an /etc/passwd.
    (context / "Dockerfile").write_text(f'FROM hostile\nUSER 0:0\nRUN ["{words}"]\n')
    log = lab.outside.path("/run/build.log")
    build = f"build --tag built {context} >{log} 2>&1 || ! tail -c 2000 {log}"
    check_unharmed_during(lab, lambda: lab.swarmctl(build))


def check_unharmed_during(lab: Lab, attack: Callable[[], object]) -> None:
    victims = lab.wait_for_tasks("victim", len(lab.nodes))
    for node, victim in zip(lab.nodes, victims, strict=True):
        use_node(lab, node, victim)
    # The registry's process starts with its first client.
    lab.outside.run(f"curl -sk https://{lab.nodes[0].address}:2381/v2/")
    offsets = [len(node.read_log()) for node in lab.nodes]
    for process in find_programs(lab).values():
        (process / "clear_refs").write_text("5")  # This resets the peak to the current size.
    before = measure_peaks(lab)
    slowest_s, started = 0.0, time.monotonic()
    with ThreadPoolExecutor(1) as thread:
        attacking = thread.submit(attack)
        while not attacking.done():
            for node, victim in zip(lab.nodes, victims, strict=True):
                slowest_s = max(slowest_s, use_node(lab, node, victim))
            time.sleep(0.1)
        attacking.result()
    assert time.monotonic() - started > ATTACK_S, "the attack ended early"
    peaks = measure_peaks(lab)
    growth = {name: round(peaks[name] / kib, 2) for name, kib in before.items()}
    print(f"slowest answer of an agent or manager: {slowest_s:.3f} s\nmemory growth: {growth}")
    assert slowest_s < HEARTBEAT_S
    assert max(growth.values()) < 2
    assert lab.wait_for_tasks("victim", len(lab.nodes)) == victims
    for node, offset in zip(lab.nodes, offsets, strict=True):
        logged = node.read_log()[offset:]
        check_log(node.name, logged)
        assert "is now down" not in logged
        assert len(logged) < 10_000


def use_node(lab: Lab, node: Node, victim: Task) -> float:
    """Use the node as an honest task would. Return how long its agent and manager took to answer.

    The agent answers on the event loop that sends its heartbeats, and the manager on the loop that
    receives them. A heartbeat is therefore no later than these answers.
    """
    # With this timeout, a lost query isn't repeated.
    victim.ask(victim.resolve("victim", QUERY_TIMEOUT_S)[0])
    for name in LIMITED_SOCKETS:
        with strangers.connect(str(victim.process / "root/sockets" / name)) as connection:
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(12) == b"HTTP/1.1 200"
    started = time.monotonic()
    path = node.path(f"{STATE}/node/worker/{CONTROL_SOCKET}")
    with grpc.insecure_channel(f"unix:{path}") as channel:
        ControlStub(channel).ListNetworks(api.ListNetworksRequest(), timeout=WAIT_S)
    lab.client.nodes.list()
    return time.monotonic() - started


def find_programs(lab: Lab) -> dict[str, Path]:
    """Return the /proc folders of swarm's processes, by node, pid and module."""
    found: dict[str, Path] = {}
    for node in lab.nodes:
        for process in node.find_processes("swarm"):
            with suppress(OSError):
                if module := re.search(r"swarm[./]([\w./]+)", (process / "cmdline").read_text()):
                    found[f"{node.name} {process.name} {module[1]}"] = process
    return found


def measure_peaks(lab: Lab) -> dict[str, int]:
    """Return the peak memory of swarm's processes, in KiB."""
    statuses = {name: (path / "status").read_text() for name, path in find_programs(lab).items()}
    return {name: int(text.split("VmHWM:")[1].split()[0]) for name, text in statuses.items()}
