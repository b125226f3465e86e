"""Stop, pause and block things on the machines of a site."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator
from contextlib import contextmanager

from tests.support.linux.machines import Machine
from tests.support.ssh.site import LOG
from tests.support.waiting import until

SWARMD = "bin/swarmd --config"


def find_processes(machine: Machine, pattern: str) -> list[str]:
    """Return the id and the command line of each process whose command line matches.

    A new child has its parent's command line for a moment, so such children are left out.
    """
    table = machine.run("ps", "-wwe", "-o", "pid=,ppid=,args=")
    rows = [row.split(maxsplit=2) for row in table.splitlines()]
    line_by_id = {pid: line for pid, _, line in rows}
    return [
        f"{pid} {line}"
        for pid, parent, line in rows
        if re.search(pattern, line) and line != line_by_id.get(parent)
    ]


def stop_swarmd(node: Machine, signal: str = "TERM") -> None:
    """Stop the daemon. With INT, it also stops its containers."""
    node.shell(f"kill -{signal} $(swarmctl info --format '{{{{.Pid}}}}')")
    until(lambda: not find_processes(node, SWARMD), saying=f"swarmd stops on {node.name}")


def start_swarmd(node: Machine) -> None:
    node.shell(f"""setsid swarmd --config /etc/swarm/swarmd.toml </dev/null >>{LOG} 2>&1 &
        until swarmctl info; do kill -0 $!; done""")


def start_docker(node: Machine) -> None:
    # Only this folder survives a reboot and isn't on an overlay, which Docker's layers can't use.
    node.shell("""setsid dockerd --data-root /var/lib/swarm/.docker \\
            </dev/null >>/var/log/dockerd.log 2>&1 &
        until docker info; do kill -0 $!; sleep 0.2; done""")


def drop_packets(node: Machine, packets: str) -> None:
    """Let the machine's firewall drop the incoming packets that match this rule of nft."""
    chain = f"chain input {{ type filter hook input priority 0; {packets} drop; }}"
    node.run("nft", f"table inet firewall {{ {chain}; }}")


@contextmanager
def dropping(node: Machine, packets: str) -> Generator[None]:
    drop_packets(node, packets)
    yield
    node.run("nft", "delete table inet firewall")


def replace_program(node: Machine, name: str, script: str) -> None:
    node.run("install", "/dev/stdin", f"/usr/local/bin/{name}", stdin=f"#!/bin/sh\n{script}\n")


@contextmanager
def pausing(node: Machine, program: str) -> Generator[Callable[[], bool]]:
    """Make this program wait until the block ends. Yield a test of whether it was called."""
    wait = 'touch /run/paused; while [ ! -L "$0" ]; do sleep 0.1; done'
    replace_program(node, program, f'{wait}; exec "$0" "$@"')
    yield node.path("/run/paused").exists
    # A running shell remembers the program's path, so that path must keep working.
    node.shell(f"ln -sf /usr/bin/{program} /usr/local/bin/; rm /run/paused")
