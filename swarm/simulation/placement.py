"""Placement as users ask for it: constraints on a label that comes and goes, so many replicas a
node, a spread, generic resources; and what of it surely fits when the storm is over."""

from __future__ import annotations

import random

from swarm import api

_ZONE = "zone"
_ZONES = ("a", "b")
# Each node has enough GPUs for the services that remain at the end of a run.
_GPUS = ("g0", "g1", "g2", "g3")
_REPLICAS_PER_NODE_AT_REST = 2


def gpus_of(number: int) -> list[api.GenericResource]:
    """Return a node's GPUs, as named resources on even nodes and as a count on odd nodes."""
    if number % 2:
        return [api.GenericResource(kind="gpu", count=len(_GPUS))]
    return [api.GenericResource(kind="gpu", names=_GPUS)]


def quarter_of(whole: api.Resources) -> api.Resources:
    """Return a quarter of the given resources."""
    left = api.Resources(nano_cpus=whole.nano_cpus // 4, memory_bytes=whole.memory_bytes // 4)
    for generic in whole.generic:
        kept = generic.names[: len(generic.names) // 4]
        left.generic.add(kind=generic.kind, count=generic.count // 4, names=kept)
    return left


def draw_demand(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give the spec a random placement and sometimes a GPU reservation."""
    draw_placement(rng, spec)
    del spec.task.resources.reservations.generic[:]
    if rng.random() < 0.3:
        spec.task.resources.reservations.generic.add(kind="gpu", count=1)


def draw_placement(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give the spec random constraints, spread preferences and a limit on replicas per node."""
    placement = spec.task.placement
    placement.Clear()
    if rng.random() < 0.3:
        placement.constraints.append(f"node.labels.{_ZONE}!={rng.choice(_ZONES)}")
    if rng.random() < 0.3:
        spread = api.PlacementPreference(spread_descriptor=f"node.labels.{_ZONE}")
        placement.preferences.append(spread)
    many = spec.HasField("replicated") or spec.HasField("replicated_job")
    if many and rng.random() < 0.3:
        placement.max_replicas_per_node = rng.choice((1, 2))


def first_zone(number: int, spec: api.NodeSpec) -> None:
    """Assign a node its initial zone, round-robin."""
    spec.annotations.labels[_ZONE] = _ZONES[number % len(_ZONES)]


def draw_zone(rng: random.Random, spec: api.NodeSpec) -> None:
    """Move the node to a random zone, or remove its zone label."""
    spec.annotations.labels.pop(_ZONE, None)
    zone = rng.choice((*_ZONES, ""))
    if zone:
        spec.annotations.labels[_ZONE] = zone


def leave_zone(spec: api.NodeSpec) -> None:
    """Remove the node's zone label, so that it satisfies every generated constraint."""
    spec.annotations.labels.pop(_ZONE, None)


def has_reservations(spec: api.ServiceSpec) -> bool:
    reserved = spec.task.resources.reservations
    return reserved.nano_cpus > 0 or len(reserved.generic) > 0


def relax_max_replicas(spec: api.ServiceSpec) -> None:
    """Raise the limit on replicas per node to leave room for a start-first update."""
    placement = spec.task.placement
    if 0 < placement.max_replicas_per_node < _REPLICAS_PER_NODE_AT_REST:
        placement.max_replicas_per_node = _REPLICAS_PER_NODE_AT_REST
