"""DNS records for services and tasks, and the choice between records of one name (decision 50).

Each record belongs to a network and is visible only to the tasks attached to that network.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from swarm import api
from swarm.model.containers import compose_container_name, resolves_to_itself
from swarm.model.messages import copy_with
from swarm.model.networks import ip_of, split_link
from swarm.model.stacks import project_of
from swarm.worker.core.network.facts import DNS_ADDRESS, DOCKER_DNS_ADDRESS, LOCAL_NETWORK

REVERSE_DOMAIN = ".in-addr.arpa"
_OWN_SERVER_ADDRESSES = (DNS_ADDRESS, DOCKER_DNS_ADDRESS)

_Key = tuple[str, str]  # DNS records are keyed by network ID and lowercase name.


@dataclass(frozen=True, slots=True)
class Asker:
    """A local task or build that sends DNS queries."""

    task_id: str
    addresses: Sequence[api.NetworkAddress]
    service_id: str = ""
    stack: str = ""
    # The task's own DNS servers for external names.
    nameservers: Sequence[str] = ()
    # Maps the alias of each of the task's links to the names that it stands for.
    names_by_alias: Mapping[_Key, Sequence[str]] = field(default_factory=dict[_Key, list[str]])
    # If this task looks up one of these names, it gets its own address and those of its peers.
    own_address_by_name: Mapping[_Key, str] = field(default_factory=dict[_Key, str])

    @classmethod
    def of_task(
        cls, task: api.Task, spec: api.ServiceSpec, addresses: Sequence[api.NetworkAddress]
    ) -> Asker:
        own_names = task.service_name, compose_container_name(spec, task.slot)
        own_address_by_name = {
            (network.network_id, name.lower()): ip_of(address)
            for network in (spec.task.networks if resolves_to_itself(spec) else ())
            for address in addresses
            if address.network_id == network.network_id
            for name in filter(None, (*own_names, *network.aliases))
        }
        servers = spec.task.container.dns.nameservers
        return cls(
            task_id=task.id,
            addresses=addresses,
            service_id=task.service_id,
            stack=project_of(spec),
            nameservers=[each for each in servers if each not in _OWN_SERVER_ADDRESSES],
            names_by_alias=_index_links(spec.task.networks),
            own_address_by_name=own_address_by_name,
        )


class _Kind(IntEnum):
    """The kinds of names. If several services have a name, the lowest kind wins."""

    FULL_NAME = 0
    ALIAS = 1
    TASK = 2
    HOSTNAME = 3


class _Record(NamedTuple):
    """One service's values for one name on one network."""

    service: api.IngressService
    kind: _Kind
    values: Sequence[str]
    # Only the service's own tasks get these addresses too, so that starting replicas can meet.
    starting: Sequence[str] = ()
    # A program that listens on its hostname has only its primary address, from /etc/hosts.
    is_primary: bool = False
    # The values are virtual addresses that lead to no task at the moment.
    is_idle: bool = False


class NameTable:
    """The DNS records for services and tasks, updated incrementally as services change."""

    def __init__(self) -> None:
        self._networks_by_id: dict[str, api.Network] = {}
        self._services_by_id: dict[str, api.IngressService] = {}
        # Several services can share a DNS alias, so a name's records are keyed by service ID.
        self._records: dict[_Key, dict[str, _Record]] = {}
        self._asker_by_address: dict[str, Asker] = {}
        self._asker_by_task: dict[str, Asker] = {}
        # The names that a task's stack has lost while the task ran. No other stack gets them, so
        # that the last requests of a stack that is being removed don't go to a foreign database.
        self._lost_names_by_task: dict[str, set[_Key]] = {}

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
                if old.stack and (service is None or service.networks != old.networks):
                    self._record_lost_names(old)
            if service is not None:
                self._add_service(service)

    def set_asker(self, asker: Asker) -> None:
        """Register a local task as a DNS client, or unregister it if it has no addresses."""
        if old := self._asker_by_task.pop(asker.task_id, None):
            for address in map(ip_of, old.addresses):
                # The IP address may already have been reassigned to another task.
                if self.find_asker(address) is old:
                    del self._asker_by_address[address]
        if asker.addresses:
            self._asker_by_task[asker.task_id] = asker
            self._asker_by_address |= dict.fromkeys(map(ip_of, asker.addresses), asker)
        else:
            self._lost_names_by_task.pop(asker.task_id, None)

    def find_asker(self, address: str) -> Asker | None:
        """Return the local task with the given IP address, or None."""
        return self._asker_by_address.get(address)

    def resolve_name(self, asker: Asker, name: str) -> list[str] | None:
        """Resolve a name on the asker's networks, or return None if it is unknown.

        The values come from one stack and one network. A reverse lookup returns a task name.
        """
        name = name.lower()
        keys = [
            (network.id, spelling)
            for network in sorted(self._list_networks(asker), key=_rank_network)
            for spelling in (name, name.removesuffix(f".{network.spec.annotations.name.lower()}"))
        ]
        # As in Docker, a link's alias comes first.
        linked = [(key[0], each) for key in keys for each in asker.names_by_alias.get(key, ())]
        if (values := self._choose_values(asker, linked)) is not None:
            return values
        for key in keys:
            if own := asker.own_address_by_name.get(key):
                # Programs such as Elasticsearch find their peers under a name that they all share.
                tasks = self._records.get((key[0], f"tasks.{key[1]}"), {}).values()
                peers = (each for each in tasks if each.service.stack == asker.stack)
                return list(dict.fromkeys([own, *_merge_values(asker, peers)]))
        return self._choose_values(asker, keys)

    def may_ask_outside(self, asker: Asker) -> bool:
        """Return True if the task's DNS queries may be forwarded to the node's name servers.

        A task with only internal networks could use such queries to leak data (CVE-2024-29018).
        """
        is_local = any(each.network_id == LOCAL_NETWORK.id for each in asker.addresses)
        return is_local or any(not network.spec.internal for network in self._list_networks(asker))

    def _choose_values(self, asker: Asker, keys: Sequence[_Key]) -> list[str] | None:
        """Return the values of the best record, and of those that share the name with it."""
        is_reserved = not self._lost_names_by_task.get(asker.task_id, set[_Key]()).isdisjoint(keys)
        found = [
            (key[0], record)
            for key in dict.fromkeys(keys)
            for record in self._records.get(key, {}).values()
            if record.service.stack == asker.stack
            or not (
                is_reserved or _is_private(key[1], record) or self._is_outranked_twin(asker, record)
            )
        ]
        if not found:
            return None

        def rank(network_id: str, record: _Record) -> tuple[int, int, int, bool, bool]:
            distance, age = _rank_stack(asker, record)
            is_clear = not self._networks_by_id[network_id].spec.encrypted
            return distance, record.kind, age, is_clear, not record.is_primary

        best_network_id, best = min(found, key=lambda pair: rank(*pair))
        sharing = [
            record
            for network_id, record in found
            if network_id == best_network_id
            and record.service.stack == best.service.stack
            and record.kind <= max(best.kind, _Kind.ALIAS)
        ]
        serving = (record for record in sharing if not record.is_idle)
        return _merge_values(asker, serving) or _merge_values(asker, sharing)

    def _is_outranked_twin(self, asker: Asker, record: _Record) -> bool:
        """Return True if a stack that the asker prefers has the same numbered hostnames.

        If `mq-1` leads to one stack, `mq-2` must not lead to another, even if the first lacks it.
        """
        if record.kind != _Kind.HOSTNAME:
            return False
        name = record.service.first_hostname
        twins = (
            other
            for link in asker.addresses
            for other in self._records.get((link.network_id, name), {}).values()
        )
        best = min(twins, key=lambda other: _rank_stack(asker, other), default=record)
        return best.service.stack != record.service.stack

    def _record_lost_names(self, service: api.IngressService) -> None:
        without_tasks = copy_with(service)
        without_tasks.ClearField("backends")
        names = _build_records(without_tasks)
        for asker in self._asker_by_task.values():
            if asker.stack == service.stack:
                self._lost_names_by_task.setdefault(asker.task_id, set()).update(names)

    def _list_networks(self, asker: Asker) -> list[api.Network]:
        known = self._networks_by_id
        return [known[each.network_id] for each in asker.addresses if each.network_id in known]

    def _add_service(self, service: api.IngressService) -> None:
        self._services_by_id[service.service_id] = service
        for key, record in _build_records(service).items():
            self._records.setdefault(key, {})[service.service_id] = record

    def _remove_service(self, service: api.IngressService) -> None:
        del self._services_by_id[service.service_id]
        for key in _build_records(service):
            del self._records[key][service.service_id]
            if not self._records[key]:
                del self._records[key]


def list_starting_namesakes(service: api.IngressService) -> list[api.IngressBackend]:
    """Return the starting tasks whose hostname is also a name of their service.

    Such a name leads to these tasks while the service has no ready one. Otherwise members such as
    `zoo1` and `zoo2`, each a service of its own, would wait for each other forever.
    """
    aliases = (alias for network in service.networks for alias in network.aliases)
    names = {name.lower() for name in (service.service_name, *aliases)}
    return [each for each in service.backends if _is_starting(each) and each.hostname in names]


def _is_starting(backend: api.IngressBackend) -> bool:
    return backend.desired_state == api.TASK_STATE_RUNNING and not backend.ready


def _rank_stack(asker: Asker, record: _Record) -> tuple[int, int]:
    """Return a sort key that puts the asker's stack first, and other services oldest first.

    Names that a deployer has chosen come last, so that they take no name from another stack.
    """
    service = record.service
    if service.stack == asker.stack:
        return 0, 0
    is_chosen = service.confined and record.kind != _Kind.FULL_NAME
    return 1 + is_chosen, service.created_at_ns


def _is_private(name: str, record: _Record) -> bool:
    """Return True if only the service's own stack may get this record.

    A deployer could otherwise answer for a host such as api.example.com.
    """
    is_chosen = record.kind in (_Kind.ALIAS, _Kind.HOSTNAME)
    return record.service.confined and is_chosen and "." in name.removeprefix("tasks.")


def _rank_network(network: api.Network) -> tuple[bool, str]:
    return not network.spec.encrypted, network.spec.annotations.name


def _merge_values(asker: Asker, records: Iterable[_Record]) -> list[str]:
    values: list[str] = []
    for record in records:
        values += record.values
        if record.service.service_id == asker.service_id:
            values += record.starting
    return list(dict.fromkeys(values))


def _index_links(networks: Iterable[api.NetworkReference]) -> dict[_Key, list[str]]:
    names_by_alias: dict[_Key, list[str]] = {}
    for network in networks:
        for name, alias in dict.fromkeys(split_link(link.lower()) for link in network.links):
            names_by_alias.setdefault((network.network_id, alias), []).append(name)
    return names_by_alias


def _build_records(service: api.IngressService) -> dict[_Key, _Record]:
    # A service's names come last, so that they replace equal names of its tasks.
    return {
        (network.network_id, name.lower()): record
        for network in service.networks
        for list_names in (_list_task_names, _list_service_names)
        for name, record in list_names(service, network)
    }


def _list_task_names(
    service: api.IngressService, network: api.NetworkReference
) -> Iterator[tuple[str, _Record]]:
    """Yield the records that lead to single tasks, whether they are healthy or not."""
    # A task and its replacement share a name. It leads to the ready one, or else to the new one.
    links_by_name: dict[tuple[str, _Kind], dict[tuple[bool, bool], list[api.NetworkAddress]]] = {}
    for backend in service.backends:
        rank = not backend.ready, backend.desired_state > api.TASK_STATE_RUNNING
        name = f"{service.service_name}.{backend.slot or backend.node_id}.{backend.task_id}"
        for link in _pick_links(backend.addresses, network):
            reverse_name = ".".join(reversed(ip_of(link).split("."))) + REVERSE_DOMAIN
            yield reverse_name, _Record(service, _Kind.TASK, [f"{name}.{network.network_name}"])
            yield name, _Record(service, _Kind.TASK, [ip_of(link)])
            for shared in (backend.hostname, _Kind.HOSTNAME), (backend.alias, _Kind.TASK):
                if shared[0]:
                    links_by_name.setdefault(shared, {}).setdefault(rank, []).append(link)
    if service.first_hostname:
        # This record exists even without a task, for `NameTable._is_outranked_twin`.
        yield service.first_hostname, _Record(service, _Kind.HOSTNAME, ())
    for (name, kind), links_by_rank in links_by_name.items():
        links = links_by_rank[min(links_by_rank)]
        yield name, _Record(service, kind, [*map(ip_of, links)], is_primary=links[0].primary)


def _list_service_names(
    service: api.IngressService, network: api.NetworkReference
) -> Iterator[tuple[str, _Record]]:
    """Yield the records for a service's name and aliases, with and without "tasks."."""

    def list_ips(backends: Iterable[api.IngressBackend]) -> list[str]:
        return [ip_of(link) for each in backends for link in _pick_links(each.addresses, network)]

    ready = list_ips(each for each in service.backends if each.ready)
    starting = list_ips(filter(_is_starting, service.backends))
    kind_by_name = dict.fromkeys(network.aliases, _Kind.ALIAS)
    for name, kind in (kind_by_name | {service.service_name: _Kind.FULL_NAME}).items():
        yield f"tasks.{name}", _Record(service, kind, ready, starting)
        if service.each_task:
            values = ready or list_ips(list_starting_namesakes(service))
            yield name, _Record(service, kind, values, starting)
        else:
            virtual = _pick_links(service.addresses, network)
            yield name, _Record(service, kind, [*map(ip_of, virtual)], is_idle=not ready)


def _pick_links(
    addresses: Iterable[api.NetworkAddress], network: api.NetworkReference
) -> list[api.NetworkAddress]:
    return [each for each in addresses if each.network_id == network.network_id]
