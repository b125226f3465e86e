"""Converts Compose networks to network specs and service attachments."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Network

from swarm import api
from swarm.compose.project import Note, Project
from swarm.compose.specs import unsupported
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.names import Names
from swarm.compose.tree import Mapping, Scalar, as_mapping
from swarm.model.docker.network import OVERLAY
from swarm.model.limits import AUX_ADDRESSES_MAX
from swarm.model.networks.networks import (
    ALIAS,
    BRIDGE,
    DOCKER_OPTION_PREFIX,
    HOST,
    KNOWN_OPTIONS,
    PREDEFINED,
    PREFIX_LENGTH_MAX,
    PROTECTIVE_OPTION_REMEDY,
    find_protective_option,
    is_host_address,
    parse_subnet,
    split_link,
)
from swarm.model.stacks.stacks import DEFAULT_NETWORK, STACK_LABEL

# Single-host Compose files often use the "bridge" driver, which we treat as "overlay".
_DRIVERS = ("", OVERLAY, "bridge")
# These modes put a container on Docker's default bridge, where no other service can reach it.
_BRIDGE_MODES = (BRIDGE, "default")
_INTERFACE_NAME_OPTION = f"{DOCKER_OPTION_PREFIX}endpoint.ifname"


def parse_references(
    service: str,
    container_name: str,
    fields: Fields,
    project: Project,
    names: Names,
    notes: list[Note],
) -> list[api.NetworkReference]:
    """Return a service's network attachments.

    Raise ComposeError if its settings conflict. The Compose service name, `container_name` and
    `hostname` become DNS aliases on each overlay network.
    """
    own_names = [service]
    hostname = fields.node.get("hostname")
    if isinstance(hostname, Scalar):
        own_names += filter(ALIAS.fullmatch, [hostname.text])
    # A service's own name needs no link, because it is an alias on each of its networks.
    pairs = map(split_link, fields.text_list("links"))
    links = [f"{names.scoped(target)}:{alias}" for target, alias in pairs if alias != target]
    joined = as_mapping(fields.pop_node("networks"), fields.path_of("networks")).entries
    if mode := fields.text("network_mode"):
        return _parse_mode(mode, fields, has_networks=bool(joined))
    references: list[api.NetworkReference] = []
    for key in joined or [DEFAULT_NETWORK]:
        path = f"{fields.path_of('networks')}.{key}"
        settings = Fields(as_mapping(joined.get(key), path), path)
        name, _ = names.of_resource(key, _read_definition(project, key))
        reference = api.NetworkReference(network_id=name, implicit=key not in project.networks)
        if name not in PREDEFINED:
            # A name in both lists stays twice, so that `list_written_aliases` finds it.
            written = filter(None, [container_name, *settings.text_list("aliases")])
            reference.aliases.extend([*dict.fromkeys(own_names), *dict.fromkeys(written)])
            reference.fixed_address = settings.text("ipv4_address")
            reference.links.extend(links)
            _apply_driver_options(reference, settings, notes)
        references.append(reference)
        notes += settings.unread_notes(unsupported.ATTACHMENT)
    return references


def _parse_mode(mode: str, fields: Fields, *, has_networks: bool) -> list[api.NetworkReference]:
    if mode not in (*PREDEFINED, *_BRIDGE_MODES):
        remedy = (
            "Run programs that must share a network in one container. Or use networks: behind a "
            "VPN, use only internal ones, and use a proxy in the VPN's container."
        )
        raise fields.unsupported("network_mode", remedy, f"the value {mode}")
    if has_networks:
        raise fields.error("network_mode", "can't be used together with networks")
    if mode in _BRIDGE_MODES and fields.node.get("links"):
        raise fields.error("network_mode", "can't be used together with links. Remove it.")
    return [] if mode in _BRIDGE_MODES else [api.NetworkReference(network_id=mode)]


def _apply_driver_options(
    reference: api.NetworkReference, settings: Fields, notes: list[Note]
) -> None:
    for key, value in settings.text_map("driver_opts").items():
        if key == _INTERFACE_NAME_OPTION:
            notes.append(settings.note_ignored("driver_opts", item=key))
        elif key.startswith(DOCKER_OPTION_PREFIX):
            raise settings.unsupported("driver_opts", "Remove it, or use sysctls.", key)
        else:
            reference.driver_options[key] = value


def parse_networks(
    services: Iterable[api.ServiceSpec], project: Project, names: Names, notes: list[Note]
) -> list[api.NetworkSpec]:
    """Return the networks to create. As in Docker, external and unused ones are left out."""
    references = [joined for spec in services for joined in spec.task.networks]
    members_by_name: dict[str, list[api.NetworkReference]] = {}
    for joined in references:
        members_by_name.setdefault(joined.network_id, []).append(joined)
    spec_by_name: dict[str, api.NetworkSpec] = {}
    for key in dict.fromkeys([*project.networks, DEFAULT_NETWORK]):
        fields = _read_definition(project, key)
        name, is_external = names.of_resource(key, fields)
        if not (members := members_by_name.get(name)):
            continue
        if not (is_external or name == BRIDGE):
            fixed = {joined.fixed_address for joined in members}
            spec_by_name.setdefault(name, _parse_spec(name, fields, names.stack, fixed, notes))
        notes += fields.unread_notes(
            unsupported.EXTERNAL_NETWORK if is_external else unsupported.NETWORK
        )
    if any(joined.fixed_address for joined in references):
        notes += _note_host_mode(project)
    return list(spec_by_name.values())


def _note_host_mode(project: Project) -> Iterator[Note]:
    """Yield a note for each service in host mode. Unlike in Docker, it can't reach containers."""
    for name, service in project.services.items():
        fields = Fields(service, f"services.{name}")
        if fields.text("network_mode") == HOST:
            yield fields.note(
                "network_mode",
                "is host, so the service can't reach the fixed addresses of other services. "
                "Let it use their published ports.",
            )


def _read_definition(project: Project, key: str) -> Fields:
    """Return a network's top-level definition.

    If the `default` network isn't declared, its definition is empty.
    """
    return Fields(project.networks.get(key, Mapping({}, project.tree.place)), f"networks.{key}")


def _parse_spec(
    name: str, fields: Fields, stack: str, fixed: Collection[str], notes: list[Note]
) -> api.NetworkSpec:
    if (driver := fields.text("driver")) not in _DRIVERS:
        raise fields.unsupported(
            "driver", "Remove it to get an overlay network.", f"the value {driver}"
        )
    if fields.boolean("enable_ipv6"):
        notes.append(fields.note_ignored("enable_ipv6", unsupported.IPV6))
    options = fields.text_map("driver_opts")
    if option := find_protective_option(options):
        raise fields.unsupported("driver_opts", PROTECTIVE_OPTION_REMEDY, option)
    notes += [
        fields.note_ignored("driver_opts", item=key) for key in options if key not in KNOWN_OPTIONS
    ]
    labels = fields.text_map("labels") | {STACK_LABEL: stack}
    spec = api.NetworkSpec(
        annotations=api.Annotations(name=name, labels=labels),
        attachable=fields.boolean("attachable") or False,
        internal=fields.boolean("internal") or False,
        options=options,
    )
    if ipam := fields.section("ipam"):
        _apply_ipam(spec, ipam, fixed, notes)
    return spec


def _apply_ipam(
    spec: api.NetworkSpec, ipam: Fields, fixed: Collection[str], notes: list[Note]
) -> None:
    """Set the addresses of a network. `fixed` holds the fixed addresses of its services."""
    if ipam.text("driver") not in ("", "default"):
        notes.append(ipam.note_ignored("driver", item="ipam.driver"))
    for config in ipam.section_list("config"):
        subnet, gateway = config.text("subnet"), config.text("gateway")
        if ":" in subnet:
            notes.append(config.note_ignored("subnet", unsupported.IPV6))
            config.ignore_rest()
        elif spec.subnet:
            notes.append(config.note("subnet", "is ignored, because a network has only one."))
            config.ignore_rest()
        else:
            spec.subnet, spec.gateway = subnet, gateway
            if (parsed := _parse_range(subnet)) is not None:
                _apply_ip_range(spec, parsed, config, notes)
                _apply_aux_addresses(spec, parsed, config, fixed, notes)


def _apply_ip_range(
    spec: api.NetworkSpec, subnet: IPv4Network, config: Fields, notes: list[Note]
) -> None:
    """Set the range from which addresses are chosen. Warn if managers would refuse it."""
    written = config.text("ip_range")
    ip_range = _parse_range(written)
    if ip_range is not None and ip_range.subnet_of(subnet):
        spec.ip_range = str(ip_range)
    elif written:
        reason = f"it must be a part of {subnet} with at least four addresses"
        notes.append(config.note("ip_range", f"is ignored, because {reason}."))


def _apply_aux_addresses(
    spec: api.NetworkSpec,
    subnet: IPv4Network,
    config: Fields,
    fixed: Collection[str],
    notes: list[Note],
) -> None:
    """Reserve the auxiliary addresses. Warn about each one that managers would refuse."""
    for name, ip in config.text_map("aux_addresses").items():
        if not (ALIAS.fullmatch(name) and is_host_address(ip, subnet)):
            reason = f"it needs a host name and an address from {subnet[1]} to {subnet[-2]}"
        elif ip in fixed:
            reason = f"a service has the address {ip}"
        elif len(spec.aux_addresses) == AUX_ADDRESSES_MAX:
            reason = f"a network has at most {AUX_ADDRESSES_MAX} auxiliary addresses"
        else:
            spec.aux_addresses[name] = ip
            continue
        notes.append(config.note("aux_addresses", f"{name} is ignored, because {reason}."))


def _parse_range(text: str) -> IPv4Network | None:
    """Parse a range such as "10.0.9.0/24". Return None if it is invalid or too small for a task."""
    parsed = parse_subnet(text)
    return parsed if parsed and parsed.prefixlen <= PREFIX_LENGTH_MAX else None
