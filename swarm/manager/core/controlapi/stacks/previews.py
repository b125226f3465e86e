"""Turn a deployment into that of a preview, which runs on a clone of another stack's data.

A preview is a copy whose specs come from a checkout, so most of their names are already its own.
A stored spec may come again, so a second conversion changes nothing. See docs/design/backups.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.networks import isolation, preview_domains
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.stacks.copy_specs import CopySpecs
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest, apply_rule
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_mounted_volume
from swarm.model.cluster.features import SNAPSHOT_LEVEL, advise_upgrade, level_of_cluster
from swarm.model.messages import copy_with
from swarm.model.networks.domains import is_closed
from swarm.model.networks.networks import NONE
from swarm.model.networks.proxy import list_proxy_labels
from swarm.model.services import settings
from swarm.model.stacks.project_files import sent_file_version
from swarm.model.stacks.stacks import project_of, short_name
from swarm.model.text import join_names, name_all
from swarm.model.volumes import (
    clean_path,
    is_folder,
    is_inside,
    is_memory_volume,
    is_named_volume,
    is_system_path,
    name_in_copy,
)

# Only the services that may reach the outside join this network. All others are internal.
_OUTBOUND_NETWORK = "swarm-outbound"


def convert(
    view: View, request: api.DeployStackRequest
) -> tuple[api.DeployStackRequest, list[str]]:
    """Return the request to deploy, and notes on what a preview leaves out.

    Another stack's request is returned as it is. Raise InvalidRequest if `data_from` doesn't fit.
    """
    source = find_source(view, request.name)
    if source and request.data_from not in ("", source):
        raise FailedPrecondition(
            f"Stack {request.name} is a preview of {source}, and not of {request.data_from}. "
            f"Choose another name, or run `swarmctl stack rm {request.name}` first."
        )
    if request.data_from and not source:
        _check_new(view, request.name, source := request.data_from)
    if not source:
        return request, []
    work = _PreviewSpecs(view, request, source)
    for spec in request.services:
        work.add_service(spec)
    return work.request, list(work.list_notes())


def _check_new(view: View, name: str, source: str) -> None:
    if level_of_cluster(view.cluster()) < SNAPSHOT_LEVEL:
        advice = advise_upgrade(view.nodes(), view.cluster())
        raise FailedPrecondition(f"A preview needs this version's features. {advice}")
    if not view.services_of_stack(source):
        raise InvalidRequest(
            f"There is no stack {source[:200]} to take the data from. See `swarmctl stack ls`.",
            ErrorCode.NOT_FOUND,
        )
    # The users of the first source would no longer decide who gets its data.
    if first := find_source(view, source):
        raise FailedPrecondition(f"Stack {source} is a preview itself. Use --data-from {first}.")
    isolation.check_unused(view, name, source)
    if name.startswith(f"{source}_") or source.startswith(f"{name}_"):
        raise FailedPrecondition(
            f"The volumes of {name} and {source} could have the same names. Choose a name such as "
            "pr-12 for the preview."
        )


class _PreviewSpecs(CopySpecs):
    _NOUN = "preview"

    def __init__(self, view: View, checkout: api.DeployStackRequest, source: str) -> None:
        self._checkout, name = checkout, checkout.name
        originals = [view.current_spec(row.id) for row in view.services_of_stack(source)]
        asked = api.CopyStackRequest(stack=source, as_name=name)
        super().__init__(view, asked, [*checkout.services, *originals])
        self.request = copy_with(checkout, data_from=source)
        for field in ("services", "networks"):
            self.request.ClearField(field)
        for declared in (*self.request.secrets, *self.request.configs):
            declared.annotations.name = self._rename_declared(declared.annotations.name)
        deployed = (view.current_spec(row.id) for row in view.services_of_stack(name))
        spec_by_name = {one.annotations.name: one for one in (*deployed, *checkout.services)}
        entries = (entry for spec in spec_by_name.values() for entry in spec.domains)
        self._closed_by_name = {entry.name: entry for entry in entries if is_closed(entry)}
        # Maps a noun such as "port" to the names of what the preview leaves out.
        self._dropped: dict[str, list[str]] = {}
        self._unguarded: list[str] = []

    def list_notes(self) -> Iterator[str]:
        parts = [name_all(noun, [*dict.fromkeys(names)]) for noun, names in self._dropped.items()]
        if parts:
            yield f"The preview leaves out: {'; '.join(parts)}. See docs/how-to/previews.md."
        if names := [*dict.fromkeys(self._unguarded)]:
            yield (
                f"The preview doesn't serve {join_names(names)}, because everybody could read its "
                "data. Give the domain `passwords` or `allow`, or declare it `open: true`."
            )
        yield from dict.fromkeys(self.warnings)

    def add_service(self, original: api.ServiceSpec) -> api.ServiceSpec:
        apply_rule(settings.check_settings, original)
        given, outbound = copy_with(original), self._rename(_OUTBOUND_NETWORK)
        for joined in [
            n for n in given.task.networks if outbound in (n.network_id, n.network_name)
        ]:
            given.task.networks.remove(joined)
        spec = super().add_service(given)
        has_network = all(NONE not in (n.network_id, n.network_name) for n in spec.task.networks)
        if "outbound" in settings.list_exceptions(spec) and has_network:
            spec.task.networks.add(network_id=outbound)
            if all(one.annotations.name != outbound for one in self.request.networks):
                self.request.networks.add().annotations.name = outbound
        return spec

    def _drop(self, noun: str, name: object) -> None:
        self._dropped.setdefault(noun, []).append(str(name))

    def _name_original(self, spec: api.ServiceSpec) -> str:
        return f"{self._original}_{short_name(self.request.name, spec.annotations.name)}"

    def _rename(self, name: str) -> str:
        preview = self.request.name
        is_own = name.startswith(f"{preview}_")
        return name if is_own else name_in_copy(name, self._original, preview)

    def _rename_declared(self, name: str) -> str:
        """Rename a secret or config. The name of a sent file has a shortened stack's name."""
        return name if sent_file_version(name) else self._rename(name)

    def _close_entrances(self, spec: api.ServiceSpec) -> None:
        spec.data_from = self._original
        for port in spec.endpoint.ports:
            if port.published_port:
                self._drop("port", port.published_port)
            # The source may need any fixed number later.
            port.published_port = 0
        if spec.endpoint.ports and "ports" not in settings.list_exceptions(spec):
            spec.endpoint.ClearField("ports")
        if any(list_proxy_labels(spec)):
            self._drop("proxy labels of service", short_name(self.request.name, _name_of(spec)))
        preview_domains.keep_only(spec, filter(self._may_serve, spec.domains))

    def _may_serve(self, entry: api.Domain) -> bool:
        name = entry.name
        if not preview_domains.is_available(self._view, self.request.name, self._original, name):
            self._drop("domain", name)
        elif not preview_domains.is_guarded(entry, self._closed_by_name.get(name, entry)):
            self._unguarded.append(name)
        else:
            return True
        return False

    def _change_settings(self, spec: api.ServiceSpec) -> None:
        labels, label = spec.annotations.labels, settings.SCHEDULE.label
        schedule = labels.get(label)
        super()._change_settings(spec)
        if labels.get(label) != schedule:
            self._drop("schedule of job", short_name(self.request.name, _name_of(spec)))
        if "standby" not in settings.list_exceptions(spec):
            # A preview without a standby must not fail the cluster's drills.
            labels[settings.DRILL.label] = "accept"

    def _isolate(self, spec: api.ServiceSpec, service: str) -> None:
        super()._isolate(spec, service)
        for name in isolation.list_host_capabilities(spec.task.container):
            spec.task.container.capability_add.remove(name)
            self._drop("added right", name)

    def _find_network(self, name: str) -> api.NetworkSpec | None:
        declared = (one for one in self._checkout.networks if one.annotations.name == name)
        if found := next(declared, None):
            return found
        # `compose run` doesn't send the networks that exist.
        original = super()._find_network(name)
        own = self._view.get_by_name(api.Network, self._rename(name))
        return own.spec if own else original

    def _copy_secrets_and_configs(self, container: api.ContainerSpec) -> None:
        secrets = {one.annotations.name for one in self._checkout.secrets}
        for secret in (one for one in container.secrets if one.secret_name in secrets):
            secret.file.name = secret.file.name or secret.secret_name
            secret.secret_name = self._rename_declared(secret.secret_name)
        configs = {one.annotations.name for one in self._checkout.configs}
        for config in (one for one in container.configs if one.config_name in configs):
            config.file.name = config.file.name or config.config_name
            config.config_name = self._rename_declared(config.config_name)
        super()._copy_secrets_and_configs(container)

    def _find_member(self, path: str) -> api.DatasetVolume | None:
        """Return the written folder that has this path. No snapshot has a node's folders."""
        others = self._list_paths(api.PATH_KIND_FILE, api.PATH_KIND_SPECIAL)
        for top in sorted(one for one in self._written - others if is_folder(one)):
            mount = api.Mount(type=api.MOUNT_TYPE_BIND, source=top)
            is_data = not (is_system_path(top) or isolation.may_have_sockets(mount))
            if is_data and is_inside(path, top):
                return api.DatasetVolume(name=top)
        return None

    def _detach_files(self, container: api.ContainerSpec, service: str) -> None:
        """Raise FailedPrecondition for a writable file of a node, which no snapshot has."""
        files = self._list_paths(api.PATH_KIND_FILE)
        for mount in (one for one in container.mounts if one.type == api.MOUNT_TYPE_BIND):
            path = clean_path(mount.source)
            if path in files and not (mount.read_only or is_system_path(path)):
                raise FailedPrecondition(
                    f"The preview of {service} would share production's file {path}, and could "
                    "lock it. If the service only reads that file, add :ro to its mount. Otherwise "
                    "keep the file in a volume."
                )

    def _detach_device(self, mount: api.Mount) -> bool:
        is_special = mount.volume_options or mount.volume_driver not in ("", "local")
        lacks_data = bool(is_special) and not is_memory_volume(mount)
        mount.ClearField("volume_driver")
        mount.ClearField("volume_options")
        if is_named_volume(mount) and not mount.source.startswith(f"{self.request.name}_"):
            datasets = rows.with_volume(self._view, mount.source)
            lacks_data |= any(row.owner.name != self._original for row in datasets)
        return lacks_data

    def _detach_volume(self, mount: api.Mount, service: str) -> None:
        super()._detach_volume(mount, service)
        for _, row in self._view.find_current(by_mounted_volume, mount.source):
            if project_of(row.spec) != self.request.name and not self._is_cloned(mount.source):
                raise FailedPrecondition(
                    f"Service {_name_of(row.spec)} mounts {mount.source}, which would be a volume "
                    "of the preview. Choose another name for the preview."
                )

    def _is_cloned(self, volume: str) -> bool:
        return any(row.cloned_from for row in rows.with_volume(self._view, volume))


def _name_of(spec: api.ServiceSpec) -> str:
    return spec.annotations.name
