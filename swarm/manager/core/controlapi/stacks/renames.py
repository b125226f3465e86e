"""Protect the data of a service that was renamed in its Compose file.

No request says that it renames a service. We assume so if a file drops one service, and adds
another that runs the same image.
"""

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.manager.core.controlapi.data.visible_data import judge_rename
from swarm.manager.core.controlapi.data.writers import SHARING_HINT, exclusive_mounts
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.model.stacks.stacks import short_name, stack_of
from swarm.model.volumes import describe_volume, has_scratch_volumes

# A service may be split into a few. The limit keeps a large file from costing quadratic time.
_SUCCESSORS_MAX = 5


def check_keeps_data(
    view: View, specs: Sequence[api.ServiceSpec], orphans: Sequence[api.Service]
) -> None:
    """Raise InvalidRequest if a renamed service would start without its unnamed volumes."""
    added_by_repository: dict[str, list[api.ServiceSpec]] = {}
    for spec in (one for one in specs if orphans and not has_scratch_volumes(one)):
        if (repository := _repository_of(spec)) and not view.service_by_name(spec.annotations.name):
            added_by_repository.setdefault(repository, []).append(spec)
    stack = stack_of(specs[0].annotations.labels) if added_by_repository else ""
    releases = [{one.name for one in release.services} for release in view.releases_of(stack)]
    for old in orphans:
        before = view.current_spec(old.id)
        alike = added_by_repository.get(_repository_of(before), [])[:_SUCCESSORS_MAX]
        # A service that has run beside the old one only returns, as after `compose rm`.
        shared = [names for names in releases if old.name in names]
        added = [one for one in alike if not any(one.annotations.name in each for each in shared)]
        errors = [judge_rename(view, old, spec) for spec in added]
        if errors and all(errors):
            raise FailedPrecondition(
                f"Service {old.name} seems to be renamed to {added[0].annotations.name}, and "
                f"unnamed volumes don't follow a new name. {errors[0]}"
            )


def check_single_writer(
    view: View, specs: Sequence[api.ServiceSpec], orphans: Iterable[api.Service]
) -> None:
    """Raise InvalidRequest if a renamed service would write to its data beside its old self.

    `orphans` are the services that a deployment of these specs leaves running.
    """
    orphan_by_role = {
        role: row
        for row in orphans
        if rows.of_service(view, row)
        for role in _roles_of(view, view.current_spec(row.id))
    }
    for spec in specs if orphan_by_role else ():
        present = view.service_by_name(name := spec.annotations.name)
        had = _roles_of(view, view.current_spec(present.id)) if present else []
        for role in _roles_of(view, spec):
            if (old := orphan_by_role.get(role)) and role not in had:
                raise FailedPrecondition(
                    f"Service {name} would write to {describe_volume(role[1])} beside {old.name}, "
                    "which is no longer in the file. If you have renamed it, deploy with --prune, "
                    f"or `compose up` with --remove-orphans. {SHARING_HINT}"
                )


def _roles_of(view: View, spec: api.ServiceSpec) -> list[tuple[str, str, str]]:
    """Return the image, source and subpath of each exclusive mount that survives a rename."""
    mounts = (one for one in exclusive_mounts(view, spec) if ".Service" not in one.source)
    return [(_repository_of(spec), one.source, one.volume_subpath) for one in mounts]


def _repository_of(spec: api.ServiceSpec) -> str:
    """Return the last part of the image's name, or "" if Compose named it after the service."""
    stack = stack_of(spec.annotations.labels)
    repository = spec.task.container.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return "" if repository == f"{stack}-{short_name(stack, spec.annotations.name)}" else repository
