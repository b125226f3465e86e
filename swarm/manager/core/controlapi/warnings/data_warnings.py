"""Tell a user what a finished transaction does to the data and the secrets of services."""

from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.controlapi.data.visible_data import new_revisions, warn_of_freed
from swarm.manager.core.controlapi.data.volumes import is_known
from swarm.manager.core.controlapi.warnings.failover_warnings import warn_of_failovers
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.policy import (
    is_excluded,
    labelled_target,
    policy_of,
)
from swarm.manager.core.scheduler.colocation import has_common_data
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_user
from swarm.model.services.settings import BACKUP
from swarm.model.stacks.external_volumes import list_external_volumes
from swarm.model.stacks.project_files import sent_file_version
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import join_names
from swarm.model.volumes import clean_path


def warn_of_data(view: View, transaction: api.Transaction) -> list[str]:
    """Return the warnings for a transaction that hasn't been applied yet."""
    revisions = new_revisions(transaction)
    return [
        *(text for row in revisions for text in _describe_inherited(view, row)),
        *(text for row in revisions for text in warn_of_freed(view, row)),
        *_describe_split(view, revisions),
        *warn_of_failovers(view, revisions),
        *_describe_new_volumes(view, revisions),
        *(text for row in revisions for text in _describe_older_secrets(view, row)),
        *(text for row in revisions for text in _describe_lost_backups(view, row)),
    ]


def _describe_inherited(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield what becomes of a removed namesake's data, if a service outside a stack is new."""
    name, mounts = row.spec.annotations.name, row.spec.task.container.mounts
    if view.service(row.service_id) is not None or stack_of(row.spec.annotations.labels):
        return
    inherited, left, targets = set[str](), set[str](), {clean_path(one.target) for one in mounts}
    volumes = (one for data in view.find(api.Dataset, by_user, name) for one in data.volumes)
    for volume in (one for one in volumes if one.created):
        users = (one for one in volume.users if one.service == name and one.writes)
        if volume.is_unnamed and volume.name.startswith(f"{name}."):
            inherited.add(volume.name)
        elif any(not (one.has_left or one.target in targets) for one in users):
            left.add(volume.name)
    if inherited:
        yield (
            f"A service of the same name gets back the data in {join_names(sorted(inherited))}. To "
            "start empty, remove the service, and then run `swarmctl volume rm "
            f"{min(inherited)}`."
        )
    if left:
        yield f"An earlier service {name} wrote to {join_names(sorted(left))}. This one doesn't."


def _describe_split(view: View, revisions: Iterable[api.ServiceRevision]) -> Iterator[str]:
    """Yield a warning if no node can run all of a stack's services that have common data."""
    changed = {row.service_id: row.spec for row in revisions}
    stacks = {
        stack_of(spec.annotations.labels) for spec in changed.values() if has_common_data(spec)
    }
    for stack in sorted(stacks - {""}):
        specs = {
            row.id: view.current_spec(row.id) for row in view.services_of_stack(stack)
        } | changed
        own = (spec for spec in specs.values() if stack_of(spec.annotations.labels) == stack)
        demands = [demand_of(spec) for spec in own if has_common_data(spec)]
        homes = [row.node_id for row in rows.of_owner(view, stack) if not row.owner.service]
        nodes = list(filter(None, map(view.node, homes))) or view.nodes()
        if len(demands) > 1 and not any(_holds_all(node, demands) for node in nodes):
            yield (
                f"Constraints or reservations keep the volumes of stack {stack} on different "
                "nodes. The stack then needs each of them, and each has its own backups. See "
                "`swarmctl volume ls`."
            )


def _holds_all(node: api.Node, demands: Sequence[Demand]) -> bool:
    capacity = node.description.resources
    return (
        all(demand.allows_node(node) for demand in demands)
        and sum(demand.nano_cpus for demand in demands) <= capacity.nano_cpus
        and sum(demand.memory_bytes for demand in demands) <= capacity.memory_bytes
    )


def _describe_new_volumes(view: View, revisions: Iterable[api.ServiceRevision]) -> Iterator[str]:
    """Yield a warning if a stack's service gets a new volume that no Compose file has declared."""
    foreign = {name for row in revisions for name in list_external_volumes(row.spec)}
    if missing := sorted(name for name in foreign if not is_known(view, name)):
        yield (
            f"These volumes don't exist, so they start empty: {join_names(missing)}. "
            "`swarmctl volume create --from` copies a node's folder into a new volume."
        )


def _describe_lost_backups(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield a warning if the change ends backups."""
    name, old = row.spec.annotations.name, view.current_spec(row.service_id)
    service = view.service(row.service_id)
    others = view.services_of_stack(stack_of(row.spec.annotations.labels))
    specs = [view.current_spec(one.id) for one in others if one.id != row.service_id]
    before = policy_of(view, [old, *specs]) if service and not is_excluded(old) else None
    after = None if is_excluded(row.spec) else policy_of(view, [row.spec, *specs])
    if after is None:
        if service and before and (labelled_target(old) or rows.of_service(view, service)):
            remedy = f" Give it the label {BACKUP.label}={before.target_name} in its file too."
            yield f"Service {name} is no longer backed up.{'' if is_excluded(row.spec) else remedy}"
        return
    if before and before.schedule and not after.schedule:
        yield f"Service {name} is no longer backed up on a schedule."


def _describe_older_secrets(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield a warning for each secret that replaces a newer one, as it does in a rollback."""
    # People expect a rollback to bring back a project's old files.
    secrets = row.spec.task.container.secrets
    wanted = [one for one in secrets if not sent_file_version(one.secret_name)]
    present = view.current_spec(row.service_id).task.container.secrets if wanted else ()
    secret_by_file = {one.file.name: view.secret(one.secret_id) for one in present}
    for reference in wanted:
        older, newer = view.secret(reference.secret_id), secret_by_file.get(reference.file.name)
        if older and newer and older.meta.created_at_ns < newer.meta.created_at_ns:
            yield (
                f"Service {row.spec.annotations.name} gets the older secret "
                f"{reference.secret_name} in place of {newer.spec.annotations.name}. If that is a "
                "password that you have changed, deploy the new one again."
            )
