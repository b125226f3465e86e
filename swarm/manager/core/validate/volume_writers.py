"""Refuse or warn of specs that let several tasks write to one volume.

Two database servers on one folder lose acknowledged writes. The label `MULTI_WRITER` says that a
program can share its folder.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.validate.errors import FailedPrecondition
from swarm.manager.core.volumes import records
from swarm.model.modes import desired_tasks
from swarm.model.settings import MULTI_WRITER, SHARED_VOLUMES
from swarm.model.volumes import describe_volume, is_local_volume, writable_sources

_ALLOW = f"If the program can share its files, add the label {MULTI_WRITER.label}=true."


def check_scaling(view: View, old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    """Raise InvalidRequest if an update gives a volume with one writer several writers."""
    if new.replicated.replicas <= 1 or old.replicated.replicas > 1 or MULTI_WRITER.value_in(new):
        return
    name = new.annotations.name
    for volume in filter(_is_common, _written_volumes(new)):
        had_one = volume in _written_volumes(old) and (
            old.replicated.replicas == 1 or _has_had_one_writer(view, name, volume)
        )
        if had_one:
            raise FailedPrecondition(
                f"Service {name} can't have {new.replicated.replicas} replicas, because all of "
                f"them would write to volume {volume}. That destroys a database. {_ALLOW}"
            )


def _has_had_one_writer(view: View, service_name: str, volume: str) -> bool:
    writers = (writer for row in records.records_named(view, volume) for writer in row.writers)
    return len({writer.slot for writer in writers if writer.service_name == service_name}) == 1


def warn_of_writers(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning for each way in which several tasks would write to the service's data."""
    if MULTI_WRITER.value_in(spec):
        return
    volumes, recorded = _written_volumes(spec), _recorded_data(view, spec)
    replicas = desired_tasks(spec, 0)
    common = [*filter(_is_common, volumes), *_written_folders(spec, recorded)]
    if common and replicas > 1:
        yield (
            f"{replicas} replicas write to {describe_volume(common[0])}. Replicas on one node "
            f"share its files, and each other node has separate files. {_ALLOW}"
        )
    data = [*volumes, *recorded]
    if data and api.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order):
        yield (
            "With the order start-first, the old and the new task write to "
            f"{describe_volume(data[0])} at the same time. Use stop-first for a database. {_ALLOW}"
        )
    for volume in volumes:
        if twin := _find_twin(view, spec, volume):
            yield (
                f"Service {twin} runs the same program on volume {volume}, so both write to it. "
                f"If you have renamed the service, remove {twin}. {_ALLOW}"
            )


def _written_volumes(spec: api.ServiceSpec) -> list[str]:
    mounts = filter(is_local_volume, spec.task.container.mounts)
    return writable_sources(mounts, api.MOUNT_TYPE_VOLUME)


def _is_common(source: str) -> bool:
    """Return False if the volume's name gives each replica its own volume."""
    return ".Task" not in source


def _written_folders(spec: api.ServiceSpec, recorded: list[str]) -> list[str]:
    folders = writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
    shared = SHARED_VOLUMES.value_in(spec)
    return [folder for folder in folders if folder in recorded and folder not in shared]


def _recorded_data(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return the anonymous volumes and folders that the service's first replica writes to."""
    folders = writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
    rows = records.records_written_by(view, spec.annotations.name, 1)
    return [row.name for row in rows if row.service_id or row.name in folders]


def _find_twin(view: View, spec: api.ServiceSpec, volume: str) -> str:
    """Return the name of another service that runs the same command on the volume, if any."""
    rows = records.records_named(view, volume)
    names = dict.fromkeys(writer.service_name for row in rows for writer in row.writers)
    for service in filter(None, map(view.service_by_name, names)):
        other = records.current_spec(view, service.id)
        is_twin = _program_of(other) == _program_of(spec) and volume in _written_volumes(other)
        if is_twin and other.replicated.replicas and service.name != spec.annotations.name:
            return service.name
    return ""


def _program_of(spec: api.ServiceSpec) -> tuple[str, list[str]]:
    container = spec.task.container
    return container.image.partition("@")[0], [*container.command, *container.args]
