"""Generates random service and node specs, and makes them schedulable at the end of a run."""

from __future__ import annotations

import random
from copy import deepcopy

from simulator.scenario import CPU, GIB
from simulator.world.containers import BROKEN_IMAGE, JOB_IMAGE
from simulator.world.machine import ADDRESSES, ZONE, ZONES
from swarm import api
from swarm.manager.core.store import View
from swarm.model.networks.networks import LOCALHOST
from swarm.model.nodes.host_access import needed_access
from swarm.model.services import settings
from swarm.model.services.autoscaling import policy_of
from swarm.model.services.updates import is_paused
from swarm.model.stacks.stacks import COMPOSE_LABEL, STACK_LABEL
from swarm.model.time.durations import NS_PER_SECOND

_REPLICAS_PER_NODE_AT_REST = 2
_COMPLETIONS_MAX = 6
# Use few port numbers, so that services compete for them.
_PORTS = (8080, 8080, 8081)
# Use only a few volume names, so that services often share one.
_VOLUME_NAMES = ("data", "shared", "own-{{.Task.Slot}}")


def new_spec(name: str, image: str = "image:0") -> api.ServiceSpec:
    """Return the spec of a service with one replica that stops within a second."""
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.replicated.replicas = 1
    spec.task.container.image = image
    spec.task.container.stop_grace_period_ns = NS_PER_SECOND
    return spec


def draw_updates(rng: random.Random, spec: api.ServiceSpec, *, rolls_back: bool) -> None:
    """Give the spec random update and rollback settings."""
    for config in (spec.update, spec.rollback):
        config.parallelism = rng.choice((0, 1, 2))
        config.delay_ns = rng.choice((0, NS_PER_SECOND // 10, NS_PER_SECOND // 2))
        config.monitor_ns = rng.choice((NS_PER_SECOND // 5, NS_PER_SECOND, 3 * NS_PER_SECOND))
        config.max_failure_ratio = rng.choice((0.0, 0.0, 0.3))
        config.order = rng.choice((api.UPDATE_ORDER_STOP_FIRST, api.UPDATE_ORDER_START_FIRST))
        config.failure_action = rng.choice(
            (api.UPDATE_FAILURE_ACTION_PAUSE, api.UPDATE_FAILURE_ACTION_CONTINUE)
        )
    if rolls_back and rng.random() < 0.6:
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK


def draw_restart_delay(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give the spec a short restart delay, and a limit for its backoff."""
    spec.task.restart.delay_ns = rng.choice((0, NS_PER_SECOND // 5, NS_PER_SECOND))
    spec.annotations.labels[settings.RESTART_MAX_DELAY.label] = rng.choice(("0", "1s", "4s"))


def paused_updates(view: View) -> list[tuple[str, int, api.ServiceSpec]]:
    """Return (ID, version, spec) for each paused update, with a spec that starts it again.

    A paused service runs an older spec, which may be broken or may not fit on the nodes.
    """
    paused: list[tuple[str, int, api.ServiceSpec]] = []
    for service in filter(is_paused, view.services()):
        spec = deepcopy(view.spec(service.id, service.revision))
        if spec is not None:
            spec.task.force_update += 1
            paused.append((service.id, service.meta.version, spec))
    return paused


def fix_image(spec: api.ServiceSpec) -> None:
    """Give the spec a working image if it has the deliberately broken one."""
    if spec.task.container.image == BROKEN_IMAGE:
        spec.task.container.image = "image:0"


def quarter_of(whole: api.Resources) -> api.Resources:
    left = api.Resources(nano_cpus=whole.nano_cpus // 4, memory_bytes=whole.memory_bytes // 4)
    for generic in whole.generic:
        kept = generic.names[: len(generic.names) // 4]
        left.generic.add(kind=generic.kind, count=generic.count // 4, names=kept)
    return left


def draw_reservations(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Make the spec reserve CPU and memory, a GPU, both or nothing."""
    reservations = spec.task.resources.reservations
    reservations.Clear()
    if rng.random() < 0.7:
        reservations.nano_cpus = rng.choice((CPU // 2, CPU, 2 * CPU))
        reservations.memory_bytes = rng.choice((GIB // 2, GIB))
    if rng.random() < 0.5:
        reservations.generic.add(kind="gpu", count=1)


def draw_placement(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give the spec random constraints, spread preferences and a limit on replicas per node."""
    placement = spec.task.placement
    placement.Clear()
    if rng.random() < 0.5:
        placement.constraints.append(f"node.labels.{ZONE}!={rng.choice(ZONES)}")
    if rng.random() < 0.3:
        spread = api.PlacementPreference(spread_descriptor=f"node.labels.{ZONE}")
        placement.preferences.append(spread)
    many = spec.HasField("replicated") or spec.HasField("replicated_job")
    if many and rng.random() < 0.4:
        placement.max_replicas_per_node = rng.choice((1, 2))


def draw_zone(rng: random.Random, spec: api.NodeSpec) -> None:
    """Move the node to a random zone, or remove its zone label."""
    spec.annotations.labels.pop(ZONE, None)
    zone = rng.choice((*ZONES, ""))
    if zone:
        spec.annotations.labels[ZONE] = zone


def leave_zone(spec: api.NodeSpec) -> None:
    """Remove the node's zone label, so that it satisfies every generated constraint."""
    spec.annotations.labels.pop(ZONE, None)


def is_demanding(spec: api.ServiceSpec) -> bool:
    """Return True if the service reserves resources or needs host access."""
    reserved = spec.task.resources.reservations
    return reserved.nano_cpus > 0 or bool(reserved.generic or needed_access(spec.task))


def relax_max_replicas(spec: api.ServiceSpec) -> None:
    """Raise the limit on replicas per node to leave room for a start-first update."""
    placement = spec.task.placement
    if 0 < placement.max_replicas_per_node < _REPLICAS_PER_NODE_AT_REST:
        placement.max_replicas_per_node = _REPLICAS_PER_NODE_AT_REST


def draw_endpoint(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Randomly change the service's published port and whether it belongs to a stack."""
    del spec.endpoint.ports[:]
    if rng.random() < 0.8:
        target, prefers_same_node = rng.choice(((80, "false"), (81, "true")))
        spec.endpoint.ports.add(target_port=target)
        spec.annotations.labels[settings.PORTS_PREFER_SAME_NODE.label] = prefers_same_node
    if rng.random() < 0.2:
        spec.annotations.labels.pop(STACK_LABEL, None)
        if rng.random() < 0.7:
            spec.annotations.labels[STACK_LABEL] = "shop"


def draw_job(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Turn the spec into a random replicated or global job."""
    spec.task.container.image = JOB_IMAGE
    spec.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
    spec.task.container.ClearField("health_check")
    for name in ("endpoint", "update", "rollback"):
        spec.ClearField(name)
    if rng.random() < 0.2:
        spec.global_job.SetInParent()
        return
    spec.replicated_job.total_completions = rng.randint(1, _COMPLETIONS_MAX)
    spec.replicated_job.max_concurrent = rng.randint(1, 3)


def change_job(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Randomly resize a job, or leave it unchanged so that it simply runs again."""
    if spec.HasField("replicated_job") and rng.random() < 0.7:
        spec.replicated_job.total_completions = rng.randint(0, _COMPLETIONS_MAX)
        spec.replicated_job.max_concurrent = rng.randint(1, 3)


def draw_schedule(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give a job a random schedule, or sometimes none."""
    remove_schedule(spec)
    if rng.random() < 0.9:
        labels = spec.annotations.labels
        labels[settings.SCHEDULE.label] = rng.choice(
            ("* * * * * *", "*/2 * * * * *", "*/5 * * * * *", "manual")
        )
        labels[settings.SCHEDULE_OVERLAP.label] = rng.choice(("skip", "skip", "replace"))
        labels[settings.SCHEDULE_CATCH_UP.label] = rng.choice(("0s", "1h"))


def remove_schedule(spec: api.ServiceSpec) -> None:
    for setting in (settings.SCHEDULE, settings.SCHEDULE_OVERLAP, settings.SCHEDULE_CATCH_UP):
        spec.annotations.labels.pop(setting.label, None)


def draw_run(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Turn the spec into a one-off service, as created by `run --rm`."""
    spec.replicated.replicas = 1
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    spec.remove_after_ns = rng.choice((0, NS_PER_SECOND // 2, 3 * NS_PER_SECOND))
    if rng.random() < 0.8:
        spec.task.container.image = JOB_IMAGE
        spec.task.container.ClearField("health_check")


def draw_volume(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Mount a volume, or replace a named volume with another one.

    A service gets only one volume, because no node could run it if two were on different nodes.
    """
    mounts = spec.task.container.mounts
    if not mounts:
        source = rng.choice(_VOLUME_NAMES) if rng.random() < 0.7 else ""
        mounts.add(type=api.MOUNT_TYPE_VOLUME, source=source, target="/data")
    elif mounts[0].source:
        mounts[0].source = rng.choice(_VOLUME_NAMES)
    # Without one of these, most specs would be refused for their second writer.
    if rng.random() < 0.3:
        spec.annotations.labels[settings.MULTI_WRITER.label] = "true"
    elif rng.random() < 0.9:
        spec.update.order = spec.rollback.order = api.UPDATE_ORDER_STOP_FIRST
        spec.task.placement.max_replicas_per_node = rng.randint(0, 1)


def fit_on_one_node(spec: api.ServiceSpec) -> None:
    """Relax a service's limits so that all of its tasks fit on the node that has its volume."""
    if spec.task.container.mounts:
        spec.annotations.labels[settings.MULTI_WRITER.label] = "true"
        spec.task.resources.Clear()
        _clear_host_access(spec.task.container)
        spec.task.placement.max_replicas_per_node = 0


def draw_autoscaling(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Give the spec random autoscaling labels, or take them away. Each task should use one CPU."""
    least = rng.choice((1, 1, 2))
    value_by_setting = {
        settings.AUTOSCALE_CPU: "1",
        settings.AUTOSCALE_MIN: str(least),
        settings.AUTOSCALE_MAX: str(rng.randint(least, 5)),
        settings.AUTOSCALE_DOWN_AFTER: rng.choice(("0", "2s")),
    }
    is_on = rng.random() < 0.8
    for setting, value in value_by_setting.items():
        spec.annotations.labels.pop(setting.label, None)
        if is_on:
            spec.annotations.labels[setting.label] = value


def limit_autoscaling(spec: api.ServiceSpec, replicas: int) -> None:
    """Lower the limit of an autoscaled service to this many replicas."""
    if (policy := policy_of(spec)) is not None and policy.replicas_max > replicas:
        spec.annotations.labels[settings.AUTOSCALE_MAX.label] = str(replicas)


def add_advisory_check(spec: api.ServiceSpec) -> None:
    """Give the spec a health check as a Compose file does."""
    spec.task.container.health_check.test[:] = ("CMD", "true")
    spec.task.container.health_is_advisory = True
    spec.annotations.labels[COMPOSE_LABEL] = "true"


def draw_host_access(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Make the spec request random host access, and sometimes publish a port on a random IP."""
    container = spec.task.container
    _clear_host_access(container)
    container.privileged, container.host_pid = rng.random() < 0.4, rng.random() < 0.2
    if rng.random() < 0.3:
        container.devices.add(source="/dev/fuse")
    if spec.HasField("endpoint") or rng.random() < 0.5:
        del spec.endpoint.ports[:]
        spec.endpoint.ports.add(
            target_port=80,
            published_port=rng.choice(_PORTS),
            host_ip=rng.choice((*ADDRESSES, *ADDRESSES, LOCALHOST, "")),
        )


def _clear_host_access(container: api.ContainerSpec) -> None:
    for name in ("privileged", "host_pid", "devices"):
        container.ClearField(name)
