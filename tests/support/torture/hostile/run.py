"""Runs hostile callers against three real managers and reports the result."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import Any

from swarm import api
from swarm.model.networks.networks import JOIN_PORT
from swarm.node.errors import JoinError
from swarm.node.joining import join_cluster
from swarm.security.certificates import KeyPair, create_request
from swarm.security.node_keys import NodeBundle
from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.torture.hostile.callers import Joiner, Sent, User, Worker
from tests.support.torture.hostile.health import Health

_MANAGERS = 3
_USERS_PER_MANAGER = 3


@dataclass(frozen=True, slots=True)
class Settings:
    messages: int
    seed: int


async def attack(settings: Settings) -> tuple[dict[str, Any], list[str]]:
    """Run the attack and return its statistics and the problems found."""
    daemons = Daemons()
    daemons.check_logs = False
    try:
        managers = await asyncio.to_thread(daemons.cluster, _MANAGERS)
        await asyncio.to_thread(_drain, managers)
        return await _attack(settings, managers)
    finally:
        await asyncio.to_thread(daemons.close)


def _drain(managers: list[Daemon]) -> None:
    """Drain the managers so that all tasks go to the hostile worker, which never runs them."""
    for view in managers[0].nodes().values():
        request = api.UpdateNodeRequest(node_id=view.node.id)
        request.spec.CopyFrom(view.node.spec)
        request.spec.availability = api.NODE_AVAILABILITY_DRAIN
        managers[0].control.UpdateNode(request, timeout=20)


async def _attack(settings: Settings, managers: list[Daemon]) -> tuple[dict[str, Any], list[str]]:
    tokens = await asyncio.to_thread(managers[0].tokens)
    node_ids = [view.node.id for view in managers[0].nodes().values()]
    known: dict[str, list[Any]] = {
        "node_id": [""],
        "manager_id": node_ids,
        "task_id": [""],
        "service_id": [""],
        "reference": ["s1"],
        "version": [0],
        # Use the cluster's real incarnation number, as a legitimate agent would.
        "incarnation": [1],
        "store_version": [0],
        "token": [tokens.worker],
        "cannot_manage": [""],
        "check_index": [],
        "registry_auth": [],
    }
    sent = Sent(settings.messages, known)

    async def join() -> NodeBundle:
        keys = create_request()
        while True:
            token = (await asyncio.to_thread(managers[0].tokens)).worker
            request = api.JoinClusterRequest(token=token, csr_pem=keys.csr_pem, address="127.0.0.1")
            try:
                bundle, joined = await join_cluster(tokens.join_addresses, request, keys)
                break
            except JoinError as error:
                if "token is not valid" not in str(error):
                    raise
                # The hostile user has rotated the join token in the meantime.
        known["node_id"] = [*known["node_id"], joined.node_id][-9:]
        known["token"] = [token]
        return bundle

    root_pem = (await join()).root_pem
    addresses = [f"{one.address}:{JOIN_PORT + 1}" for one in managers]
    pair = await asyncio.to_thread(_administrator, managers[0])
    callers: list[User | Worker | Joiner] = []
    for number, address in enumerate(addresses):
        callers.append(Worker(sent, address, join, f"{settings.seed}-worker-{number}"))
        for user in range(_USERS_PER_MANAGER):
            name = f"{settings.seed}-user-{number}-{user}"
            callers.append(User(sent, [address], root_pem, pair, name))
    callers.append(Joiner(sent, tokens.join_addresses[0], root_pem, f"{settings.seed}-joiner"))
    health = Health(managers, known)
    watching = asyncio.create_task(health.watch())
    began = time.monotonic()
    try:
        running = asyncio.gather(*(caller.run() for caller in callers))
        await asyncio.wait({running, watching}, return_when=asyncio.FIRST_COMPLETED)
        if watching.done():
            running.cancel()
            await watching
        await running
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        for caller in callers:
            await caller.close()
    seconds = time.monotonic() - began
    await asyncio.to_thread(health.check)
    removed = await asyncio.to_thread(health.remove_everything)
    wrong = [*health.violations, *(f"{kind}: {said}" for kind, said in sent.bugs.items())]
    wrong += [
        f"{one.name}'s log has a traceback: {log[max(0, at - 500) : at + 3000]}"
        for one in managers
        if (at := (log := one.log()).find("Traceback")) >= 0
    ]
    figures = {
        "seed": settings.seed,
        "messages": sent.count,
        "seconds": round(seconds),
        "writes": health.writes,
        "longest_write_s": round(health.longest_write_s, 2),
        "memory_mib": health.memory_bytes >> 20,
        "log_mib": health.log_bytes >> 20,
        "removed": removed,
        "answers": dict(sent.answers.most_common()),
        "kinds": dict(sorted(sent.by_kind.items())),
        "accepted": dict(sorted(sent.accepted.items())),
        "violations": len(wrong),
    }
    return figures, wrong


def _administrator(manager: Daemon) -> KeyPair:
    keys = create_request()
    spec = api.UserSpec(annotations=api.Annotations(name="hostile"), role=api.USER_ROLE_ADMIN)
    request = api.CreateUserRequest(spec=spec, token=api.TokenRequest(csr_pem=keys.csr_pem))
    answer = manager.control.CreateUser(request, timeout=20).credentials
    return KeyPair(answer.certificate_pem, keys.key_pem)
