"""Start transfers in a lab, look at their phases, and find the volumes' folders."""

from __future__ import annotations

import re
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from swarm import api
from tests.support.linux.leftovers import check_log
from tests.support.needs import TRANSFERS, needs, require
from tests.support.networks.lab import AGENT, SWARMD, Lab, Node
from tests.support.waiting import WAIT_S, until

needs_copy_programs = needs(*TRANSFERS)


def refusal_of(lab: Lab, arguments: str) -> str:
    """Run swarmctl, assert that it fails with exit code 1, and return its output."""
    output = lab.swarmctl(f"{arguments} </dev/null 2>&1; echo exit $?")
    assert output.endswith("exit 1\n"), output
    print(output)
    return output


def find_volume(lab: Lab, name: str) -> api.Volume:
    """Return the only volume of this name, once no other node has one."""

    def list_named() -> list[api.Volume]:
        named = [volume for volume in lab.client.volumes.list().volumes if volume.name == name]
        return named if len(named) == 1 else []

    return until(list_named, saying=f"one node has volume {name}")[0]


def find_folder(lab: Lab, name: str) -> Path:
    volume = find_volume(lab, name)
    assert volume.mountpoint, volume  # The empty path would be the machine's whole disk.
    return next(node for node in lab.nodes if node.name == volume.hostname).path(volume.mountpoint)


def list_older(lab: Lab) -> list[str]:
    """Return the ids of the generations that aren't current."""
    lines = lab.swarmctl("volume generation ls --format '{{.ID}} {{.State}}'").splitlines()
    return [line.split()[0] for line in lines if "current" not in line]


def await_phase(lab: Lab, phase: int) -> api.Transfer:
    """Return the newest transfer as soon as it has come as far as this phase."""
    deadline = time.monotonic() + WAIT_S
    # Some phases last only milliseconds, so `until` would look too rarely.
    while (transfer := lab.client.transfers.list()[-1].transfer).phase < phase:
        assert time.monotonic() < deadline, transfer
        time.sleep(0.005)
    return transfer


def await_end(lab: Lab, transfer_id: str) -> api.Transfer:
    def list_ended() -> list[api.Transfer]:
        views = lab.client.transfers.list([transfer_id])
        return [view.transfer for view in views if view.transfer.ended_at_ns]

    return until(list_ended, 3 * WAIT_S, "the transfer ends")[0]


def kill_daemon(node: Node) -> None:
    """Kill swarmd and its agent in the same instant. The tasks keep running."""
    found = [*node.find_processes(SWARMD), *node.find_processes(AGENT)]
    node.shell(f"kill -KILL {' '.join(folder.name for folder in found)} || true")
    until(lambda: not node.find_processes(SWARMD), saying="swarmd has ended")


@contextmanager
def limit_upload(node: Node, rate: str) -> Generator[None]:
    """Limit what a machine sends during the block to a rate such as "200mbit"."""
    require("tc")
    node.run(f"tc qdisc add dev eth0 root tbf rate {rate} burst 256kb latency 50ms")
    try:
        yield
    finally:
        node.run("tc qdisc del dev eth0 root")


def check_logs(lab: Lab) -> None:
    for node in lab.nodes:
        check_log(node.name, node.read_log())


def check_no_node_went_down(lab: Lab) -> None:
    """Fail if heartbeats were ever so late that the leader has given a node up."""
    states = re.findall(r"\) is now (ready|down)", "".join(n.read_log() for n in lab.managers))
    assert set(states) == {"ready"}, "".join(f"{n.name}:\n{n.read_log()}" for n in lab.nodes)
