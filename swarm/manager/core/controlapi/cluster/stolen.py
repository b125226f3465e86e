"""Removes a stolen node, replaces the keys that it knew, and lists what else it could read.

A manager must leave the Raft group first, or it would receive the new keys. One transaction then
removes the node and replaces the keys, so the thief can't join again in between.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.cluster import ca_rotation
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster import ca, node
from swarm.manager.core.controlapi.cluster.cluster import require_cluster
from swarm.manager.core.datasets.coverage import has_backup, target_of_last
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import Row, by_node
from swarm.manager.core.store.objects import deletion_of, hostname_of, replacement_of
from swarm.manager.core.store.retention import list_logins
from swarm.model.limits import STOLEN_NODES_MAX
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_operand


@dataclass(frozen=True, slots=True)
class NewKeys:
    """The sources of new keys. `create_token` takes the root certificate."""

    create_root: ca.CreateRoot
    create_token: Callable[[bytes], str]
    unlock_key: str = field(repr=False)


def find_node_id(view: View, reference: str) -> str:
    """Return the id of a node, or of one that was removed as stolen."""
    try:
        return resolve.node(view, reference).id
    except InvalidRequest as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
    for stolen in require_cluster(view).stolen_nodes:
        if reference in (stolen.id, stolen.hostname):
            return stolen.id
    raise InvalidRequest(
        f"There is no node {reference}. If it was removed earlier, replace the cluster's keys with "
        "`swarmctl swarm ca --rotate`.",
        ErrorCode.NOT_FOUND,
    )


def find_record(view: View, node_id: str) -> api.StolenNode | None:
    """Return the record of the node's removal, or None if it hasn't been removed yet."""
    found = (stolen for stolen in require_cluster(view).stolen_nodes if stolen.id == node_id)
    return None if view.node(node_id) else next(found, None)


def next_step(
    view: View,
    request: api.RemoveStolenNodeRequest,
    reachable_raft_ids: Collection[int],
    keys: NewKeys,
    who: str,
    now_ns: int,
) -> api.Transaction:
    """Build the transaction that demotes a manager, or that removes a worker."""
    stolen = resolve.node(view, request.reference)
    record = _describe_node(view, stolen, now_ns)
    is_manager = stolen.spec.role == api.NODE_ROLE_MANAGER
    if is_manager and {*ca_rotation.manager_ids(view)} == {stolen.id}:
        raise FailedPrecondition(
            f"Node {record.hostname} is your only manager, so it can't be removed. If it is gone, "
            "run `swarmctl cluster restore` on another machine. Otherwise promote another node."
        )
    if record.was_manager:
        command = f"node rm --stolen --force {quote_operand(record.hostname)}"
        ca.check_oldest_root(view, now_ns, command, force=request.force, except_node_id=stolen.id)
    if is_manager:
        spec = copy_with(stolen.spec, role=api.NODE_ROLE_WORKER)
        return node.update(view, stolen.id, 0, spec, reachable_raft_ids, who)
    if record.was_manager:
        cluster = ca.with_new_root(view, keys.create_root)
        cluster.secrets.unlock_key = keys.unlock_key if cluster.spec.auto_lock else ""
    else:
        cluster = copy_with(require_cluster(view))
        cluster.secrets.worker_token = keys.create_token(cluster.root_certificate_pem)
        cluster.secrets.manager_token = keys.create_token(cluster.root_certificate_pem)
    cluster.stolen_nodes.insert(0, record)
    del cluster.stolen_nodes[STOLEN_NODES_MAX:]
    # Data must not delay new keys. Unless it is abandoned, its services wait for a restore.
    changes = node.abandon_data(view, stolen.id) if request.abandon_volumes else []
    # The node's own reports change its version, and must not be able to prevent its removal.
    changes += [deletion_of(api.TABLE_NODE, stolen.id, 0), replacement_of(cluster)]
    return api.Transaction(who=who, changes=changes)


def _describe_node(view: View, stolen: api.Node, now_ns: int) -> api.StolenNode:
    record = api.StolenNode(id=stolen.id, hostname=hostname_of(stolen), removed_at_ns=now_ns)
    record.was_manager = api.NODE_ROLE_MANAGER in (stolen.role, stolen.spec.role) or any(
        member.node_id == stolen.id for member in view.members()
    )
    if not record.was_manager:
        used = {(task.service_id, task.revision) for task in view.tasks_of_node(stolen.id)}
        containers = [spec.task.container for key in used if (spec := view.spec(*key))]
        record.service_ids.extend(sorted({service_id for service_id, _ in used}))
        record.secret_ids.extend(sorted({s.secret_id for one in containers for s in one.secrets}))
        record.config_ids.extend(sorted({c.config_id for one in containers for c in one.configs}))
        data = view.find(api.Dataset, by_node, stolen.id)
        record.had_data = bool(data or stolen.description.data.generations)
        places = ((target_of_last(view, row.backup), row.owner.name) for row in data)
        record.repositories.extend(_sort_names(f"{to.name}/{name}" for to, name in places if to))
    return record


def find_exposure(view: View, stolen: api.StolenNode, now_ns: int) -> api.Exposure:
    """Return what the node could read. Objects that were created since then are left out."""

    def old_rows(row_type: type[Row]) -> list[Row]:
        rows = view.rows(row_type)
        return [row for row in rows if row.meta.created_at_ns <= stolen.removed_at_ns]

    services, secrets = old_rows(api.Service), old_rows(api.Secret)
    configs, targets = old_rows(api.Config), old_rows(api.BackupTarget)
    data = view.find(api.Dataset, by_node, stolen.id)
    saved = {name for row in data if has_backup(view, row) for name in row.backup.last.volumes}
    names = {volume.name for row in data for volume in row.volumes}
    exposure = api.Exposure(restorable_volumes=sorted(names & saved), volumes=sorted(names - saved))
    logins = old_rows(api.RegistryLogin)
    if stolen.was_manager:
        exposure.channels.extend(_sort_names(row.name for row in old_rows(api.Channel)))
        exposure.backup_passwords.extend(_sort_names(row.name for row in targets))
        exposure.tokens.extend(
            f"{token.id} ({user.spec.annotations.name})"
            for user in view.rows(api.User)
            for token in user.tokens
            if token.issued_at_ns <= stolen.removed_at_ns and token.expires_at_ns > now_ns
        )
    else:
        services = [row for row in services if row.id in stolen.service_ids]
        secrets = [row for row in secrets if row.id in stolen.secret_ids]
        configs = [row for row in configs if row.id in stolen.config_ids]
        used = {login.id for row in services for login in list_logins(view, row.id)}
        logins = [row for row in logins if row.id in used]
        # A worker gets keys for each backup and restore, and no row records a restore's target.
        targets = targets if stolen.had_data else []
        exposure.repositories.extend(stolen.repositories)
    with_variables = (row.name for row in services if view.current_spec(row.id).task.container.env)
    exposure.secrets.extend(_sort_names(row.spec.annotations.name for row in secrets))
    exposure.configs.extend(_sort_names(row.spec.annotations.name for row in configs))
    exposure.environments.extend(_sort_names(with_variables))
    owners = (row.stack or view.current_spec(row.service_id).annotations.name for row in logins)
    exposure.registry_logins.extend(_sort_names(filter(None, owners)))
    exposure.s3_keys.extend(_sort_names(row.name for row in targets if row.secrets.environment))
    return exposure


def _sort_names(names: Iterable[str]) -> list[str]:
    return sorted(set(names))
