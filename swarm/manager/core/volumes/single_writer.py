"""Refuse or warn of specs that let several tasks write to one volume.

Two database servers on one folder lose acknowledged writes. The label `MULTI_WRITER` says that a
program can share its folder.
"""

import posixpath
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.model.services.autoscaling import most_replicas, with_one_replica
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_scaled_to_zero
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from swarm.model.volumes import is_local_volume, writable_sources

SHARING_HINT = f"If the program can share its files, add the label {MULTI_WRITER.label}=true."
_OWN_DATA_HINT = "If each replica needs its own data, set --replicas-max-per-node 1"
_SCALING_HINT = f"{_OWN_DATA_HINT} in an earlier update. {SHARING_HINT}"
_ROLLBACK_HINT = "Instead of a rollback, update it to the older settings with one replica."


def check_scaling(
    view: View, old: api.ServiceSpec, new: api.ServiceSpec, *, is_rollback: bool = False
) -> None:
    """Raise InvalidRequest if an update gives a volume with one writer several writers."""
    if most_replicas(new) <= 1 or MULTI_WRITER.value_in(new):
        return
    name = new.annotations.name
    was_single = _has_only_first_written(view, name)
    lifts_limit = _has_own_nodes(old) and not _has_own_nodes(new)
    if most_replicas(old) > 1 and not (lifts_limit and was_single):
        return
    # If the update waits or pauses, the new replicas start with an older spec.
    service = view.service_by_name(name)
    stable = view.spec(service.id, service.stable_revision) if service else None
    if all(map(_has_own_nodes, (old, new, stable or old))):
        return
    before = _common_data(view, old) if old.replicated.replicas or was_single else []
    for volume in filter(before.__contains__, _common_data(view, new)):
        raise FailedPrecondition(
            f"Service {name} can't have {most_replicas(new)} replicas, because all of them "
            f"would write to {describe_data(view, volume)}. That destroys a database. "
            f"{_ROLLBACK_HINT if is_rollback else _SCALING_HINT}"
        )


def limit_rollback(view: View, service_id: str, earlier: api.ServiceSpec) -> api.ServiceSpec:
    """Return the spec that a failed update or an aborted canary returns to.

    A refusal would keep the bad version. So the service gets one replica, if the earlier number
    would give its volume several writers.
    """
    try:
        check_scaling(view, view.current_spec(service_id), earlier)
    except FailedPrecondition:
        return with_one_replica(earlier)
    return earlier


def exclusive_mounts(view: View, spec: api.ServiceSpec) -> list[api.Mount]:
    """Return the mounts that a running server must have to itself."""
    if is_job(spec) or is_container(spec) or is_scaled_to_zero(spec) or MULTI_WRITER.value_in(spec):
        return []
    data = {*_written_volumes(spec), *_common_data(view, spec)}
    return [one for one in spec.task.container.mounts if posixpath.normpath(one.source) in data]


def warn_of_writers(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning for each way in which several tasks would write to the service's data."""
    if MULTI_WRITER.value_in(spec):
        return
    volumes, common = _written_volumes(spec), _common_data(view, spec)
    replicas = most_replicas(spec) or spec.replicated_job.max_concurrent
    if common and replicas > 1 and not _has_own_nodes(spec):
        yield (
            f"{replicas} replicas write to {describe_data(view, common[0])}. Replicas on one node "
            f"share its files, and each other node has separate files. {_OWN_DATA_HINT}. "
            f"{SHARING_HINT}"
        )
    elif common and replicas > 1 and _has_only_first_written(view, spec.annotations.name):
        yield f"The data of {describe_data(view, common[0])} isn't copied to the new replicas."
    rows = records.records_written_by(view, spec.annotations.name, 1)
    data = [*volumes, *common, *(row.name for row in rows if row.service_id)]
    if data and api.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order):
        yield (
            "With the order start-first, the old and the new task write to "
            f"{describe_data(view, data[0])} at the same time. Use stop-first for a database. "
            f"{SHARING_HINT}"
        )
    for volume in volumes:
        if twin := _find_twin(view, spec, volume):
            yield (
                f"Service {twin} runs the same program on volume {volume}, so both write to it. "
                f"If you have renamed the service, remove {twin}. {SHARING_HINT}"
            )


def _has_own_nodes(spec: api.ServiceSpec) -> bool:
    """Return True if each replica has a node to itself, and so its own local volumes."""
    return spec.task.placement.max_replicas_per_node == 1


def _has_only_first_written(view: View, service_name: str) -> bool:
    first, second = (records.records_written_by(view, service_name, slot) for slot in (1, 2))
    return bool(first) and not second


def _written_volumes(spec: api.ServiceSpec) -> list[str]:
    mounts = filter(is_local_volume, spec.task.container.mounts)
    return writable_sources(mounts, api.MOUNT_TYPE_VOLUME)


def _written_paths(spec: api.ServiceSpec) -> list[str]:
    """Return VOLUME/SUBPATH/ for each writable mount of a local volume."""
    mounts = filter(is_local_volume, spec.task.container.mounts)
    return [
        posixpath.normpath(f"{m.source}/{m.volume_subpath}") + "/"
        for m in mounts
        if not m.read_only
    ]


def _share_files(spec: api.ServiceSpec, other: api.ServiceSpec, volume: str) -> bool:
    """Return True if both specs write to the same part of the volume."""
    return any(
        ours.startswith(theirs) or theirs.startswith(ours)
        for ours in _written_paths(spec)
        for theirs in _written_paths(other)
        if ours.startswith(f"{volume}/")
    )


def _common_data(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return the local volumes and folders that have the same name for all writing replicas.

    A bind-mounted path counts once an agent has reported that it is a folder on a local disk.
    """
    paths = writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
    shared = SHARED_VOLUMES.value_in(spec)
    folders = [path for path in paths if path not in shared and records.records_named(view, path)]
    same = [path for path in _written_paths(spec) if ".Task" not in path]
    volumes = [v for v in _written_volumes(spec) if any(path.startswith(f"{v}/") for path in same)]
    return [*volumes, *folders]


def _find_twin(view: View, spec: api.ServiceSpec, volume: str) -> str:
    """Return the name of another service that runs the same command on the volume, if any."""
    rows = records.records_named(view, volume)
    names = dict.fromkeys(writer.service_name for row in rows for writer in row.writers)
    for service in filter(None, map(view.service_by_name, names)):
        other = view.current_spec(service.id)
        is_twin = _program_of(other) == _program_of(spec) and _share_files(spec, other, volume)
        if is_twin and other.replicated.replicas and service.name != spec.annotations.name:
            return service.name
    return ""


def _program_of(spec: api.ServiceSpec) -> tuple[str, list[str]]:
    container = spec.task.container
    return container.image.partition("@")[0], [*container.command, *container.args]
