"""Deploy or remove a stack in one atomic transaction.

Each of the stack's objects is validated as if the ones before it were already deployed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Generator, Iterable, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from swarm import api
from swarm.manager.core.allocator.revision import without_restarts
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.images import logins
from swarm.manager.core.controlapi.networks import isolation, networks
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.secrets import secrets_configs, stack_versions
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import (
    first_snapshots,
    preview_upkeep,
    previews,
    releases,
    renames,
)
from swarm.manager.core.controlapi.stacks.removed_services import remember_services
from swarm.manager.core.controlapi.stacks.sent_keys import check_keeps_keys
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.orchestrator.updates.depends_on import (
    find_cycle,
    is_held_by_failure,
    is_of_latest_run,
)
from swarm.manager.core.scheduler.kept_files import container_revision
from swarm.manager.core.store import Draft, Ids, View, files_of_container, noun_of, table_of
from swarm.manager.core.store.kinds import KIND_BY_TABLE, KIND_BY_TYPE, by_stack_label
from swarm.manager.core.store.objects import deletion_of, replacement_of, unwrap
from swarm.manager.core.store.ports import PortKey, port_key
from swarm.model.limits import TEMPLATE_LENGTH_PER_STACK_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.networks import fixed_addresses_of, ingress_ports
from swarm.model.services.containers import keeps_files
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.placeholders import select_checked_templates
from swarm.model.services.restart import furthest_per_slot, has_run
from swarm.model.services.settings import SCHEDULE, has_schedule
from swarm.model.services.tasks import has_failed
from swarm.model.services.updates import awaited_to_complete, is_paused
from swarm.model.stacks.project_files import (
    adopt_copied_files,
    map_copied_images,
    sent_file_version,
)
from swarm.model.stacks.stacks import EMPTY_STACK_NAME, STACK_LABEL, STACK_NAME, short_name
from swarm.model.text import blank_unprintable

_Spec = TypeVar("_Spec", api.ServiceSpec, api.NetworkSpec, api.SecretSpec, api.ConfigSpec)
_FileSpec = TypeVar("_FileSpec", api.SecretSpec, api.ConfigSpec)


def deploy(
    view: View, request: api.DeployStackRequest, ids: Ids, now_ns: int, who: str
) -> tuple[api.Transaction, list[api.StackChange]]:
    """Return the transaction that deploys a stack, and a summary of its changes.

    Raise InvalidRequest if any service, network, secret or config is invalid.
    """
    check_name(request.name)
    request, _ = previews.convert(view, request)
    _check_unique(request.services)
    _check_template_length(request.services)
    work = Deployment(view, request.name, ids, who)
    # Create networks with explicit subnets first, so that their subnets aren't allocated to other
    # networks.
    is_isolated = not request.data_from and isolation.is_isolated(view, request.name)
    for network in sorted(request.networks, key=lambda network: not network.subnet):
        with prefix_errors(f"network {network.annotations.name}"):
            own = _of_stack(network, request.name)
            own.internal |= is_isolated
            work.deploy_network(own, request.services)
    work.secrets = work.deploy_versions(api.Secret, request.secrets)
    work.configs = work.deploy_versions(api.Config, request.configs)
    specs = [_of_stack(spec, request.name) for spec in request.services]
    if request.HasField("check_index"):
        work.check_index(request.check_index)
    orphans = _find_orphans(view, request)
    renames.check_keeps_data(view, specs, orphans)
    if request.prune:
        # Remove old services first, because a renamed service may need their ports.
        work.remove_services(orphans)
    else:
        renames.check_single_writer(view, specs, orphans)
    networks.check_external(work.draft, specs)
    work.prepare_endpoints(specs)
    for spec in specs:
        with prefix_errors(f"service {spec.annotations.name}"):
            check_keeps_keys(view, spec, request.dropped_paths)
            work.deploy_service(spec, request)
    lasting = {spec.annotations.name for spec in specs if not releases.is_one_off(spec)}
    work.share_files(lasting, is_restart=request.is_restart)
    commit = releases.checked_commit(request.commit) if request.commit.ByteSize() else None
    work.record_release(now_ns, commit, files=request.files)
    if work.changes:
        work.remove_unused()
    order = {spec.annotations.name: number for number, spec in enumerate(specs)}
    work.done.sort(key=lambda c: order.get(c.name, -1) if c.table == api.TABLE_SERVICE else -1)
    _check_dependencies(work.draft, request.name, specs)
    transaction, headers = work.to_transaction(), request.registry_auths
    given = (logins.new_login("", spec, headers.get(spec.annotations.name, "")) for spec in specs)
    logins.store_logins(view, transaction, given)
    return transaction, work.done


def _is_restart(
    request: api.DeployStackRequest, old: api.ServiceSpec, new: api.ServiceSpec
) -> bool:
    """Return True if the service's new tasks would start its present containers again."""
    if request.is_restart:
        return old.task.container.image == new.task.container.image
    if new.annotations.name in request.rerun_services:
        old, new = without_restarts(old), without_restarts(new)
    return (old.task, old.endpoint, old.domains) == (new.task, new.endpoint, new.domains)


def _find_orphans(view: View, request: api.DeployStackRequest) -> list[api.Service]:
    """Return the stack's services that are no longer in its Compose file."""
    wanted = {spec.annotations.name for spec in request.services}
    unselected = set(request.unselected_services)
    return [
        old
        for old in view.services_of_stack(request.name)
        if old.name not in wanted and short_name(request.name, old.name) not in unselected
        if not _is_running_one_off(view, old)
    ]


def _check_unique(specs: Sequence[api.ServiceSpec]) -> None:
    for name, count in Counter(spec.annotations.name for spec in specs).items():
        if count > 1:
            raise InvalidRequest(f"The stack has {count} services named {name}. Rename them.")


def _check_template_length(specs: Sequence[api.ServiceSpec]) -> None:
    containers = (spec.task.container for spec in specs)
    length = sum(len(text) for one in containers for text, _ in select_checked_templates(one))
    if length > TEMPLATE_LENGTH_PER_STACK_MAX:
        raise InvalidRequest(
            f"The stack's templates, such as {{{{.Node.ID}}}}, have {length} characters in total. "
            f"The limit is {TEMPLATE_LENGTH_PER_STACK_MAX}. Split it into several stacks."
        )


@contextmanager
def prefix_errors(part: str) -> Generator[None]:
    """Prefix any InvalidRequest from the block with the name of the object that caused it."""
    try:
        yield
    except InvalidRequest as error:
        if error.subject == part:
            raise
        raise InvalidRequest(f"{part}: {error.message}", error.code, subject=part) from None


def remove(view: View, name: str, who: str) -> tuple[api.Transaction, list[api.StackChange]]:
    """Return the transaction that removes a stack, and a summary of its changes.

    Raise InvalidRequest if the stack doesn't exist, or if a service outside it uses one of its
    networks, secrets or configs.
    """
    if not name:
        raise InvalidRequest(EMPTY_STACK_NAME)
    work = Deployment(view, name, None, who)
    work.remove_services(view.services_of_stack(name))
    gone = {change.name for change in work.done}
    for row_type in (api.Secret, api.Config, api.Network):
        for row in view.find(row_type, by_stack_label, name):
            work.remove_object(row, gone)
    work.changes += [deletion_of(api.TABLE_RELEASE, row.id) for row in view.releases_of(name)]
    if find_source(view, name):
        # If only its data is left, the client continues an interrupted removal.
        work.changes += preview_upkeep.release_images(view, name, who)
    elif not work.changes:
        raise InvalidRequest(f"nothing found in stack: {name}", ErrorCode.NOT_FOUND)
    return work.to_transaction(), work.done


def check_name(name: str) -> None:
    if not name:
        raise InvalidRequest(EMPTY_STACK_NAME)
    if not STACK_NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid stack name '{name}': use only letters, digits, '.', '_' and '-'"
        )


@dataclass(slots=True)
class Deployment:
    """Builds the transaction that deploys a stack, and tracks the state that it would produce."""

    view: View
    stack: str
    ids: Ids | None
    who: str
    draft: Draft = field(init=False)
    done: list[api.StackChange] = field(default_factory=list[api.StackChange])
    changes: list[api.Change] = field(default_factory=list[api.Change])
    # Maps a row's table, id and version to the precondition that requires them.
    preconditions: dict[tuple[int, str, int], api.Precondition] = field(
        default_factory=dict[tuple[int, str, int], api.Precondition]
    )
    # Map each secret or config name in the Compose file to a versioned name such as `site_v2`.
    secrets: dict[str, str] = field(default_factory=dict[str, str])
    configs: dict[str, str] = field(default_factory=dict[str, str])
    # Versions of secrets and configs that this deployment supersedes.
    outdated: list[api.Secret | api.Config] = field(default_factory=list[api.Secret | api.Config])
    # The names of the services whose own specs have asked for new tasks.
    recreated: set[str] = field(default_factory=set[str])

    def __post_init__(self) -> None:
        self.draft = Draft(self.view)

    def check_index(self, index: int) -> None:
        """Raise InvalidRequest if a service of the stack has changed after this store version."""
        for old in self.view.services_of_stack(self.stack):
            service.check_version(self.view, old.id, 0, index)

    def deploy_network(self, spec: api.NetworkSpec, services: Sequence[api.ServiceSpec]) -> None:
        """Create a network, or update the labels and `attachable` flag of an existing one."""
        name = spec.annotations.name
        if spec.ingress:
            raise InvalidRequest("the ingress network can't be part of a stack. Leave it out.")
        old = self.draft.get_by_name(api.Network, name)
        if old is None:
            assert self.ids is not None, "only a deployment creates"
            # Make the stack's implicit default network large enough for all its services.
            members = [s for s in services if _joins_implicitly(s, name)]
            self.add_part(networks.create(self.draft, spec, self.ids, self.who, members))
            return
        self._check_ours("network", name, old.spec.annotations.labels.get(STACK_LABEL))
        if old.spec == spec:
            self.record_action(old.id, api.TABLE_NETWORK, name, api.STACK_ACTION_UNCHANGED)
        else:
            self.add_part(networks.update(old, spec, self.who))

    def deploy_versions(
        self, row_type: type[api.Secret | api.Config], specs: Sequence[_FileSpec]
    ) -> dict[str, str]:
        """Deploy secrets or configs, and map each declared name to the name of its version."""
        noun = noun_of(KIND_BY_TYPE[row_type].table)
        versions = stack_versions.versions_by_name(self.view, row_type, self.stack)
        # Several entries of a Compose file can have the same `name`.
        spec_by_name = {spec.annotations.name: spec for spec in specs}
        for spec in specs:
            if spec.data != spec_by_name[name := spec.annotations.name].data:
                raise InvalidRequest(f"Two {noun}s named {name} differ in content. Rename one.")
        # Nothing declares a sent file that was deleted from its folder, so nothing would remove it.
        for name in sorted(filter(sent_file_version, versions.keys() - spec_by_name.keys())):
            self.outdated += versions[name]
        names: dict[str, str] = {}
        for name, spec in spec_by_name.items():
            with prefix_errors(f"{noun} {name}"):
                labelled = _of_stack(spec, self.stack)
                names[name] = self._deploy_version(row_type, labelled, versions.get(name, []))
        return names

    def _deploy_version(
        self,
        row_type: type[api.Secret | api.Config],
        spec: api.SecretSpec | api.ConfigSpec,
        versions: Sequence[api.Secret | api.Config],
    ) -> str:
        """Return the name of a secret or config with this content, creating one if needed."""
        declared = spec.annotations.name
        by_name = partial(self.draft.get_by_name, row_type)
        holder = by_name(declared)
        if holder is not None and not versions:
            stack = holder.spec.annotations.labels.get(STACK_LABEL)
            self._check_ours(noun_of(table_of(holder)), declared, stack)
        old = stack_versions.with_content(versions, spec)
        self.outdated += [version for version in versions if version is not old]
        if old is None:
            assert self.ids is not None, "only a deployment creates"
            stack_versions.set_name(spec, stack_versions.next_name(versions, declared, by_name))
            # Compose projects use empty files for optional secrets.
            self.add_part(
                secrets_configs.create(self.draft, spec, self.ids, self.who, may_be_empty=True)
            )
            return spec.annotations.name
        name = old.spec.annotations.name
        stack_versions.set_name(spec, name)
        if old.spec == spec:
            self.record_action(old.id, table_of(old), name, api.STACK_ACTION_UNCHANGED)
        else:
            self.add_part(
                secrets_configs.update(self.draft, old.id, old.meta.version, spec, self.who)
            )
        return name

    def record_release(
        self,
        now_ns: int,
        commit: api.GitCommit | None,
        rollback_to: int = 0,
        files: Sequence[str] = (),
        *,
        with_data: bool = False,
        updated_service: str = "",
    ) -> bool:
        """Add a release after all services have been deployed. Return False if it has no news."""
        services = self.draft.services_of_stack(self.stack)
        release = releases.new_release(self.draft, self.stack, services, self.who, rollback_to)
        if commit is not None and commit.id:
            release.commit.CopyFrom(commit)
        earlier = (file for last in self.view.releases_of(self.stack)[-1:] for file in last.files)
        release.files.extend(map(blank_unprintable, files or earlier))
        names = [change.name for change in self.done if change.table == api.TABLE_SERVICE]
        if not (with_data or releases.is_news(self.view, self.draft, release, names)):
            return False
        release.with_data, release.updated_service = with_data, updated_service
        self.add_part(api.Transaction(changes=releases.record(self.view, release, now_ns)))
        self._replace_datasets(list(first_snapshots.request_snapshots(self.draft, release)))
        return True

    def _replace_datasets(self, datasets: Sequence[api.Dataset]) -> None:
        """Write rows that come from the draft. A transaction can change each row only once."""
        ids = {row.id for row in datasets}
        self.changes = [one for one in self.changes if one.replace.dataset.id not in ids]
        self.add_part(api.Transaction(changes=map(replacement_of, datasets)))

    def remove_unused(self) -> None:
        """Delete old versions of secrets and configs after all services have been deployed.

        Versions that a service still uses, or that a rollback could need, are kept.
        """
        if not self.outdated:
            return
        needed: set[tuple[api.Table.ValueType, str]] = set()
        for row in self.draft.services_of_stack(self.stack):
            for revision in (row.revision, row.previous_revision):
                spec = self.draft.spec(row.id, revision)
                needed.update(files_of_container(spec.task.container) if spec is not None else ())
        for old in self.outdated:
            key = table_of(old), old.id
            is_used = key in needed or self.view.services_using(*key)
            if not (is_used or self.draft.is_needed_by_release(*key)):
                self.add_part(objects.delete_row(old, self.who))

    def prepare_endpoints(self, specs: Sequence[api.ServiceSpec]) -> None:
        """Make the ports and fixed addresses of these specs available to their services."""
        ports = [port for spec in specs for port in spec.endpoint.ports]
        taken = Counter(port_key(port) for port in ports if port.published_port)
        ingress = set(map(port_key, ingress_ports(ports)))
        for spec in specs:
            self._give_up_ports(spec, taken, ingress)
            self.draft.addresses.upcoming.update(fixed_addresses_of(spec.task.networks))

    def _give_up_ports(
        self, spec: api.ServiceSpec, taken: Counter[PortKey], ingress: Collection[PortKey]
    ) -> None:
        """Mark the service's old ports that other services take as available to them.

        This lets two services swap ports in one deployment. Services can share a host port.
        """
        old = self.draft.service_by_name(spec.annotations.name)
        if old is None:
            return
        others = taken - Counter(map(port_key, spec.endpoint.ports))
        before = self.draft.current_spec(old.id).endpoint.ports
        # A number that the cluster has chosen stays with its service, and so does a kept port.
        change = old.port_change
        dropped = [
            *_without(before, spec.endpoint.ports),
            *_without(change.old_ports, change.new_ports),
        ]
        lost = [
            port
            for port in dropped
            if others[port_key(port)] and (port_key(port) in ingress or ingress_ports([port]))
        ]
        if lost:
            row = copy_with(old)
            row.ClearField("ports")
            row.ClearField("port_change")
            row.ports.extend(_without(old.ports, lost))
            self.draft.replace(row)

    def has_lost_ports(self, row: api.Service) -> bool:
        """Return True if `prepare_endpoints` has changed the service, which must then be stored."""
        return row != self.view.service(row.id)

    def require_own_spec(self, row: api.Service) -> api.ServiceSpec:
        """Return the service's spec. Raise InvalidRequest if it isn't part of this stack."""
        spec = self.draft.spec(row.id, row.revision)
        assert spec is not None, "a service's current revision is never pruned"
        self._check_ours("service", row.name, spec.annotations.labels.get(STACK_LABEL))
        return spec

    def deploy_service(self, spec: api.ServiceSpec, request: api.DeployStackRequest) -> None:
        stack_versions.rewrite_references(spec.task.container, self.secrets, self.configs)
        name = spec.annotations.name
        old = self.draft.service_by_name(name)
        if old is None:
            assert self.ids is not None, "only a deployment creates"
            self.add_part(service.create(self.draft, spec, self.ids, self.who))
            return
        before = self.require_own_spec(old)
        # Preserve the counter that `service update --force` increments, to avoid a needless update.
        spec.task.force_update = spec.task.force_update or before.task.force_update
        normal = service.normalize_spec(self.draft, spec, before)
        is_halted = is_paused(old) or is_held_by_failure(self.view, old)
        if normal.task != before.task:
            self.recreated.add(name)
        is_restart = _is_restart(request, before, normal)
        # An older revision may have had these files too, but with other containers.
        brings_files = is_restart and normal.task != before.task
        if (
            (brings_files and spec.task.force_update == before.task.force_update)
            or _must_run_again(self.view, old, before, normal)
            or self._restarts_with_dependency(spec)
        ):
            spec.task.force_update += 1
        elif normal == before and not (is_halted or self.has_lost_ports(old)):
            self.record_action(old.id, api.TABLE_SERVICE, name, api.STACK_ACTION_UNCHANGED)
            return
        self._update_service(old, spec, is_restart=is_restart)

    def _restarts_with_dependency(self, spec: api.ServiceSpec) -> bool:
        """Return True if `restart: true` asks for new tasks. Dependencies are deployed first."""
        followed = (one.service_name for one in spec.depends_on if one.restart)
        return spec.annotations.name not in self.recreated and not self.recreated.isdisjoint(
            followed
        )

    def share_files(self, deployed: Collection[str], *, is_restart: bool) -> None:
        """Give the stack's other services the deployed ones' files, if they share their volumes.

        Each new task copies its version into the volume, so a restart would undo the edit.
        """
        draft = self.draft
        rows = [(row, draft.current_spec(row.id)) for row in draft.services_of_stack(self.stack)]
        containers = (spec.task.container for row, spec in rows if row.name in deployed)
        sources = [*filter(map_copied_images, containers)]
        for row, before in rows if sources else ():
            # A job that has finished, such as a migration, would run again.
            has_ended = has_run(row, before, draft.tasks_of_service(row.id))
            if row.name in deployed or releases.is_one_off(before) or has_ended:
                continue
            spec = copy_with(before)
            for source in sources:
                adopt_copied_files(spec.task.container, source)
            if spec != before:
                with prefix_errors(f"service {row.name}"):
                    self._update_service(row, spec, is_restart=is_restart)

    def _update_service(
        self, old: api.Service, spec: api.ServiceSpec, *, is_restart: bool = False
    ) -> None:
        part = service.update(self.draft, old.id, old.meta.version, spec, self.who, is_release=True)
        created_by = container_revision(self.draft, old.id, old.task_revision)
        for row in new_revisions(part) if is_restart and keeps_files(spec) else ():
            row.container_revision = created_by
        self.add_part(part)

    def remove_services(self, removed: Sequence[api.Service]) -> None:
        """Remove services, and remember them for a later deployment."""
        for old in removed:
            self.add_part(objects.remove(self.draft, api.Service, old.id, self.who))
        self.add_part(api.Transaction(changes=remember_services(self.view, removed)))

    def remove_object(self, row: api.Network | api.Secret | api.Config, gone: set[str]) -> None:
        """Delete a network, secret or config.

        Raise InvalidRequest if a service still uses it. The services in `gone` are ignored.
        """
        table = table_of(row)
        users = [name for name in self.view.services_using(table, row.id) if name not in gone]
        if users:
            raise FailedPrecondition(
                f"{noun_of(table)} {row.spec.annotations.name} of the stack is still used by "
                f"{', '.join(users)}. Remove that service first."
            )
        self.add_part(objects.delete_row(row, self.who))

    def to_transaction(self) -> api.Transaction:
        preconditions = self.preconditions.values()
        return api.Transaction(who=self.who, preconditions=preconditions, changes=self.changes)

    def _check_ours(self, noun: str, name: str, stack: str | None) -> None:
        if stack == self.stack:
            return
        holder = f"of stack {stack}" if stack else "not part of a stack"
        raise InvalidRequest(
            f"{noun} {name} already exists and is {holder}. Remove it, or choose another "
            "stack name.",
            ErrorCode.ALREADY_EXISTS,
            subject=f"{noun} {name}",
        )

    def add_part(self, part: api.Transaction) -> None:
        """Add changes to the stack's transaction, and make them visible to later validation."""
        for change in part.changes:
            operation = change.WhichOneof("operation")
            if operation == "create":
                row = unwrap(change.create)[1]
                self.draft.create(row)
                self._record_row(row, api.STACK_ACTION_CREATED)
                if isinstance(row, api.ServiceRevision):
                    self.done[-1].after.CopyFrom(row.spec)
            elif operation == "replace":
                row = unwrap(change.replace)[1]
                self.draft.replace(row)
                self._record_row(row, api.STACK_ACTION_UPDATED)
            else:
                gone = change.delete
                row = self.draft.get(KIND_BY_TABLE[gone.table].row_type, gone.id)
                self._record_row(row, api.STACK_ACTION_REMOVED)
                self.draft.delete(gone.table, gone.id)
        self.changes += part.changes
        # Skip preconditions on rows that this transaction creates, because they don't exist yet.
        self.preconditions |= {
            (p.table, p.id, p.version): p for p in part.preconditions if p.version
        }

    def _record_row(self, row: object, action: api.StackAction.ValueType) -> None:
        if isinstance(row, api.Service):
            self.record_action(row.id, api.TABLE_SERVICE, row.name, action)
            if self.view.service(row.id) is not None:
                self.done[-1].before.CopyFrom(self.view.current_spec(row.id))
        elif isinstance(row, api.Network | api.Secret | api.Config):
            self.record_action(row.id, table_of(row), row.spec.annotations.name, action)

    def record_action(
        self, key: str, table: api.Table.ValueType, name: str, action: api.StackAction.ValueType
    ) -> None:
        self.done.append(api.StackChange(table=table, id=key, name=name, action=action))


def _without(
    ports: Iterable[api.PortConfig], others: Iterable[api.PortConfig]
) -> list[api.PortConfig]:
    known = {port.SerializeToString() for port in others}
    return [port for port in ports if port.SerializeToString() not in known]


def _must_run_again(
    view: View, row: api.Service, before: api.ServiceSpec, spec: api.ServiceSpec
) -> bool:
    """Return True if the deployment has to force new tasks, so that a failed run is repeated."""
    if row.run_skipped:
        # The last task may have the new spec already, and would then not be replaced.
        return spec.task != before.task
    tasks = view.tasks_of_service(row.id)
    if spec.task != before.task or is_scaled_to_zero(before) or not has_run(row, before, tasks):
        return False
    latest_run = (task for task in tasks if is_of_latest_run(view, row, task))
    return any(map(has_failed, furthest_per_slot(latest_run)))


def _is_running_one_off(view: View, row: api.Service) -> bool:
    """Return True for an unfinished `compose run` container, which doesn't count as an orphan."""
    spec = view.current_spec(row.id)
    return releases.is_one_off(spec) and not has_run(row, spec, view.tasks_of_service(row.id))


def _joins_implicitly(spec: api.ServiceSpec, network_name: str) -> bool:
    return any(
        reference.implicit and network_name in (reference.network_id, reference.network_name)
        for reference in spec.task.networks
    )


def _of_stack(spec: _Spec, stack: str) -> _Spec:
    copy = deepcopy(spec)
    copy.annotations.labels[STACK_LABEL] = stack
    return copy


def _check_dependencies(draft: Draft, stack: str, specs: Sequence[api.ServiceSpec]) -> None:
    for spec in specs:
        for dependency in spec.depends_on:
            if draft.service_by_name(dependency.service_name) is None:
                raise InvalidRequest(
                    f"service {spec.annotations.name} depends on {dependency.service_name}, "
                    "which doesn't exist. Deploy that service too, or remove it from depends_on.",
                    ErrorCode.NOT_FOUND,
                    subject=f"service {spec.annotations.name}",
                )
    # A dependency cycle may include services of the stack that are not in this request.
    specs = [draft.current_spec(row.id) for row in draft.services_of_stack(stack)]
    scheduled = {spec.annotations.name for spec in specs if has_schedule(spec)}
    if awaited := scheduled & awaited_to_complete(specs):
        raise InvalidRequest(
            f"A service waits for {min(awaited)} to complete, but a deployment doesn't run a "
            f"scheduled job. Remove it from depends_on, or remove its label {SCHEDULE.label}."
        )
    cycle = find_cycle(specs)
    if cycle:
        raise InvalidRequest(
            f"services depend on each other in a circle: {' -> '.join(cycle)}. Remove one of "
            "these entries from depends_on."
        )
