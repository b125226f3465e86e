"""Apply the `--X-add` and `--X-rm` flags of `service update` to the lists of a spec.

Each function takes the current, added and removed entries, and returns the new entries. The rules
and the sort orders follow cli/command/service/update.go in docker/cli.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TypeVar

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.service.port_flag import PortRange, join_ports
from swarm.cli.service.values import to_map
from swarm.model.containers.file_target import target_path
from swarm.model.docker.enum_names import PROTOCOL, PUBLISH_MODE
from swarm.model.networks.networks import parse_host_ip

_Reference = TypeVar("_Reference", api.SecretReference, api.ConfigReference)
_Texts = Sequence[str]
_Ports = Sequence[api.PortConfig]


def sorted_set(current: _Texts, added: _Texts, removed: _Texts) -> list[str]:
    return sorted({*current, *added} - {*removed})


def key_values(current: Mapping[str, str], added: _Texts, removed: _Texts) -> dict[str, str]:
    return {key: text for key, text in {**current, **to_map(added)}.items() if key not in removed}


def variables(current: _Texts, added: _Texts, removed: _Texts) -> list[str]:
    """Merge environment variables by name, keeping their order."""
    by_name = {variable.partition("=")[0]: variable for variable in (*current, *added)}
    return [text for name, text in by_name.items() if name not in removed]


def hosts(current: _Texts, added: _Texts, removed: Collection[tuple[str, str]]) -> list[str]:
    """Add and remove /etc/hosts entries. Order is preserved because the first match wins."""
    kept: list[str] = []
    for line in current:
        address, *names = line.split()
        left = [n for n in names if not {(n, ""), (n, address)} & {*removed}]
        if left:
            kept.append(" ".join([address, *left]))
    return list(dict.fromkeys([*kept, *added]))


def ulimits(
    current: Iterable[api.Ulimit], added: Iterable[api.Ulimit], removed: _Texts
) -> list[api.Ulimit]:
    by_name = {ulimit.name: ulimit for ulimit in (*current, *added)}
    return [by_name[name] for name in sorted(by_name) if name not in removed]


def devices(
    current: Iterable[api.Device], added: Iterable[api.Device], removed: _Texts
) -> list[api.Device]:
    """Add devices, and remove them by their path on the node or in the container."""
    kept = (d for d in current if d.source not in removed and d.target not in removed)
    return list({device.target or device.source: device for device in (*kept, *added)}.values())


def generic_resources(
    current: Iterable[api.GenericResource], added: Iterable[api.GenericResource], removed: _Texts
) -> list[api.GenericResource]:
    """Add and remove generic resources. Raise CliError when removing an unknown resource."""
    by_kind = {resource.kind: resource for resource in (*current, *added)}
    gone = {text.partition("=")[0] for text in removed}
    if unknown := sorted(gone - set(by_kind)):
        raise CliError(f"the service doesn't reserve a generic resource '{unknown[0]}'")
    return [resource for kind, resource in by_kind.items() if kind not in gone]


def preferences(
    current: Iterable[api.PlacementPreference], added: _Texts, removed: _Texts
) -> list[api.PlacementPreference]:
    kept = [preference for preference in current if preference.spread_descriptor not in removed]
    return kept + [api.PlacementPreference(spread_descriptor=spread) for spread in added]


def mounts(
    current: Iterable[api.Mount], added: Sequence[api.Mount], removed: _Texts
) -> list[api.Mount]:
    """Merge mounts by target. Raise CliError if two added mounts have the same target."""
    if len({mount.target for mount in added}) < len(added):
        raise CliError("duplicate mount target")
    by_target = {mount.target: mount for mount in (*current, *added)}
    gone = {target.rstrip("/") for target in removed}
    kept = [mount for target, mount in by_target.items() if target.rstrip("/") not in gone]
    return sorted(kept, key=lambda mount: (mount.source, mount.target))


def references(
    current: Iterable[_Reference], added: Iterable[_Reference], removed: _Texts
) -> list[_Reference]:
    """Add and remove secrets or configs. Removals match by name, then by ID or target path."""
    left = list(current)
    for text in removed:
        gone = [r for r in left if text == _name_and_id(r)[0]] or [
            r for r in left if text in (_name_and_id(r)[1], r.file.name, target_path(r))
        ]
        left = [reference for reference in left if reference not in gone]
    return [*left, *added]


def networks(
    current: Sequence[api.NetworkReference], added: Sequence[api.NetworkReference], removed: _Texts
) -> list[api.NetworkReference]:
    """Add and remove a service's networks. Re-adding a network replaces its aliases."""
    gone = [n for text in removed for n in _match_networks(current, text)]
    # Match added networks exactly, so that a new network's name isn't mistaken for an ID prefix.
    added_texts = {n.network_id for n in added}
    gone += [n for n in current if added_texts & {n.network_name, n.network_id}]
    return [*(n for n in current if n not in gone), *added]


def _match_networks(
    current: Sequence[api.NetworkReference], text: str
) -> list[api.NetworkReference]:
    by_name = [n for n in current if n.network_name == text]
    by_id = [n for n in current if text and n.network_id.startswith(text)]
    return by_name or (by_id if len(by_id) == 1 else [])


def ports(current: _Ports, added: Sequence[PortRange], removed: Sequence[PortRange]) -> _Ports:
    """Add and remove published ports.

    Removals match on protocol, target port and mode, and also on the host IP if one is given.
    """
    gone = {(_target(port), parse_host_ip(port.host_ip)) for port in join_ports(removed)}
    kept = (p for p in current if gone.isdisjoint({(_target(p), ""), (_target(p), p.host_ip)}))
    by_text = {_port_text(port): port for port in kept}
    for port in join_ports(added):
        known = by_text.setdefault(_port_text(port), port)
        known.ipv4_only, known.open = port.ipv4_only, port.open
    return [by_text[text] for text in sorted(by_text)]


def _name_and_id(reference: api.SecretReference | api.ConfigReference) -> tuple[str, str]:
    if isinstance(reference, api.SecretReference):
        return reference.secret_name, reference.secret_id
    return reference.config_name, reference.config_id


def _target(port: api.PortConfig) -> tuple[int, int, int]:
    return port.protocol, port.target_port, port.publish_mode


def _port_text(port: api.PortConfig) -> str:
    protocol, mode = PROTOCOL.name_of(port.protocol), PUBLISH_MODE.name_of(port.publish_mode)
    return f"{port.published_port}:{port.target_port}/{protocol}/{mode}/{port.host_ip}"
