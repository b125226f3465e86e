"""Validate requests to back up, move, import, return or reset data, and to cancel that."""

import posixpath
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.data import clones, data_references, restores
from swarm.manager.core.controlapi.data.backup_targets import find_target
from swarm.manager.core.controlapi.data.volumes import check_volume_name
from swarm.manager.core.datasets import reports, rows, standbys
from swarm.manager.core.datasets.gaps import describe_gaps, list_gaps, name_gaps
from swarm.manager.core.datasets.generations import (
    describe_forked_copy,
    find_reported,
    is_confirmed,
    transfers_of,
)
from swarm.manager.core.datasets.policy import list_saved, policy_of, specs_of_owner
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.scheduler.destinations import Destinations, dataset_of
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes, list_nodes
from swarm.manager.core.store import Draft, Ids, View, is_down
from swarm.manager.core.store.kinds import by_outside_volume
from swarm.manager.core.transfers import backups, imports
from swarm.manager.core.transfers.new_rows import goes_to_pool, new_failover, new_transfer
from swarm.manager.core.transfers.preconditions import find_unmet_precondition
from swarm.model.limits import TRANSFERS_MAX
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.services.containers import is_container
from swarm.model.text import capitalize
from swarm.model.transfers import (
    ARCHIVE_SOURCE,
    describe_conflict,
    describe_transfer,
    has_ended,
    is_backup,
    is_in_place,
    is_move,
    kind_name,
    name_volumes,
)
from swarm.model.volumes import describe_volume, is_anonymous_name, is_folder


def plan_transfers(
    view: View, request: api.CreateTransferRequest, ids: Ids, found: Sequence[api.VolumeBackup] = ()
) -> tuple[list[api.Transfer], list[str]]:
    """Return the rows of a request, and warnings. Raise InvalidRequest if one of them would fail.

    For a restore, `found` are the backups in the repository and the snapshots, oldest first.
    """
    plan = _Plan(Draft(view), request, ids)
    match request.kind:
        case api.TRANSFER_KIND_BACKUP:
            plan.add_backups()
        case api.TRANSFER_KIND_STATE_BACKUP:
            plan.add_row(
                backups.new_state_backup(view, ids.new(), find_target(view, request.target))
            )
        case api.TRANSFER_KIND_RESTORE:
            plan.add_restores(found)
        case api.TRANSFER_KIND_MOVE:
            plan.add_moves()
        case api.TRANSFER_KIND_IMPORT:
            plan.add_import()
        case api.TRANSFER_KIND_RETURN:
            plan.add_return()
        case api.TRANSFER_KIND_RESET:
            plan.add_resets()
        case _:
            raise FailedPrecondition("This manager doesn't know that kind of transfer.")
    return plan.rows, plan.warnings


def store_transfers(view: View, planned: Sequence[api.Transfer], who: str) -> api.Transaction:
    """Build a transaction that creates the rows, and deletes the failovers that they supersede."""
    transaction = objects.create_all(planned, who)
    for row in planned:
        for other in (one for one in transfers_of(view, row.dataset_id) if _supersedes(row, one)):
            transaction.changes.extend(objects.delete_row(other, who).changes)
    return transaction


def cancel(view: View, key: str, who: str) -> api.Transaction:
    """Build a transaction that asks the leader to end a transfer."""
    transfer = objects.require(view, api.Transfer, key)
    if has_ended(transfer):
        raise FailedPrecondition(f"The {describe_transfer(transfer)} has ended already.")
    return objects.replace(copy_with(transfer, cancelled=True), who)


@dataclass
class _Plan:
    """Collects the rows of a request. The draft has them, so that each sees the earlier ones."""

    view: Draft
    request: api.CreateTransferRequest
    ids: Ids
    rows: list[api.Transfer] = field(default_factory=list[api.Transfer])
    warnings: list[str] = field(default_factory=list[str])

    def add_backups(self) -> None:
        view, request = self.view, self.request
        datasets = _find_backed_up(view, request)
        saved = [row for row in datasets if list_saved(view, row)] or datasets[:1]
        unmet_by_id: dict[str, str] = {}
        for dataset in saved:
            policy = policy_of(view, specs_of_owner(view, dataset))
            target = find_target(view, request.target or (policy.target_name if policy else ""))
            row = backups.new_backup(view, self.ids.new(), dataset, target)
            unmet_by_id[dataset.id] = find_unmet_precondition(view, NodeSet(), row)
            self.add_row(row, is_checked=len(saved) == 1 or view.is_test_restore)
        # One of several that can't start fails later, so that the others are still saved. But a
        # plan must not promise it.
        sound = [row for row in saved if not unmet_by_id[row.id]]
        if len(sound) < len(saved) and (request.dry_run or not sound):
            dataset = next(row for row in saved if unmet_by_id[row.id])
            what = f"{rows.describe_dataset(dataset)} on {rows.node_name(view, dataset)}"
            text = f"The {what} can't be backed up. {unmet_by_id[dataset.id]}"
            for other in sound[:1]:
                command = f"swarmctl backup create {rows.reference_to(view, other)}"
                text += f" To back up the data on {rows.node_name(view, other)}, run `{command}`."
            raise FailedPrecondition(text)

    def add_restores(self, found: Sequence[api.VolumeBackup]) -> None:
        view, request = self.view, self.request
        if request.for_preview:
            listed = clones.list_clones(view, request, self.warnings)
        else:
            listed = restores.list_restores(view, request, found, self.warnings)
        for dataset, backup, volumes, sources in listed:
            row = self._begin_row(dataset, volumes)
            row.backup.CopyFrom(backup)
            row.sources.extend(sources)
            is_here = not is_down(view.node(dataset.node_id))
            row.to_node_id = self._asked_node() or (dataset.node_id if is_here else "")
            if backup.is_snapshot:
                clones.place_clone(view, row, self._asked_node())
            else:
                target, row.repository = restores.find_origin(view, request.name, request.target)
                row.target_id, row.target_node_id = target.id, target.node_id
            if is_here and not is_in_place(row) and _list_lacking(dataset, row):
                raise FailedPrecondition(
                    f"The backup lacks {_list_lacking(dataset, row)}, so it must be restored on "
                    f"{dataset.hostname}. Move the data afterwards with `swarmctl volume move`."
                )
            if rows.is_per_node_dataset(row):
                row.to_node_id = restores.find_former_node(view, dataset, backup)
            self._add_replacement(row, dataset, backup.hostname)

    def add_moves(self) -> None:
        view, name = self.view, self.request.name
        found = data_references.require_datasets(view, name, self.request.node)
        datasets = [row for row in found if row.node_id and not row.owner.service] or found
        data_references.require_one_node(view, datasets, name)
        linked = (one for row in datasets for one in rows.find_linked(view, row))
        to_node_id = self._asked_node()
        for dataset in {row.id: row for row in (*datasets, *linked)}.values():
            if dataset.node_id != datasets[0].node_id:
                continue
            if not dataset.node_id:
                what = rows.describe_dataset(dataset)
                raise FailedPrecondition(f"The {what} is empty, and has no node.")
            if is_down(view.node(dataset.node_id)) and standbys.find_copy(view, dataset):
                self._add_failover(dataset, to_node_id)
                continue
            row = self._begin_row(dataset, ())
            for service, spec, _ in rows.list_replicas(view, dataset):
                if is_container(spec):
                    row.warning = f"The container {service.name} takes along only its volumes."
            row.to_node_id = to_node_id
            self.add_row(row)
            to_node_id = row.to_node_id

    def _add_failover(self, dataset: api.Dataset, to_node_id: str) -> None:
        row = new_failover(dataset, self.ids.new(), self.ids.new())
        row.to_node_id = to_node_id or row.to_node_id
        row.accepts_damage = standbys.has_damaged_copy(self.view, dataset)
        self._add_replacement(row, dataset, "")

    def add_import(self) -> None:
        view, name = self.view, self.request.as_name
        check_volume_name(name)
        if is_anonymous_name(name):
            raise InvalidRequest("Such a name is only for containers. Choose another name.")
        source, node_id = find_source(view, self.request.name)
        owner = imports.guess_owner(view, name)
        homes = [row for row in rows.of_owner(view, owner.name) if row.owner == owner]
        node_id = node_id or self._asked_node() or next((row.node_id for row in homes), "")
        candidates = (*rows.with_volume(view, source, node_id), *homes)
        dataset = next((row for row in candidates if row.node_id in (node_id, "")), None)
        row = self._begin_row(dataset or api.Dataset(owner=owner), [api.DatasetVolume(name=name)])
        row.to_node_id = node_id
        row.sources.append(source)
        row.writer_ids.extend(service.id for service in imports.find_writers(view, row))
        if homes and all(home.node_id not in (node_id, "") for home in homes):
            other = rows.node_name(view, homes[0])
            row.warning = (
                f"The other data of {owner.name} is on {other}. Bring it together with "
                f"`swarmctl volume move --to {quote_word(other)} {name}`."
            )
        self.add_row(row)

    def add_return(self) -> None:
        view, request = self.view, self.request
        theirs, shown = data_references.find_generation(view, request.name, request.node)
        dataset = reports.find_counterpart(view, theirs, shown.node_id)
        dataset = dataset or api.Dataset(id=theirs.id, owner=theirs.owner)
        is_settled = not dataset.forks and is_confirmed(view, dataset)
        if shown.state == api.GENERATION_STATE_CURRENT and is_settled:
            raise FailedPrecondition("That generation is the current one already.")
        # A retired generation reports only the volumes that it still has.
        reported = find_reported(view, shown.node_id, shown.id) or theirs
        volumes = (copy_with(volume) for volume in reported.volumes)
        row = self._begin_row(dataset, volumes)
        for volume in row.volumes:
            volume.ClearField("users")
            volume.created |= reported.generation.is_retired
        row.to_node_id = shown.node_id
        row.sources.append(shown.id)
        self._add_replacement(row, dataset, "")

    def add_resets(self) -> None:
        view, names_by_id = self.view, dict[str, list[str]]()
        if not self.request.volumes:
            raise InvalidRequest("Name the volumes that should start empty.")
        for reference in self.request.volumes:
            name = data_references.full_name(view, reference)
            found = data_references.require_datasets(view, name, self.request.node)
            if rows.find_volume(found[0], name) is None:
                raise InvalidRequest(f"{name} is no volume. Name its volumes.", ErrorCode.NOT_FOUND)
            data_references.require_one_node(view, found, reference)
            if not found[0].node_id:
                raise FailedPrecondition(f"The {describe_volume(name)} is abandoned already.")
            names_by_id.setdefault(found[0].id, []).append(name)
        for key, names in names_by_id.items():
            dataset = objects.require(view, api.Dataset, key)
            is_here = not is_down(view.node(dataset.node_id))
            emptied = [one for one in dataset.volumes if one.name in names or not is_here]
            volumes = (api.DatasetVolume(name=one.name, device=one.device) for one in emptied)
            row = self._begin_row(dataset, volumes)
            row.to_node_id = dataset.node_id if len(emptied) < len(dataset.volumes) else ""
            self._add_replacement(row, dataset, "")

    def _asked_node(self) -> str:
        return resolve.node(self.view, self.request.to_node).id if self.request.to_node else ""

    def _begin_row(
        self, dataset: api.Dataset, volumes: Iterable[api.DatasetVolume]
    ) -> api.Transfer:
        row = new_transfer(self.request.kind, dataset, self.ids.new(), self.ids.new())
        row.dataset_id = row.dataset_id or self.ids.new()
        row.volumes.extend(volumes)
        return row

    def _add_replacement(self, row: api.Transfer, dataset: api.Dataset, hostname: str) -> None:
        """Add a transfer that replaces data. "Down" is not "lost", so that needs consent."""
        node = self.view.node(dataset.node_id)
        is_silent = node is not None and is_down(node)
        row.replaces_silent |= is_silent
        if only_copy := describe_forked_copy(self.view, dataset):
            self.warnings.append(capitalize(only_copy))
        if is_silent and not (self.request.replace_silent or self.request.dry_run):
            raise FailedPrecondition(
                f"Node {dataset.hostname} is down, and may have newer data. Bring it back, or "
                "switch it off and add --force."
            )
        if is_silent and not is_move(row) and standbys.find_copy(self.view, dataset):
            self.warnings.append(
                f"This gives up the copy on {self.view.node_name(dataset.standby_node_id)}, which "
                f"may be newer. To use it, run `swarmctl volume move {dataset.owner.name}` instead."
            )
        if lacking := _list_lacking(dataset, row):
            is_kept = is_in_place(row)
            fate = (
                "keep their present data"
                if is_kept
                else f"stay on {dataset.hostname}, and start empty"
            )
            row.warning = (
                f"These volumes {fate}: {lacking}." if row.kind != api.TRANSFER_KIND_RESET else ""
            )
        self.add_row(row, hostname=hostname)

    def add_row(self, row: api.Transfer, *, hostname: str = "", is_checked: bool = True) -> None:
        """Give the transfer a destination if it needs one, and raise InvalidRequest if it fails."""
        view, nodes = self.view, NodeSet()
        # Scheduled backups have no limit, and must not use up the limit of restores.
        if sum(other.kind == row.kind for other in view.base.rows(api.Transfer)) >= TRANSFERS_MAX:
            raise FailedPrecondition(
                f"There were {TRANSFERS_MAX} {kind_name(row)} requests lately. Try again later."
            )
        for other in transfers_of(view, row.dataset_id):
            if _excludes(other, row) and not _supersedes(row, other):
                raise FailedPrecondition(describe_conflict(other))
        if row.to_node_id:
            nodes = count_nodes(view, filter(None, [view.node(row.to_node_id)]))
        elif not (is_backup(row) or row.kind == api.TRANSFER_KIND_RESET):
            row.to_node_id, nodes = _find_destination(view, dataset_of(view, row), hostname)
        if row.next_id and row.kind != api.TRANSFER_KIND_FAILOVER:
            row.to_pool = goes_to_pool(view, list_nodes(view), row)
        if is_checked and (unmet := find_unmet_precondition(view, nodes, row)):
            raise FailedPrecondition(unmet)
        self.rows.append(row)
        view.create(row)


def _find_backed_up(view: View, request: api.CreateTransferRequest) -> list[api.Dataset]:
    """Return the datasets that a name means, and those of other owners that its stack writes to."""
    name, services = request.name, view.services_of_stack(request.name)
    ids = {row.id for row in services}
    written = [
        dataset
        for dataset in (() if request.node else rows.of_stack(view, name))
        if any(
            user.writes and replica.service.id in ids
            for volume in dataset.volumes
            for user, replica in rows.list_users(view, volume)
        )
    ]
    found = [*data_references.find_datasets(view, name, request.node), *written]
    alone = filter(None, [view.service_by_name(name)])
    if not found and (gaps := list_gaps(view, services or alone)):
        raise FailedPrecondition(f"A backup can't have {name_gaps(gaps)}. {describe_gaps(gaps)}")
    unique = list({row.id: row for row in found}.values())
    return unique or data_references.require_datasets(view, name, request.node)


def _list_lacking(dataset: api.Dataset, row: api.Transfer) -> str:
    """Name the dataset's volumes that the transfer doesn't replace."""
    replaced = {volume.name for volume in row.volumes}
    names = [one.name for one in dataset.volumes if one.created and one.name not in replaced]
    return name_volumes(names) if names else ""


def _find_destination(view: View, dataset: api.Dataset, hostname: str) -> tuple[str, NodeSet]:
    """Return the id of a node that fits or "", and the nodes that were counted.

    Counting the tasks of all nodes would block a large cluster's leader, so it is done in batches.
    """
    found, nodes, node_id = list(view.nodes()), NodeSet(), ""
    for start in range(0, len(found), nodes.sample_size):
        nodes = count_nodes(view, found[start : start + nodes.sample_size])
        if node_id := Destinations(view, nodes, dataset).choose_node(hostname):
            break
    return node_id, nodes


def _supersedes(new: api.Transfer, other: api.Transfer) -> bool:
    """Return True if a user takes the copy, while the leader's failover still waits."""
    return new.kind == api.TRANSFER_KIND_FAILOVER and bool(other.lease_id) and not has_ended(other)


def _excludes(other: api.Transfer, new: api.Transfer) -> bool:
    """Return False if `new` can be queued behind `other`."""
    if not is_backup(other):
        return not (has_ended(other) or is_backup(new))
    return new.kind == other.kind and other.phase == api.TRANSFER_PHASE_WAITING


def find_source(view: View, reference: str) -> tuple[str, str]:
    """Return the source of an import, and the id of its node. An archive has no node.

    `reference` is one of the forms in CreateTransferRequest.name. If it names a node, only that
    node checks whether the files exist. Raise InvalidRequest if it is invalid or ambiguous.
    """
    if reference == ARCHIVE_SOURCE:
        return reference, ""
    if not reference.isprintable():
        raise InvalidRequest("A source has only printable characters.")
    if is_folder(reference):
        source = f"NODE:{quote_word(reference)}"
        raise InvalidRequest(f"Name the folder's node too, as in --from {source}.")
    place, colon, rest = reference.partition(":")
    if not colon and "/" in reference:
        return _find_in_generation(view, *reference.split("/", 1))
    name = data_references.full_name(view, reference)
    # A service's name, such as "db", must not be taken for the start of a node's id.
    if colon and (view.nodes_by_hostname(place) or view.node(place)):
        if rows.with_volume(view, name):
            raise InvalidRequest(
                f"Both a service and a node are named {place}. Use --from {name} for the volume, "
                "or the node's id for the folder."
            )
        return _parse_source(view, rest), resolve.node(view, place).id
    datasets = [row for row in rows.with_volume(view, name) if row.node_id]
    outside = view.find(api.Node, by_outside_volume, name)
    node_ids = [row.node_id for row in datasets] or [node.id for node in outside]
    if not node_ids:
        raise InvalidRequest(
            f"There is no volume {reference}{f', and no node {place}' if colon else ''}. See "
            "`swarmctl volume ls`, or name a node as in --from NODE:VOLUME.",
            ErrorCode.NOT_FOUND,
        )
    if len(node_ids) > 1:
        raise InvalidRequest(f"Several nodes have a volume {name}. Choose with --from NODE:{name}.")
    return name, node_ids[0]


def _find_in_generation(view: View, prefix: str, name: str) -> tuple[str, str]:
    theirs, shown = data_references.find_generation(view, prefix, "")
    if shown.state == api.GENERATION_STATE_CURRENT:
        raise FailedPrecondition("That generation is the current one. Name only the volume.")
    if is_folder(name) or rows.find_volume(theirs, name) is None:
        names = rows.list_volumes(theirs)
        raise InvalidRequest(f"That generation has only {names}.", ErrorCode.NOT_FOUND)
    return f"{shown.id}/{name}", shown.node_id


def _parse_source(view: View, text: str) -> str:
    if not is_folder(text):
        check_volume_name(name := data_references.full_name(view, text))
        return name
    path = posixpath.normpath(f"/{text.lstrip('/')}")
    if path == "/":
        raise InvalidRequest("A whole machine can't be copied. Name the folder with the data.")
    return path
