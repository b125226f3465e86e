"""Turn a stack's specs into those of a copy, for `backup restore --as` and for previews.

The copy must never act for the original. So it shares nothing that the original writes to, and
nothing by which clients reach the original. By default, it can't reach the outside either.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, MutableMapping
from functools import cached_property

from swarm import api
from swarm.manager.core.controlapi.networks import isolation, preview_domains
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.model.messages import copy_with
from swarm.model.networks.networks import BRIDGE, HOST, NONE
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

_DROPPED_LABELS = (*LABEL_PREFIXES, CONTAINER_NAME_LABEL)
_SERVICE_NAME = re.compile(r"\{\{ *\.Service\.Name *\}\}")


class CopySpecs:
    """Builds the request that deploys the copy. `previews.py` overrides what a preview needs."""

    _NOUN = "copy"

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

    def add_service(self, original: api.ServiceSpec) -> api.ServiceSpec:
        """Add a service to the request, and return its spec there."""
        spec, name = self.request.services.add(), self._name_original(original)
        spec.CopyFrom(original)
        spec.annotations.name = self._rename(name)
        self._close_entrances(spec)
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
        self._detach_files(spec.task.container, name)
        for mount in spec.task.container.mounts:
            if mount.type == api.MOUNT_TYPE_BIND:
                self._detach_folder(mount)
            elif mount.type == api.MOUNT_TYPE_VOLUME:
                self._detach_volume(mount, name)
        return spec

    def _name_original(self, spec: api.ServiceSpec) -> str:
        """Return the name that a service has in the original stack."""
        return spec.annotations.name

    def _close_entrances(self, spec: api.ServiceSpec) -> None:
        spec.endpoint.ClearField("ports")
        preview_domains.keep_only(spec, ())
        spec.ClearField("data_from")

    def _rename(self, name: str) -> str:
        return name_in_copy(name, self._original, self.request.name)

    def _relabel(self, labels: MutableMapping[str, str]) -> None:
        for key in list(labels):
            if key.lower().startswith(_DROPPED_LABELS):
                del labels[key]
            elif key in (STACK_LABEL, PROJECT_LABEL):
                labels[key] = self.request.name

    def _change_settings(self, spec: api.ServiceSpec) -> None:
        labels, required = spec.annotations.labels, isolation.list_required_labels(spec)
        for owner in (labels, spec.task.container.labels):
            for key in list(owner) if settings.BACKUP.label in required else ():
                if key.lower().startswith(settings.BACKUP.label):
                    del owner[key]
        labels.update(required)
        if settings.SHARED_VOLUMES.label in labels:
            shared = settings.SHARED_VOLUMES.value_in(spec)
            names = (one if is_folder(one) else self._rename(one) for one in shared)
            labels[settings.SHARED_VOLUMES.label] = ",".join(sorted(names))

    def _isolate(self, spec: api.ServiceSpec, service: str) -> None:
        """Take away all that leads outside, except the networks."""
        task, container = spec.task, spec.task.container
        if not task.networks:
            task.networks.add(network_name=f"{self._original}_{DEFAULT_NETWORK}")
        if isolation.sends_logs(task):
            task.ClearField("log_driver")
        sockets = self._list_paths(api.PATH_KIND_SPECIAL, api.PATH_KIND_SOCKET_FOLDER)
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
            self.warnings.append(
                f"The isolated {self._NOUN} of {service} runs without {join_names(lost)}."
            )

    def _list_paths(self, *kinds: api.PathKind.ValueType) -> set[str]:
        """Return the nodes' paths at which the original's tasks have found one of these kinds."""
        return {path for path, kind in self._reported_paths if kind in kinds}

    @cached_property
    def _reported_paths(self) -> set[tuple[str, api.PathKind.ValueType]]:
        services = self._view.services_of_stack(self._original)
        tasks = (task for row in services for task in self._view.tasks_of_service(row.id))
        return {pair for task in tasks for pair in task.status.path_kinds.items()}

    def _copy_network(self, reference: api.NetworkReference, service: str) -> None:
        name = reference.network_name or reference.network_id
        if name == NONE:
            return
        if name == HOST:
            self.warnings.append(f"The {self._NOUN} of {service} doesn't use its node's network.")
        is_built_in = name in (HOST, BRIDGE)
        found = None if is_built_in else self._find_network(name)
        own_name = self._rename(DEFAULT_NETWORK if is_built_in else name)
        reference.network_id, reference.network_name, reference.fixed_address = own_name, "", ""
        # A program's settings may have a full name such as shop_db.
        if service not in reference.aliases:
            reference.aliases.append(service)
        self._add_network(own_name, found or api.NetworkSpec())

    def _find_network(self, name: str) -> api.NetworkSpec | None:
        if (row := self._view.get_by_name(api.Network, name)) is None:
            return None
        is_own = stack_of(row.spec.annotations.labels) in (self._original, self.request.name)
        if not is_own and name != PUBLIC_NETWORK:
            self.warnings.append(
                f"The {self._NOUN} can't reach other stacks on the network {name}."
            )
        return row.spec

    def _add_network(self, name: str, original: api.NetworkSpec) -> None:
        if all(one.annotations.name != name for one in self.request.networks):
            spec = copy_with(original, subnet="", gateway="", ip_range="")
            spec.ClearField("aux_addresses")
            spec.annotations.name = name
            spec.internal |= self._is_isolated
            self._relabel(spec.annotations.labels)
            self.request.networks.append(spec)

    def _copy_secrets_and_configs(self, container: api.ContainerSpec) -> None:
        """Copy the stack's own ones. A copy of an external one would need no right to use it."""
        view = self._view
        for secret in container.secrets:
            row = view.secret(secret.secret_id) or view.get_by_name(api.Secret, secret.secret_name)
            if row and stack_of(row.spec.annotations.labels) == self._original:
                self.request.secrets.append(row.spec)
                secret.file.name = secret.file.name or secret.secret_name
                name = self._rename_version(self.request.secrets[-1].annotations)
                secret.secret_id, secret.secret_name = "", name
        for config in container.configs:
            row = view.config(config.config_id) or view.get_by_name(api.Config, config.config_name)
            if row and stack_of(row.spec.annotations.labels) == self._original:
                self.request.configs.append(row.spec)
                config.file.name = config.file.name or config.config_name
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

    def _detach_files(self, container: api.ContainerSpec, service: str) -> None:
        """Remove the mounts of the original's data files that the copy has no version of.

        Even a read-only mount would show the present data, and let the copy lock it.
        """
        # A dry run comes before the restore.
        for mount in () if self._asked.dry_run else list(container.mounts):
            path = posixpath.normpath(mount.source)
            if mount.type != api.MOUNT_TYPE_BIND or path not in self._written:
                continue
            if rows.with_volume(self._view, path) and self._find_member(path) is None:
                container.mounts.remove(mount)
                self.warnings.append(
                    f"The {self._NOUN} of {service} runs without {path}, which wasn't restored."
                )

    def _detach_folder(self, mount: api.Mount) -> None:
        path, stack_name = posixpath.normpath(mount.source), self.request.name
        if (member := self._find_member(path)) is not None:
            name = volume_for_path(member.name, stack_name)
            volume = api.Mount(source=name, target=mount.target, read_only=mount.read_only)
            volume.type, volume.volume_labels[STACK_LABEL] = api.MOUNT_TYPE_VOLUME, stack_name
            inner = path.removeprefix(member.name).lstrip("/")
            volume.volume_subpath = FILE_IN_VOLUME if member.is_file else inner
            volume.bind_create_source = bool(inner) and not self._is_restored(member.name)
            mount.CopyFrom(volume)
            # A dry run comes before the restore.
            if not (self._is_restored(member.name) or self._asked.dry_run):
                self.warnings.append(
                    f"The {self._NOUN} gets an empty volume in place of the folder {path}."
                )
        elif not mount.read_only:
            mount.read_only = True
            if not (is_system_path(path) or self._asked.dry_run):
                self.warnings.append(f"The {self._NOUN} can only read {path}.")

    def _detach_volume(self, mount: api.Mount, service: str) -> None:
        if self._detach_device(mount):
            self.warnings.append(
                f"The {self._NOUN} of {service} has an empty volume at {mount.target}."
            )
        if not is_named_volume(mount):
            return
        # The backup has the name that the placeholder had in the original.
        source = _SERVICE_NAME.sub(service, mount.source)
        mount.source = self._rename(source)
        mount.volume_labels[STACK_LABEL] = self.request.name
        if (other := self._original_by_volume.setdefault(mount.source, source)) != source:
            raise FailedPrecondition(
                f"The volumes {other} and {source} would both be {mount.source} in the "
                f"{self._NOUN}. Get their files with `swarmctl backup cp`."
            )

    def _detach_device(self, mount: api.Mount) -> bool:
        """Make a volume with a driver or options a plain one. Return True if it lacks its data."""
        is_special = mount.volume_options or mount.volume_driver not in ("", "local")
        # A dataset's volume with a device is restored into a plain volume of the copy.
        is_restored = is_local_volume(mount) and rows.with_volume(self._view, mount.source)
        if not (is_special and (is_restored or posixpath.normpath(mount.source) in self._written)):
            return False
        mount.ClearField("volume_driver")
        mount.ClearField("volume_options")
        return not is_restored
