"""Simulated attackers who hold valid certificates and send messages with extreme values."""

from __future__ import annotations

import random

from simulator.faults.extremes import distort
from simulator.invariants import CheckedCluster
from simulator.workloads.client import Client
from simulator.world import control
from swarm import api
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_USER

# These forged labels make a node's description either just under or far over its size limit.
_LABEL_LENGTH = 4_000
_LABELS = (50, 150)
_CLIENT_NUMBER = 99


class Hostile:
    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._rng: random.Random = cluster.streams.of("hostile values")
        self._client = Client(cluster, _CLIENT_NUMBER)
        self._made = 0

    def act_as_worker(self) -> control.Steps:
        """Send forged messages from a compromised worker, then restart its agent."""
        machine = self._cluster.pick_machine(self._rng)
        for number in range(self._rng.randint(5, 60)):
            machine.agent.forge_message(self._draw_message(machine.agent.task_ids, number))
            yield self._rng.uniform(0.001, 0.1)
        machine.agent.crash()
        machine.start_agent()
        return True

    def _draw_message(self, task_ids: list[str], number: int) -> api.AgentMessage:
        message = api.AgentMessage()
        leader = self._cluster.leader()
        task_id = self._rng.choice(task_ids) if task_ids else ""
        task = leader.store.task(task_id) if leader is not None else None
        if task is not None and self._rng.random() < 0.5:
            # Keep the task's real state, because a forged one would trip unrelated invariants.
            update = message.statuses.updates.add(task_id=task.id, status=task.status)
            update.status.err = "x" * self._rng.choice((5, 5_000, 500_000))
            return message
        message.description.hostname = f"h{number}"
        distort(message.description, self._rng, large=0)
        message.description.ClearField("resumed_at_ns")  # A worker could lock itself out.
        labels = message.description.engine.labels
        labels.update({f"{n}": "x" * _LABEL_LENGTH for n in range(self._rng.choice(_LABELS))})
        return message

    def act_as_client(self) -> control.Steps:
        """Create a service with a few extreme values, then remove it."""
        self._made += 1
        name = f"evil-{self._made}"
        spec = api.ServiceSpec()
        spec.task.container.image = "image:0"
        spec.replicated.replicas = 1
        for part in (spec.task.restart, spec.update, spec.rollback, spec.task.container):
            if self._rng.random() < 0.5:
                distort(part, self._rng, large=0)
        spec.task.restart.delay_ns = self._rng.choice((0, 10**9, 2**63 - 1))
        spec.annotations.name = name
        yield from self._client.create_service(accepted(spec))
        yield self._rng.uniform(0.0, 3.0)
        while True:
            outcome = yield from self._client.remove_named(name)
            if not isinstance(outcome, control.NotKnown) and not self._client.busy:
                return True
            yield 0.5


def accepted(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return the spec if it is within the API's size limits, and a minimal spec otherwise."""
    violation = clamp_message(spec, FROM_USER)
    plain = api.ServiceSpec()
    plain.annotations.name = spec.annotations.name
    plain.task.container.image = "image:0"
    return plain if violation else spec
