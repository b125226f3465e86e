"""What the store says about a dataset's standby, copy and lease (docs/design/failover.md)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import (
    find_reported,
    is_confirmed,
    may_need_unknown,
    transfers_of,
)
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_standby
from swarm.manager.core.store.objects import hostname_of
from swarm.model.failover import (
    MANUAL,
    OFF,
    TAKEOVER_WAIT_S,
    Policy,
    choose_cautious,
    parse_failover,
)
from swarm.model.networks.networks import HOST, has_networks, predefined_network_of
from swarm.model.nodes.conditions import is_shutting_down
from swarm.model.services.containers import is_one_off
from swarm.model.services.settings import FAILOVER
from swarm.model.text import capitalize, ellipsis, truncate_id
from swarm.model.time.cron import format_time
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import has_ended, is_backup
from swarm.model.volumes import describe_owner, is_anonymous_name, is_folder, list_created

_PATH_WIDTH_MAX = 200


def on_standby(view: View, node_id: str) -> list[api.Dataset]:
    """Return the datasets that the node is the standby of."""
    return list(view.find(api.Dataset, by_standby, node_id))


def list_unplaced(view: View, dataset: api.Dataset) -> list[api.Service]:
    """Return the stack's services that use no dataset yet, and so may still join this one."""
    services = view.services_of_stack(dataset.owner.name) if dataset.owner.is_stack else ()
    lasting = (one for one in services if not is_one_off(view.current_spec(one.id)))
    return [service for service in lasting if not rows.of_service(view, service)]


def policy_of(view: View, dataset: api.Dataset) -> Policy:
    """Return the dataset's failover setting. One-off containers count only if they are alone."""
    specs = [replica.spec for replica in rows.list_replicas(view, dataset)]
    specs += (view.current_spec(service.id) for service in list_unplaced(view, dataset))
    return choose_policy(view, [spec for spec in specs if not is_one_off(spec)] or specs)


def choose_policy(view: View, specs: Iterable[api.ServiceSpec]) -> Policy:
    """Return the most cautious of the services' labels. Without one, the cluster decides."""
    label = choose_cautious(spec.annotations.labels.get(FAILOVER.label, "") for spec in specs)
    return parse_failover(label or (view.cluster() or api.Cluster()).spec.failover)


def why_no_pool(node: api.Node) -> str:
    """Return a sentence that says why the node can't have a standby or be one, or ""."""
    pool, name = node.description.pool, hostname_of(node)
    if not pool.is_supported:
        return f"{name} can't keep copies of volumes{pool.lacks and f' ({pool.lacks})'}."
    return "" if has_networks(node.description.data_path) else f"{name} has no router."


def has_working_pool(node: api.Node) -> bool:
    kinds = (condition.kind for condition in node.description.conditions)
    return node.description.pool.is_supported and api.CONDITION_KIND_POOL not in kinds


def why_unwanted(view: View, dataset: api.Dataset) -> str:
    """Return a sentence that says why nobody expects the dataset to have a standby, or ""."""
    if dataset.owner.service:
        # Programs such as Patroni and etcd must never go back in time.
        return f"Each replica of {dataset.owner.service} has its own data."
    if all(is_folder(one.name) or is_anonymous_name(one.name) for one in dataset.volumes):
        return "A node's folders and a container's anonymous volumes stay on their node."
    return "Failover is switched off." if policy_of(view, dataset).mode == OFF else ""


def why_no_standby(view: View, dataset: api.Dataset) -> str:
    """Return a sentence that says why no node should be the dataset's standby, or ""."""
    node = view.node(dataset.node_id)
    reason = why_unwanted(view, dataset) or next(rows.list_fixed(view, dataset), "")
    return reason or (why_no_pool(node) if node else "")


def has_unknown_settings(view: View, dataset: api.Dataset) -> bool:
    """Return True if the services that have the data's constraints and labels don't exist now."""
    users = (user for volume in dataset.volumes for user in volume.users)
    is_for_services = dataset.owner.is_stack or not all(user.is_container for user in users)
    return is_for_services and not rows.list_lasting(view, dataset)


def why_unrouted(spec: api.ServiceSpec) -> str:
    name = spec.annotations.name
    text = f"Service {name} uses the host's network, so it could keep answering on a lost node."
    return text if predefined_network_of(spec.task) == HOST else ""


def is_absent(node: api.Node | None) -> bool:
    return node is None or is_down(node) or is_shutting_down(node)


def holds_quorum(view: View, node_id: str) -> bool:
    """Return True if the node's loss would end the quorum."""
    voter_ids = [member.node_id for member in view.voters()]
    left = sum(not is_absent(view.node(key)) for key in voter_ids if key != node_id)
    return node_id in voter_ids and 2 * left <= len(voter_ids)


def set_standby(dataset: api.Dataset, node_id: str) -> None:
    """Change a row's standby. The former one may still grant its lease, so that ends."""
    if node_id != dataset.standby_node_id:
        dataset.standby_node_id, dataset.lease_id = node_id, ""


def find_copy(view: View, dataset: api.Dataset) -> api.StandbyCopy | None:
    """Return the complete copy of the present generation that the standby has reported."""
    return find_copy_on(view.node(dataset.standby_node_id) or api.Node(), dataset)


def has_damaged_copy(view: View, dataset: api.Dataset) -> bool:
    return (find_copy(view, dataset) or api.StandbyCopy()).is_damaged


def lacks_room(view: View, dataset: api.Dataset) -> bool:
    """Return True if the dataset's latest copies haven't fitted on its standby."""
    copies = (view.node(dataset.standby_node_id) or api.Node()).description.data.copies
    return any(copy.lacks_room for copy in copies if copy.label.dataset_id == dataset.id)


def describe_damage(view: View, dataset: api.Dataset) -> str:
    """Say which file the dataset's own node can't read and what to do, or return ""."""
    report = (view.node(dataset.node_id) or api.Node()).description.data
    if not (path := report.damaged_files.get(dataset.generation.id)):
        return ""
    text = (
        f"The {rows.describe_dataset(dataset)} is damaged. {rows.node_name(view, dataset)} can't "
        f"read the file {ellipsis(path, _PATH_WIDTH_MAX)}, so check its disk. "
    )
    # A move sends only the changes, so it doesn't read the damaged blocks.
    has_copy = find_copy(view, dataset) and not has_damaged_copy(view, dataset)
    if has_copy and dataset.id not in report.copy_errors:
        move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
        return f"{text}To continue with the standby's copy, run {move}."
    return f"{text}Delete the file, or get it back with `swarmctl backup cp`."


def find_copy_on(node: api.Node, dataset: api.Dataset) -> api.StandbyCopy | None:
    copies = node.description.data.copies
    wanted = (dataset.id, dataset.generation.id)
    return next((c for c in copies if (c.label.dataset_id, c.label.generation_id) == wanted), None)


def find_replacement(view: View, dataset: api.Dataset) -> api.Transfer | None:
    """Return the transfer that builds the dataset's next generation, if there is one."""
    unended = (row for row in transfers_of(view, dataset.id) if not has_ended(row))
    return next((row for row in unended if not is_backup(row)), None)


def is_failing_over(view: View, dataset: api.Dataset) -> bool:
    transfer = find_replacement(view, dataset)
    return transfer is not None and transfer.kind == api.TRANSFER_KIND_FAILOVER


def is_declined(view: View, transfer: api.Transfer) -> bool:
    """Return True for a failover that a user has cancelled during its node's present outage."""
    node = view.node(transfer.node_id)
    is_cancelled = transfer.kind == api.TRANSFER_KIND_FAILOVER and transfer.cancelled
    if not is_cancelled or node is None or not is_down(node):
        return False
    return transfer.meta.created_at_ns >= node.status.changed_at_ns


def find_wait_ns(view: View, dataset: api.Dataset, failover: api.Transfer) -> int:
    """Return how long the standby waits for the old node. A user's move only outlasts a lease."""
    if failover.lease_id:
        return policy_of(view, dataset).wait_ns
    return int(TAKEOVER_WAIT_S * NS_PER_SECOND)


def has_living_copy(view: View, dataset: api.Dataset) -> bool:
    """Return True if the standby is up and has a copy."""
    is_up = not is_down(view.node(dataset.standby_node_id))
    return is_up and find_copy(view, dataset) is not None


def needs_confirmation(view: View, dataset: api.Dataset) -> bool:
    """Return True if the dataset's node is down, and its standby waits for a user's yes."""
    node = view.node(dataset.node_id)
    if node is None or not is_down(node) or find_replacement(view, dataset) or dataset.forks:
        return False
    return has_living_copy(view, dataset) and policy_of(view, dataset).mode == MANUAL


def describe_takeover(view: View, dataset: api.Dataset) -> str:
    """Say when the standby takes over, as the end of a sentence about the data. Else return ""."""
    return " ".join(explain_takeover(view, dataset)).rstrip()


def explain_takeover(view: View, dataset: api.Dataset) -> tuple[str, str]:
    """Return the two parts of `describe_takeover`, which are the state and the remedy."""
    if needs_confirmation(view, dataset):
        name = rows.node_name(view, dataset)
        return f"waits for {name}, and loses nothing if that returns.", (
            f"To continue with the copy on {view.node_name(dataset.standby_node_id)} instead, "
            f"switch {name} off and run "
            f"`swarmctl volume move {rows.reference_to(view, dataset)}`. That gives up the last "
            "writes, so it shows how much and asks you."
        )
    failover = find_replacement(view, dataset)
    if failover is None or failover.kind != api.TRANSFER_KIND_FAILOVER:
        return "", ""
    # The standby begins its wait again after a restart.
    waits = (view.node(failover.to_node_id) or api.Node()).description.data.waits
    reported_ns = (one.since_ns for one in waits if one.transfer_id == failover.id)
    since_ns = max([failover.meta.created_at_ns, *reported_ns])
    at = format_time(since_ns + find_wait_ns(view, dataset, failover), "UTC")
    text = (
        f"is failing over to {view.node_name(failover.to_node_id)}, which takes over at {at} "
        f"unless {rows.node_name(view, dataset)} returns."
    )
    move = f"To take over sooner, run `swarmctl volume move {rows.reference_to(view, dataset)}`."
    return text, move * bool(failover.lease_id)


def grant_leases(view: View, node_id: str, request: api.Leases) -> api.Leases:
    """Answer a node as a manager. The view must be from a read that began after the request."""
    allowed = {
        row.generation.id
        for row in rows.on_node(view, node_id)
        if is_confirmed(view, row) and not is_failing_over(view, row)
    }
    keys = [key for key in request.generation_ids if key in allowed]
    return api.Leases(request_number=request.request_number, generation_ids=keys)


def goes_to_standby(view: View, dataset: api.Dataset, node: api.Node) -> bool:
    """Return True if its node's drain or shutdown moves the dataset without being asked to."""
    standby = view.node(dataset.standby_node_id)
    if standby is None or is_absent(standby):
        return False
    is_drained = node.spec.availability == api.NODE_AVAILABILITY_DRAIN
    is_leaving = is_shutting_down(node) or (is_drained and not node.spec.drain.stop_stateful)
    is_active = standby.spec.availability == api.NODE_AVAILABILITY_ACTIVE
    # A service that also mounts another dataset could run on neither node afterwards.
    is_linked = any(rows.find_linked(view, dataset))
    return is_leaving and is_active and not is_linked and policy_of(view, dataset).mode != OFF


def list_obsolete_copies(view: View, node_id: str) -> Iterator[str]:
    """Yield the ids of the datasets whose snapshots the node no longer needs."""
    for copy in (view.node(node_id) or api.Node()).description.data.copies:
        dataset = view.get(api.Dataset, copy.label.dataset_id)
        if dataset is None:
            key = copy.label.dataset_id
            yield from () if may_need_unknown(view, node_id, key) else [key]
        elif is_confirmed(view, dataset) and needs_no_former_standby(view, dataset):
            is_paired = node_id in (dataset.node_id, dataset.standby_node_id)
            yield from () if is_paired and dataset.standby_node_id else [dataset.id]


def needs_no_former_standby(view: View, dataset: api.Dataset) -> bool:
    """Return True if the dataset's node can read it, and its standby, if any, has a copy."""
    node = view.node(dataset.node_id)
    if node is None or is_down(node):
        return False
    is_readable = has_working_pool(node) or not dataset.generation.is_in_pool
    return is_readable and (not dataset.standby_node_id or find_copy(view, dataset) is not None)


def summarize_failover(view: View, dataset: api.Dataset, failover: api.Failover) -> str:
    return (
        f"{capitalize(describe_owner(dataset.owner))} has failed over from "
        f"{view.node_name(failover.old_node_id)} to {failover.to_hostname}, with the "
        f"{rows.name_all_volumes(dataset)} as of {format_time(failover.copied_at_ns, 'UTC')}."
    )


def describe_failover(view: View, dataset: api.Dataset, failover: api.Failover) -> str:
    """Say which writes a failover has lost, and where they are."""
    old, text = view.node_name(failover.old_node_id), summarize_failover(view, dataset, failover)
    if view.node(failover.old_node_id) is None:
        return f"{text} Later writes are only on the removed node."
    key, volumes = truncate_id(failover.old_generation_id), list_created(dataset)
    volume = next(iter(volumes), "VOLUME")
    return (
        f"{text} {old} was found down at {format_time(failover.down_at_ns, 'UTC')}. Later writes "
        f"are only on {old}. To read them while {old} is up, copy each volume as in `swarmctl "
        f"volume create --from {key}/{volume} lost-writes`, and mount that with `swarmctl run -v`. "
        "Once you have saved what you need, delete the old data with `swarmctl volume generation "
        f"rm {key}`."
    )


def list_unmerged(view: View, failovers: Iterable[api.Failover]) -> list[api.Failover]:
    """Return the failovers whose lost writes may still be in an old generation."""
    return [one for one in failovers if _may_have(view, one.old_node_id, one.old_generation_id)]


def _may_have(view: View, node_id: str, generation_id: str) -> bool:
    if (node := view.node(node_id)) is None:
        return False
    is_unknown = is_down(node) or not node.description.HasField("data")
    is_in_force = generation_id in node.description.data.pooled_ids
    return is_unknown or is_in_force or find_reported(view, node_id, generation_id) is not None
