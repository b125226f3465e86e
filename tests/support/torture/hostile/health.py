"""Checks that a cluster under attack accepts writes, limits its resources and can be emptied."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc

from swarm import api
from swarm.model.limits import LOG_BYTES_PER_SNAPSHOT
from tests.support.loopback.daemons import Daemon

WRITE_WITHIN_S = 5.0
_PAUSE_S = 0.5
MEMORY_BYTES_MAX = 1 << 30
# The log keeps two snapshot intervals while a third is written, plus a preallocated segment.
LOG_BYTES_MAX = 5 * LOG_BYTES_PER_SNAPSHOT
# The size limit for a daemon's log output.
SAID_BYTES_MAX = 20 << 20
_REMOVED_WITHIN_S = 60.0


@dataclass
class Health:
    managers: Sequence[Daemon]
    known: dict[str, list[Any]]
    violations: list[str] = field(default_factory=list[str])
    longest_write_s: float = 0.0
    writes: int = 0
    memory_bytes: int = 0
    log_bytes: int = 0

    async def watch(self) -> None:
        """Check the cluster's health repeatedly until cancelled."""
        while True:
            await asyncio.to_thread(self.check)
            await asyncio.sleep(_PAUSE_S)

    def check(self) -> None:
        self._write()
        self._measure()
        self._learn()

    def _write(self) -> None:
        """Create a config through any manager that responds."""
        request = api.CreateConfigRequest(request_id=secrets.token_hex(8))
        request.spec.annotations.name = f"probe-{secrets.token_hex(4)}"
        request.spec.data = b"x"
        began = time.monotonic()
        problem = self._ask_any(lambda one: one.control.CreateConfig(request, timeout=2))
        took_s = time.monotonic() - began
        self.writes += 1
        self.longest_write_s = max(self.longest_write_s, took_s)
        if problem or took_s > WRITE_WITHIN_S:
            self._wrong(f"a write took {took_s:.1f} s {problem}".rstrip())
        removal = api.RemoveConfigRequest(
            request_id=secrets.token_hex(8), reference=request.spec.annotations.name
        )
        self._ask_any(lambda one: one.control.RemoveConfig(removal, timeout=2))

    def _ask_any(self, call: Callable[[Daemon], Any]) -> str:
        """Try the call on each manager. Return the error, or an empty string on success."""
        deadline = time.monotonic() + 4 * WRITE_WITHIN_S
        while True:
            for one in self.managers:
                try:
                    call(one)
                except grpc.RpcError as error:
                    problem = f"{error.code().name}: {error.details()}"  # pyright: ignore
                else:
                    return ""
            if time.monotonic() > deadline:
                return problem

    def _measure(self) -> None:
        for one in self.managers:
            assert one.process is not None
            if one.process.poll() is not None:
                self._wrong(f"{one.name} has ended: {one.log()[-500:]}")
                continue
            status = Path(f"/proc/{one.process.pid}/status").read_text()
            memory = int(status.partition("VmRSS:")[2].split()[0]) << 10
            size = _bytes_on_disk(one.state_dir / "raft" / "wal")
            self.memory_bytes = max(self.memory_bytes, memory)
            self.log_bytes = max(self.log_bytes, size)
            for what, bytes_now, most in (
                ("memory", memory, MEMORY_BYTES_MAX),
                ("log", size, LOG_BYTES_MAX),
                ("output", one.log_path.stat().st_size, SAID_BYTES_MAX),
            ):
                if bytes_now > most:
                    self._wrong(f"{one.name}: {bytes_now >> 20} MiB of {what}")

    def _wrong(self, what: str) -> None:
        if len(self.violations) < 20:
            self.violations.append(what)

    def _learn(self) -> None:
        """Collect real IDs for the attackers, because unknown IDs are rejected too early."""
        try:
            stub = self.managers[0].control
            services = stub.ListServices(api.ListServicesRequest(), timeout=5).services
        except grpc.RpcError:
            return
        ids = [view.service.id for view in services][-200:]
        self.known["service_id"] = ids or [""]
        self.known["reference"] = [*ids, *self.known["node_id"], "s1", "probe"]

    def remove_everything(self) -> dict[str, int]:
        """Remove every object that a user can remove, and return the count of each kind."""
        counts = {
            "services": self._remove(
                lambda stub: [
                    view.service.id
                    for view in stub.ListServices(api.ListServicesRequest()).services
                ],
                lambda stub, key: stub.RemoveService(
                    api.RemoveServiceRequest(reference=key), timeout=10
                ),
            ),
            "secrets": self._remove(
                lambda stub: [s.id for s in stub.ListSecrets(api.ListSecretsRequest()).secrets],
                lambda stub, key: stub.RemoveSecret(
                    api.RemoveSecretRequest(reference=key), timeout=10
                ),
            ),
            "configs": self._remove(
                lambda stub: [c.id for c in stub.ListConfigs(api.ListConfigsRequest()).configs],
                lambda stub, key: stub.RemoveConfig(
                    api.RemoveConfigRequest(reference=key), timeout=10
                ),
            ),
            "nodes": self._remove(
                lambda stub: [
                    view.node.id
                    for view in stub.ListNodes(api.ListNodesRequest()).nodes
                    if not view.HasField("manager")
                ],
                lambda stub, key: stub.RemoveNode(
                    api.RemoveNodeRequest(reference=key, force=True), timeout=10
                ),
            ),
        }
        deadline = time.monotonic() + _REMOVED_WITHIN_S
        while (left := self._tasks()) != "0 tasks":
            if time.monotonic() > deadline:
                self._wrong(f"when all services are removed: {left}")
                break
            time.sleep(0.2)
        return counts

    def _tasks(self) -> str:
        """Return the number of tasks as text, or the error if they can't be listed."""
        try:
            answer = self.managers[0].control.ListTasks(api.ListTasksRequest(), timeout=10)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"  # pyright: ignore
        return f"{len(answer.tasks)} tasks"

    def _remove(
        self, find: Callable[[Any], Iterable[str]], remove: Callable[[Any, str], Any]
    ) -> int:
        """Remove objects in repeated rounds, because one may block the removal of another."""
        stub = self.managers[0].control
        deadline = time.monotonic() + _REMOVED_WITHIN_S
        found: set[str] = set()
        problem = "nobody has answered"
        while time.monotonic() < deadline:
            try:
                left = set(find(stub))
                found |= left
                if not left:
                    return len(found)
                for key in sorted(left):
                    remove(stub, key)
            except grpc.RpcError as error:
                problem = f"{error.code().name}: {error.details()}"  # pyright: ignore
        self._wrong(f"not everything can be removed: {problem}")
        return len(found)


def _bytes_on_disk(folder: Path) -> int:
    """Return the disk usage of a directory, tolerating files that are deleted meanwhile."""
    size = 0
    for path in folder.glob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_blocks * 512
    return size
