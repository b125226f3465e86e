"""DNS records for services and tasks.

Each record belongs to a network and is visible only to the tasks attached to that network.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.model.networks import ip_of, split_link
from swarm.worker.core.network.facts import DNS_ADDRESS, DOCKER_DNS_ADDRESS, LOCAL_NETWORK

REVERSE_DOMAIN = ".in-addr.arpa"
_OWN_SERVER_ADDRESSES = (DNS_ADDRESS, DOCKER_DNS_ADDRESS)

_Key = tuple[str, str]  # DNS records are keyed by network ID and lowercase name.


@dataclass(frozen=True, slots=True)
class Asker:
    """A local task that sends DNS queries, with its networks and its custom DNS servers."""

    task_id: str
    network_ids: tuple[str, ...]
    nameservers: tuple[str, ...]
    # Maps the alias of each of the task's links to the names that it stands for.
    names_by_alias: Mapping[_Key, Sequence[str]]
    # If this task looks up one of these names, it gets its own address and those of its peers.
    own_address_by_name: Mapping[_Key, str]


class NameTable:
    """The DNS records for services and tasks, updated incrementally as services change."""

    def __init__(self) -> None:
        self._networks_by_id: dict[str, api.Network] = {}
        self._services_by_id: dict[str, api.IngressService] = {}
        # Several services can share a DNS alias, so a name's records are keyed by service ID.
        self._records: dict[_Key, dict[str, list[str]]] = {}
        self._asker_by_address: dict[str, Asker] = {}
        self._addresses_by_task: dict[str, list[str]] = {}

    def set_networks(self, networks: Iterable[api.Network]) -> None:
        self._networks_by_id = {network.id: network for network in networks}

    def update_services(self, services: Iterable[api.IngressService], *, complete: bool) -> None:
        """Update the given services' DNS records. If `complete`, drop all other services."""
        entries: dict[str, api.IngressService | None] = {}
        if complete:
            entries = dict.fromkeys(self._services_by_id)
        entries |= {each.service_id: each if each.networks else None for each in services}
        for service_id, service in entries.items():
            old = self._services_by_id.get(service_id)
            if old == service:
                continue
            if old is not None:
                self._remove_service(old)
            if service is not None:
                self._add_service(service)

    def set_task(
        self,
        task_id: str,
        addresses: Iterable[api.NetworkAddress],
        nameservers: Sequence[str] = (),
        networks: Sequence[api.NetworkReference] = (),
        own_names: Sequence[str] = (),
    ) -> None:
        """Register a local task as a DNS client, or unregister it. See `SetLocalTask`."""
        for address in self._addresses_by_task.pop(task_id, ()):
            # The IP address may already have been reassigned to another task.
            if (holder := self.find_asker(address)) and holder.task_id == task_id:
                del self._asker_by_address[address]
        if network_id_by_address := {ip_of(each): each.network_id for each in addresses}:
            servers = tuple(each for each in nameservers if each not in _OWN_SERVER_ADDRESSES)
            own = {
                (network.network_id, name.lower()): address
                for address, network_id in network_id_by_address.items()
                for network in networks
                if own_names and network.network_id == network_id
                for name in (*own_names, *network.aliases)
            }
            network_ids = tuple(network_id_by_address.values())
            asker = Asker(task_id, network_ids, servers, _index_links(networks), own)
            self._addresses_by_task[task_id] = list(network_id_by_address)
            self._asker_by_address |= dict.fromkeys(network_id_by_address, asker)

    def find_asker(self, address: str) -> Asker | None:
        """Return the local task with the given IP address, or None."""
        return self._asker_by_address.get(address)

    def resolve_name(self, asker: Asker, name: str) -> list[str] | None:
        """Resolve a name on the querying task's networks, or return None if it is unknown.

        Networks are searched in alphabetical order. A reverse lookup returns a task name.
        """
        name = name.lower()
        values: list[str] | None = None
        for network in sorted(self._list_networks(asker), key=_name_network):
            for spelling in (name, name.removesuffix(f".{_name_network(network).lower()}")):
                if records := self._find_records(asker, (network.id, spelling)):
                    values = [value for each in records for value in each]
                if values:
                    return values
        return values

    def may_ask_outside(self, asker: Asker) -> bool:
        """Return True if the task's DNS queries may be forwarded to external servers.

        A task with only internal networks could use such queries to leak data (CVE-2024-29018).
        """
        return LOCAL_NETWORK.id in asker.network_ids or any(
            not network.spec.internal for network in self._list_networks(asker)
        )

    def _find_records(self, asker: Asker, key: _Key) -> list[list[str]]:
        """Return each service's values for a name. As in Docker, a link's alias comes first."""
        linked = [
            values
            for name in asker.names_by_alias.get(key, ())
            for values in self._records.get((key[0], name), {}).values()
        ]
        if not linked and (own := asker.own_address_by_name.get(key)):
            # Programs such as Elasticsearch find their peers under a name that they all share.
            peers = self._records.get((key[0], f"tasks.{key[1]}"), {}).values()
            return [[own], *([address for address in each if address != own] for each in peers)]
        return linked or list(self._records.get(key, {}).values())

    def _list_networks(self, asker: Asker) -> list[api.Network]:
        known = self._networks_by_id
        return [known[network_id] for network_id in asker.network_ids if network_id in known]

    def _add_service(self, service: api.IngressService) -> None:
        self._services_by_id[service.service_id] = service
        for key, values in _build_records(service).items():
            self._records.setdefault(key, {})[service.service_id] = values

    def _remove_service(self, service: api.IngressService) -> None:
        del self._services_by_id[service.service_id]
        for key in _build_records(service):
            del self._records[key][service.service_id]
            if not self._records[key]:
                del self._records[key]


def _name_network(network: api.Network) -> str:
    return network.spec.annotations.name


def _index_links(networks: Iterable[api.NetworkReference]) -> dict[_Key, list[str]]:
    names_by_alias: dict[_Key, list[str]] = {}
    for network in networks:
        for name, alias in dict.fromkeys(split_link(link.lower()) for link in network.links):
            names_by_alias.setdefault((network.network_id, alias), []).append(name)
    return names_by_alias


def _build_records(service: api.IngressService) -> dict[_Key, list[str]]:
    return {
        (network.network_id, name.lower()): values
        for network in service.networks
        for name, values in _list_names(service, network)
    }


def _list_names(
    service: api.IngressService, network: api.NetworkReference
) -> Iterator[tuple[str, list[str]]]:
    """Yield (name, values) DNS records for a service and its ready tasks on one network."""

    def pick_addresses(addresses: Iterable[api.NetworkAddress]) -> list[str]:
        return [ip_of(each) for each in addresses if each.network_id == network.network_id]

    task_addresses: list[str] = []
    for backend in service.backends:
        for address in pick_addresses(backend.addresses) if backend.ready else ():
            name = f"{service.service_name}.{backend.slot or backend.node_id}.{backend.task_id}"
            task_addresses.append(address)
            yield name, [address]
            if backend.alias:
                yield backend.alias, [address]
            reverse_name = ".".join(reversed(address.split("."))) + REVERSE_DOMAIN
            yield reverse_name, [f"{name}.{network.network_name}"]
    # These records come last, so that a service's alias replaces an equal alias of its task.
    for name in (service.service_name, *network.aliases):
        yield name, task_addresses if service.each_task else pick_addresses(service.addresses)
        yield f"tasks.{name}", task_addresses
