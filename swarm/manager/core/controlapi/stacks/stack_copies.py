"""Deploy a stack's release under another name, for `backup restore --as`.

The copy must never act for the original. So it shares nothing that the original writes to, and
nothing by which clients reach the original. By default, it can't reach the outside either.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, MutableMapping

from swarm import api
from swarm.manager.core.controlapi.networks import isolation
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.stacks.releases import is_one_off
from swarm.manager.core.controlapi.stacks.stack_rollback import read_release
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.model.failover import OFF
from swarm.model.messages import copy_with
from swarm.model.networks.networks import HOST, NONE
from swarm.model.networks.proxy import LABEL_PREFIXES, PUBLIC_NETWORK
from swarm.model.services import settings
from swarm.model.stacks.stacks import (
    CONTAINER_NAME_LABEL,
    DEFAULT_NETWORK,
    PROJECT_LABEL,
    STACK_LABEL,
    VERSION_OF_LABEL,
    stack_of,
)
from swarm.model.text import join_names
from swarm.model.volumes import (
    FILE_IN_VOLUME,
    is_folder,
    is_inside,
    is_local_volume,
    is_named_volume,
    is_system_path,
    name_in_copy,
    volume_for_path,
)

_DROPPED_LABELS = (*LABEL_PREFIXES, settings.BACKUP.label, CONTAINER_NAME_LABEL)
_SERVICE_NAME = re.compile(r"\{\{ *\.Service\.Name *\}\}")


def copy(
    view: View, request: api.CopyStackRequest, ids: Ids, now_ns: int, who: str
) -> tuple[api.Transaction, list[str]]:
    """Return the transaction that deploys the copy, and warnings about how it differs.

    Raise InvalidRequest if the name is in use, or if the release can't be deployed.
    """
    stack.check_name(request.stack)
    stack.check_name(name := request.as_name)
    if view.services_of_stack(name):
        removal = "" if name == request.stack else f", or run `swarmctl stack rm {name}`"
        raise InvalidRequest(
            f"Stack {name} already exists. Choose another name for the copy{removal}.",
            ErrorCode.ALREADY_EXISTS,
        )
    specs, warnings = _find_specs(view, request)
    work = _Copy(view, request, specs)
    for spec in specs:
        work.add_service(spec)
    transaction, _ = stack.deploy(view, work.request, ids, now_ns, who)
    return transaction, list(dict.fromkeys([*warnings, *work.warnings]))


def _find_specs(
    view: View, request: api.CopyStackRequest
) -> tuple[list[api.ServiceSpec], list[str]]:
    """Return the specs of the nearest release, and a warning if that isn't the requested one."""
    name, kept = request.stack, view.releases_of(request.stack)
    if not kept:  # Docker's own client deploys a stack without a release.
        current = (view.current_spec(row.id) for row in view.services_of_stack(name))
        if specs := [spec for spec in current if not is_one_off(spec)]:
            return specs, []
        raise FailedPrecondition(
            f"There is no stack {name} to copy. Restore its data without --as, or get files with "
            "`swarmctl backup cp`."
        )
    wanted = request.release or kept[-1].number
    release = min(kept, key=lambda one: abs(one.number - wanted))
    spec_by_name, gone = read_release(view, release)
    if gone:
        raise FailedPrecondition(
            f"Release {release.number} of {name} can't be copied, because it needs what was "
            f"removed: {', '.join(gone)}. Choose a newer backup."
        )
    warning = (
        f"Stack {name} no longer has release {wanted}. The copy runs release {release.number}."
    )
    return list(spec_by_name.values()), [] if release.number == wanted else [warning]


class _Copy:
    """Builds the request that deploys the copy."""

    def __init__(
        self, view: View, asked: api.CopyStackRequest, specs: Collection[api.ServiceSpec]
    ) -> None:
        self._view, self._original, self._asked = view, asked.stack, asked
        self._is_isolated = not asked.allow_outbound
        self.request = api.DeployStackRequest(name=asked.as_name)
        self.warnings: list[str] = []
        mounts = [mount for spec in specs for mount in spec.task.container.mounts]
        self._written = {posixpath.normpath(one.source) for one in mounts if not one.read_only}
        self._original_by_volume: dict[str, str] = {}

    def add_service(self, original: api.ServiceSpec) -> None:
        spec, name = copy_with(original), original.annotations.name
        spec.annotations.name = self._rename(name)
        spec.endpoint.ClearField("ports")
        spec.ClearField("domains")
        for dependency in spec.depends_on:
            dependency.service_name = self._rename(dependency.service_name)
        self._relabel(spec.annotations.labels)
        self._relabel(spec.task.container.labels)
        self._change_settings(spec)
        spec.isolated = self._is_isolated
        if self._is_isolated:
            self._isolate(spec, name)
        for reference in spec.task.networks:
            self._copy_network(reference, name)
        self._copy_secrets_and_configs(spec.task.container)
        for mount in spec.task.container.mounts:
            if mount.type == api.MOUNT_TYPE_BIND:
                self._detach_folder(mount)
            elif mount.type == api.MOUNT_TYPE_VOLUME:
                self._detach_volume(mount, name)
        self.request.services.append(spec)
        if login := self._view.registry_auth("", original):
            self.request.registry_auths[spec.annotations.name] = login

    def _rename(self, name: str) -> str:
        return name_in_copy(name, self._original, self.request.name)

    def _relabel(self, labels: MutableMapping[str, str]) -> None:
        for key in list(labels):
            if key.lower().startswith(_DROPPED_LABELS):
                del labels[key]
            elif key in (STACK_LABEL, PROJECT_LABEL):
                labels[key] = self.request.name

    def _change_settings(self, spec: api.ServiceSpec) -> None:
        labels = spec.annotations.labels
        labels[settings.BACKUP.label] = settings.NO_BACKUP
        labels[settings.FAILOVER.label] = OFF
        if settings.has_schedule(spec):  # Without the label, the job would run immediately.
            labels[settings.SCHEDULE.label] = settings.SCHEDULE.default
        if settings.SHARED_VOLUMES.label in labels:
            shared = sorted(settings.SHARED_VOLUMES.value_in(spec))
            names = (one if is_folder(one) else self._rename(one) for one in shared)
            labels[settings.SHARED_VOLUMES.label] = ",".join(names)

    def _isolate(self, spec: api.ServiceSpec, service: str) -> None:
        """Take away all that leads outside, except the networks."""
        task, container = spec.task, spec.task.container
        if not task.networks:
            task.networks.add(network_name=f"{self._original}_{DEFAULT_NETWORK}")
        if isolation.sends_logs(task):
            task.ClearField("log_driver")
        row = self._view.service_by_name(service)
        sockets = {
            path
            for one in (self._view.tasks_of_service(row.id) if row else ())
            for path, kind in one.status.path_kinds.items()
            if kind in (api.PATH_KIND_SPECIAL, api.PATH_KIND_SOCKET_FOLDER)
        }
        lost = [name for name in isolation.HOST_FIELDS if getattr(container, name)]
        for name in lost:
            container.ClearField(name)  # pyright: ignore[reportArgumentType]
        for mount in list(container.mounts):
            path = posixpath.normpath(mount.source)
            if (isolation.may_have_sockets(mount) or path in sockets) and not self._find_member(
                path
            ):
                container.mounts.remove(mount)
                lost.append(path)
        if lost:
            self.warnings.append(f"The isolated copy of {service} runs without {join_names(lost)}.")

    def _copy_network(self, reference: api.NetworkReference, service: str) -> None:
        if reference.network_id == NONE:
            return
        name, spec = reference.network_name, api.NetworkSpec()
        if reference.network_id == HOST:
            name = DEFAULT_NETWORK
            self.warnings.append(f"The copy of {service} doesn't use its node's network.")
        elif row := self._view.get_by_name(api.Network, name):
            spec = copy_with(row.spec, subnet="", gateway="", ip_range="")
            spec.ClearField("aux_addresses")
            if stack_of(spec.annotations.labels) != self._original and name != PUBLIC_NETWORK:
                self.warnings.append(f"The copy can't reach other stacks on the network {name}.")
        spec.internal |= self._is_isolated
        spec.annotations.name = reference.network_id = self._rename(name)
        reference.network_name = reference.fixed_address = ""
        # A program's settings may have a full name such as shop_db.
        if service not in reference.aliases:
            reference.aliases.append(service)
        if all(one.annotations.name != spec.annotations.name for one in self.request.networks):
            self._relabel(spec.annotations.labels)
            self.request.networks.append(spec)

    def _copy_secrets_and_configs(self, container: api.ContainerSpec) -> None:
        """Copy the stack's own ones. A copy of an external one would need no right to use it."""
        for secret in container.secrets:
            row = self._view.secret(secret.secret_id)
            if row and stack_of(row.spec.annotations.labels) == self._original:
                self.request.secrets.append(row.spec)
                name = self._rename_version(self.request.secrets[-1].annotations)
                secret.secret_id, secret.secret_name = "", name
        for config in container.configs:
            row = self._view.config(config.config_id)
            if row and stack_of(row.spec.annotations.labels) == self._original:
                self.request.configs.append(row.spec)
                name = self._rename_version(self.request.configs[-1].annotations)
                config.config_id, config.config_name = "", name

    def _rename_version(self, annotations: api.Annotations) -> str:
        annotations.labels.pop(VERSION_OF_LABEL, None)
        annotations.name = self._rename(annotations.name)
        return annotations.name

    def _find_member(self, path: str) -> api.DatasetVolume | None:
        """Return the path of a node that has the original's data at this path, or None."""
        # Only a dataset tells a folder or a file with data from a socket.
        tops = sorted(top for top in self._written if is_folder(top) and is_inside(path, top))
        restored = [top for top in tops if self._is_restored(top)]
        for top in restored or {path} & self._written:
            found = (rows.find_volume(row, top) for row in rows.with_volume(self._view, top))
            if volume := next(found, api.DatasetVolume(name=top) if restored else None):
                return volume if restored or not volume.is_file else None
        return None

    def _is_restored(self, path: str) -> bool:
        return bool(rows.with_volume(self._view, volume_for_path(path, self.request.name)))

    def _detach_folder(self, mount: api.Mount) -> None:
        path, stack_name = posixpath.normpath(mount.source), self.request.name
        if (member := self._find_member(path)) is not None:
            name = volume_for_path(member.name, stack_name)
            volume = api.Mount(source=name, target=mount.target, read_only=mount.read_only)
            volume.type, volume.volume_labels[STACK_LABEL] = api.MOUNT_TYPE_VOLUME, stack_name
            inner = path.removeprefix(member.name).lstrip("/")
            volume.volume_subpath = FILE_IN_VOLUME if member.is_file else inner
            mount.CopyFrom(volume)
            # A dry run comes before the restore.
            if not (self._is_restored(member.name) or self._asked.dry_run):
                self.warnings.append(
                    f"The copy gets an empty volume in place of the folder {path}."
                )
        elif not mount.read_only:
            mount.read_only = True
            if not (is_system_path(path) or self._asked.dry_run):
                self.warnings.append(f"The copy can only read {path}.")

    def _detach_volume(self, mount: api.Mount, service: str) -> None:
        is_special = mount.volume_options or mount.volume_driver not in ("", "local")
        # A dataset's volume with a device is restored into a plain volume of the copy.
        is_restored = is_local_volume(mount) and rows.with_volume(self._view, mount.source)
        if is_special and (is_restored or posixpath.normpath(mount.source) in self._written):
            mount.ClearField("volume_driver")
            mount.ClearField("volume_options")
            if not is_restored:
                self.warnings.append(
                    f"The copy of {service} has an empty volume at {mount.target}."
                )
        if not is_named_volume(mount):
            return
        # The backup has the name that the placeholder had in the original.
        source = _SERVICE_NAME.sub(service, mount.source)
        mount.source = self._rename(source)
        mount.volume_labels[STACK_LABEL] = self.request.name
        if (other := self._original_by_volume.setdefault(mount.source, source)) != source:
            raise FailedPrecondition(
                f"The volumes {other} and {source} would both be {mount.source} in the copy. Get "
                "their files with `swarmctl backup cp`."
            )
