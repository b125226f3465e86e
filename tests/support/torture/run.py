"""Runs clients and faults against a cluster, then heals it and checks the recorded history."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.cluster import Cluster
from benchmarks.network import Network
from swarm import api
from swarm.client import SwarmError
from tests.support.torture import replicas
from tests.support.torture.clients import LAST_READER, Clients, History, Session
from tests.support.torture.disks import Disk
from tests.support.torture.managers import Managers
from tests.support.torture.nemesis import Nemesis
from tests.support.torture.plan import CALM_S, Kind, draw
from tests.support.torture.verdict import Verdict, judge

# Snapshots are frequent enough that a manager sometimes needs one to catch up.
_SNAPSHOT_INTERVAL = 1000
# Make gRPC log the reason if it aborts a daemon.
_SAY_WHY = {"GRPC_VERBOSITY": "ERROR"}
# Every manager must respond within this time after the faults are healed.
_SERVES_WITHIN_S = 60.0
_ASK_AGAIN_S = 0.2


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for one run. The plan, the history and the daemons' logs go to `folder`."""

    managers: int
    seconds: float
    seed: int
    kinds: Sequence[Kind]
    folder: Path


async def torture(settings: Settings) -> Verdict:
    plan = draw(settings.seed, settings.managers, settings.seconds, settings.kinds)
    (settings.folder / "plan.txt").write_text("".join(f"{fault}\n" for fault in plan))
    with History(settings.folder / "history.jsonl") as history:
        async with _cluster(settings) as managers:
            nemesis = Nemesis(managers, settings.folder / "faults.log")
            violations: list[str] = []
            keeping = asyncio.create_task(managers.keep())
            try:
                with Clients(managers.sockets, history, settings.seed) as clients:
                    began = time.monotonic()
                    await nemesis.run(plan)
                    ended = time.monotonic()
                    await asyncio.sleep(CALM_S)
                    clients.check()
                violations += await _read_everywhere(managers, history)
            finally:
                keeping.cancel()
            managers.power_cut()
            violations += _compare(managers)
            violations += managers.wrongs()
            verdict = judge(history.operations, violations)
            verdict.figures |= {
                "seed": settings.seed,
                "managers": settings.managers,
                "seconds": round(ended - began),
                "faults": {str(kind): count for kind, count in sorted(nemesis.done.items())},
                "elections": managers.elections(),
                "restarts": managers.restarts,
                "refused_to_start": len(managers.endings),
            }
            return verdict


@asynccontextmanager
async def _cluster(settings: Settings) -> AsyncGenerator[Managers]:
    network = Network()
    try:
        cluster = Cluster(
            managers=settings.managers,
            network=network,
            init=api.InitRequest(snapshot_interval=_SNAPSHOT_INTERVAL),
            environment=_SAY_WHY,
        )
        try:
            disks = {node.number: Disk(node.folder / "state") for node in cluster.nodes}
            async with cluster:
                try:
                    yield Managers(cluster, network, disks)
                finally:
                    _keep_logs(cluster, settings.folder)
        finally:
            await cluster.close()
    finally:
        network.close()


async def _read_everywhere(managers: Managers, history: History) -> list[str]:
    """Record a final read from every manager, and return errors for those that don't respond."""
    keys = sorted({operation.key for operation in history.operations})
    deadline = time.monotonic() + _SERVES_WITHIN_S
    silent: list[str] = []
    for number, socket in enumerate(managers.sockets, 1):
        with Session(f"{LAST_READER}-{number}", [socket], history) as session:
            while problem := await asyncio.to_thread(_read_all, session, keys):
                if time.monotonic() > deadline:
                    silent.append(
                        f"m{number} serves nobody {_SERVES_WITHIN_S:g} s after: {problem}"
                    )
                    break
                await asyncio.sleep(_ASK_AGAIN_S)
    return silent


def _read_all(session: Session, keys: Sequence[str]) -> str:
    """Read all keys. Return the error message, or an empty string on success."""
    try:
        session.read_all(keys)
    except SwarmError as error:
        return str(error)
    return ""


def _compare(managers: Managers) -> list[str]:
    found = replicas.compare([node.folder / "state" for node in managers.cluster.nodes])
    return [f"the managers' tables differ: {found.difference}"] if found.difference else []


def _keep_logs(cluster: Cluster, folder: Path) -> None:
    for node in cluster.nodes:
        if node.log.exists():
            shutil.copyfile(node.log, folder / f"{node.name}.log")
