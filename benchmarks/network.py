"""A virtual network with one network namespace per machine, joined by a bridge.

It needs root. The kernel removes the namespaces when the benchmark exits, even after a crash.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Collection
from pathlib import Path

from benchmarks import processes

_SWITCH = "br0"


class Namespace:
    """A network namespace that exists until `close` is called."""

    def __init__(self) -> None:
        self._holder = processes.start(["unshare", "-n", "sleep", "infinity"], Path(os.devnull))
        own = Path("/proc/self/ns/net").readlink()
        deadline = time.monotonic() + 5
        while Path(f"/proc/{self.pid}/ns/net").readlink() == own:
            if time.monotonic() > deadline:
                raise RuntimeError("no network namespace can be made here")
            time.sleep(0.01)
        self.ip("link", "set", "lo", "up")

    @property
    def pid(self) -> int:
        return self._holder.pid

    def inside(self) -> list[str]:
        """Return the prefix that runs a command inside this namespace."""
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net"]

    def ip(self, *arguments: str) -> None:
        subprocess.run([*self.inside(), "ip", *arguments], check=True)

    def close(self) -> None:
        self._holder.kill()
        self._holder.wait()


class Network:
    """A network of numbered machines with the addresses 10.231.0.NUMBER."""

    def __init__(self) -> None:
        self._switch = Namespace()
        self._switch.ip("link", "add", _SWITCH, "type", "bridge")
        self._switch.ip("link", "set", _SWITCH, "up")
        self._machines: dict[int, Namespace] = {}

    def machine(self, number: int) -> Namespace:
        """Return the namespace of a machine, creating it on first use."""
        if number not in self._machines:
            machine = self._machines[number] = Namespace()
            peer = ("type", "veth", "peer", "name", "e0", "netns", str(machine.pid))
            self._switch.ip("link", "add", f"v{number}", *peer)
            self._switch.ip("link", "set", f"v{number}", "master", _SWITCH, "up")
            machine.ip("addr", "add", f"{self.address(number)}/24", "dev", "e0")
            machine.ip("link", "set", "e0", "up")
        return self._machines[number]

    @staticmethod
    def address(number: int) -> str:
        return f"10.231.0.{number}"

    def cut(self, number: int) -> None:
        """Drop all packets to and from a machine while its link stays up."""
        self._switch.ip("link", "set", f"v{number}", "nomaster")

    def heal(self, number: int) -> None:
        self._switch.ip("link", "set", f"v{number}", "master", _SWITCH)

    def drop(self, lost: Collection[tuple[int, int]]) -> None:
        """Drop packets between these (sender, receiver) pairs, replacing any earlier rules."""
        for receiver, machine in self._machines.items():
            senders = [self.address(sender) for sender, other in lost if other == receiver]
            rules = ["add table ip lost", "delete table ip lost"]
            if senders:
                rules += [
                    "add table ip lost",
                    "add chain ip lost in { type filter hook input priority 0; }",
                    f"add rule ip lost in ip saddr {{ {', '.join(senders)} }} drop",
                ]
            nft = [*machine.inside(), "nft", "-f", "-"]
            subprocess.run(nft, input="\n".join(rules), text=True, check=True)

    def close(self) -> None:
        for machine in self._machines.values():
            machine.close()
        self._switch.close()
