"""DNS records for services and tasks, and the choice between records of one name.

Each record belongs to a network and is visible only to the tasks attached to that network.
Only full names and written aliases cross stacks. See docs/design/networks.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from swarm import api
from swarm.model.networks.networks import ip_of, is_internal_only, leads_outside, split_link
from swarm.model.services.containers import compose_container_name, resolves_to_itself
from swarm.model.stacks.stacks import project_of, stack_of
from swarm.worker.core.network.facts import DNS_ADDRESS, DOCKER_DNS_ADDRESS, LOCAL_NETWORK
from swarm.worker.core.network.routes import Link, RouteChanges, RouteRows, TaskRoute
from swarm.worker.core.network.subsets import TaskIndex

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
    # The task's networks are all internal, apart from the one for its published ports.
    is_sealed: bool = False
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
            is_sealed=is_internal_only(spec.task),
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
    # A program that listens on its hostname gets this address from /etc/hosts, except on Docker.
    is_primary: bool = False
    # The values are virtual addresses that lead to no task at the moment.
    is_idle: bool = False


class NameTable:
    """Resolves the names of services and tasks.

    A change only updates indexes. Records are built from them when a task asks for a name.
    """

    def __init__(self) -> None:
        self._routes = RouteRows()
        # Several services can share a DNS alias.
        self._service_ids_by_name: dict[_Key, set[str]] = {}
        self._tasks_by_service = TaskIndex(lambda task: [task.service_id])
        self._tasks_by_name = TaskIndex(_list_index_names)
        # The records that were asked for since the last change.
        self._cached_records: dict[_Key, list[_Record]] = {}
        self._asker_by_address: dict[str, Asker] = {}
        self._asker_by_task: dict[str, Asker] = {}

    def apply_changes(self, changes: RouteChanges) -> None:
        for service_id, service in changes.services.items():
            self._replace_service(self._routes.services.get(service_id), service)
        for task_id, task in changes.backends.items():
            for index in (self._tasks_by_service, self._tasks_by_name):
                index.replace_task(self._routes.backends.get(task_id), task)
        self._routes.apply_changes(changes)
        self._cached_records.clear()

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

    def find_asker(self, address: str) -> Asker | None:
        """Return the local task with the given IP address, or None."""
        return self._asker_by_address.get(address)

    def resolve_name(self, asker: Asker, name: str) -> list[str] | None:
        """Resolve a name on the asker's networks, or return None if it is unknown.

        The values come from one network. A reverse lookup returns a task name.
        """
        name = name.lower()
        networks = sorted(self._list_networks(asker), key=lambda one: one.spec.annotations.name)
        keys = [
            (network.id, spelling)
            for network in networks
            for spelling in (name, name.removesuffix(f".{network.spec.annotations.name.lower()}"))
        ]
        # As in Docker, a link's alias comes first.
        linked = [(key[0], each) for key in keys for each in asker.names_by_alias.get(key, ())]
        if (values := self._choose_values(asker, linked)) is not None:
            return values
        for key in keys:
            if own := asker.own_address_by_name.get(key):
                # Programs such as Elasticsearch find their peers under a name that they all share.
                tasks = self._find_records((key[0], f"tasks.{key[1]}"))
                peers = (each for each in tasks if each.service.stack == asker.stack)
                return list(dict.fromkeys([own, *_merge_values(asker, peers)]))
        return self._choose_values(asker, keys)

    def may_ask_outside(self, asker: Asker) -> bool:
        """Return True if the task's DNS queries may be forwarded to the node's name servers.

        A task with only internal networks could use such queries to leak data (CVE-2024-29018).
        """
        if asker.is_sealed:
            return False
        is_local = any(each.network_id == LOCAL_NETWORK.id for each in asker.addresses)
        return is_local or any(map(leads_outside, self._list_networks(asker)))

    def _choose_values(self, asker: Asker, keys: Sequence[_Key]) -> list[str] | None:
        """Return the values of the best record, and of those that share the name with it."""
        found = [
            (key[0], record)
            for key in dict.fromkeys(keys)
            for record in self._find_records(key)
            if self._is_visible(asker, key, record)
        ]
        # Any deployer can write an alias on a shared network, and so must hide no other record.
        found = [pair for pair in found if not self._is_guests_alias(asker, *pair)] or found
        if not found:
            return None

        def rank(record: _Record) -> tuple[object, ...]:
            return record.service.stack != asker.stack, record.kind, not record.is_primary

        best_network_id, best = min(found, key=lambda pair: rank(pair[1]))

        def shares_name(record: _Record) -> bool:
            if record.service.stack == best.service.stack:
                return record.kind <= max(best.kind, _Kind.ALIAS)
            # As in Docker, a third stack gets all stacks that have written the alias.
            return best.service.stack != asker.stack and record.kind == best.kind == _Kind.ALIAS

        sharing = [one for key, one in found if key == best_network_id and shares_name(one)]
        serving = (record for record in sharing if not record.is_idle)
        return _merge_values(asker, serving) or _merge_values(asker, sharing)

    def _is_guests_alias(self, asker: Asker, network_id: str, record: _Record) -> bool:
        """Return True for another stack's alias that a deployer wrote outside its own networks."""
        owner = stack_of(self._routes.networks[network_id].spec.annotations.labels)
        is_guest = record.service.confined and record.service.stack not in (asker.stack, owner)
        return is_guest and record.kind == _Kind.ALIAS

    def _is_visible(self, asker: Asker, key: _Key, record: _Record) -> bool:
        network_id, name = key
        # A task without a stack, such as one from `swarmctl run`, is a guest on a stack's network.
        stack = asker.stack or stack_of(self._routes.networks[network_id].spec.annotations.labels)
        if record.service.stack in (asker.stack, stack):
            return True
        if record.kind == _Kind.ALIAS:
            alias = api.PublicAlias(network_id=network_id, name=name.removeprefix("tasks."))
            return alias in record.service.public_aliases
        # A project's tool, such as Appwrite's executor, calls its containers by their hostnames.
        is_guest = not (record.service.stack or record.service.confined)
        return record.kind != _Kind.HOSTNAME or is_guest

    def _list_networks(self, asker: Asker) -> list[api.Network]:
        known = self._routes.networks
        return [known[each.network_id] for each in asker.addresses if each.network_id in known]

    def _replace_service(
        self, old: api.IngressService | None, new: api.IngressService | None
    ) -> None:
        if old is not None:
            for key in _list_service_keys(old):
                self._service_ids_by_name[key].remove(old.service_id)
                if not self._service_ids_by_name[key]:
                    del self._service_ids_by_name[key]
        if new is not None:
            for key in _list_service_keys(new):
                self._service_ids_by_name.setdefault(key, set()).add(new.service_id)

    def _find_records(self, key: _Key) -> list[_Record]:
        """Return the record of each service that has this name, or whose tasks have it."""
        # Unknown names aren't cached, because a task can invent any number of them.
        if records := self._cached_records.get(key) or list(self._build_records(key)):
            self._cached_records[key] = records
        return records

    def _build_records(self, key: _Key) -> Iterator[_Record]:
        network_id, name = key
        named_by_service: dict[str, list[TaskRoute]] = {
            service_id: [] for service_id in sorted(self._service_ids_by_name.get(key, ()))
        }
        # A task's full name ends with its ID.
        with_id = self._routes.backends.get(name.rpartition(".")[2])
        for task in filter(None, (with_id, *self._tasks_by_name.list_tasks(name))):
            named_by_service.setdefault(task.service_id, []).append(task)
        for service_id, named in named_by_service.items():
            service = self._routes.services.get(service_id, api.IngressService())
            tasks = self._tasks_by_service.list_tasks(service_id)
            for network in (each for each in service.networks if each.network_id == network_id):
                # A service's names hide equal names of its tasks.
                if record := (
                    _build_service_record(service, network, name, tasks)
                    or _build_shared_record(service, network, name, named)
                    or _build_task_record(service, network, name, named)
                ):
                    yield record


def list_service_names(service: api.IngressService) -> list[str]:
    """Return a service's name and aliases. A starting task with such a hostname is a namesake.

    The names lead to the namesakes while the service has no ready task. Otherwise members such as
    `zoo1` and `zoo2`, each a service of its own, would wait for each other forever.
    """
    aliases = (alias for network in service.networks for alias in network.aliases)
    return sorted({name.lower() for name in (service.service_name, *aliases)})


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


def _list_kinds(service: api.IngressService, network: api.NetworkReference) -> dict[str, _Kind]:
    """Return the kind of each name that a service has on one network."""
    aliases = dict.fromkeys((alias.lower() for alias in network.aliases), _Kind.ALIAS)
    return aliases | {service.service_name.lower(): _Kind.FULL_NAME}


def _list_service_keys(service: api.IngressService) -> set[_Key]:
    """Return the names that a service has even without tasks."""
    return {
        (network.network_id, spelling)
        for network in service.networks
        for name in _list_kinds(service, network)
        for spelling in (name, f"tasks.{name}")
    }


def _list_index_names(task: TaskRoute) -> set[str]:
    """Return a task's names, except the one that contains its ID."""
    return {task.hostname.lower(), task.alias.lower(), *map(_reverse_name, task.links)} - {""}


def _reverse_name(link: Link) -> str:
    return ".".join(reversed(link.ip.split("."))) + REVERSE_DOMAIN


def _build_service_record(
    service: api.IngressService,
    network: api.NetworkReference,
    name: str,
    tasks: Sequence[TaskRoute],
) -> _Record | None:
    """Return the record for a service's name or alias, with or without "tasks."."""

    def iter_ips(chosen: Iterable[TaskRoute]) -> Iterator[str]:
        return (link.ip for task in chosen for link in task.list_links([network.network_id]))

    kinds = _list_kinds(service, network)
    kind = kinds.get(name, kinds.get(name.removeprefix("tasks.")))
    if kind is None:
        return None
    ready = iter_ips(task for task in tasks if task.ready)
    # A service has no virtual address on a network that `network connect` has added.
    virtual = [ip_of(a) for a in service.addresses if a.network_id == network.network_id]
    if name in kinds and virtual and not service.each_task:
        return _Record(service, kind, virtual, is_idle=not any(ready))
    values, starting = list(ready), [task for task in tasks if task.is_starting]
    if name in kinds and not values:
        names = list_service_names(service)
        values = list(iter_ips(task for task in starting if task.hostname in names))
    return _Record(service, kind, values, list(iter_ips(starting)))


def _build_shared_record(
    service: api.IngressService,
    network: api.NetworkReference,
    name: str,
    tasks: Sequence[TaskRoute],
) -> _Record | None:
    """Return the record for an alias or a hostname of tasks, whether they are healthy or not."""
    # A task and its replacement share a name. It leads to the ready one, or else to the new one.
    links_by_rank: dict[tuple[_Kind, bool, bool], list[Link]] = {}
    for task in tasks:
        if name in (task.alias.lower(), task.hostname.lower()):
            kind = _Kind.TASK if name == task.alias.lower() else _Kind.HOSTNAME
            rank = kind, not task.ready, task.desired_state > api.TASK_STATE_RUNNING
            for link in task.list_links([network.network_id]):
                links_by_rank.setdefault(rank, []).append(link)
    if not links_by_rank:
        return None
    (kind, *_), links = min(links_by_rank.items())
    return _Record(service, kind, [link.ip for link in links], is_primary=links[0].primary)


def _build_task_record(
    service: api.IngressService,
    network: api.NetworkReference,
    name: str,
    tasks: Sequence[TaskRoute],
) -> _Record | None:
    """Return the record for a task's full name, or for the reverse lookup of its address."""
    for task in tasks:
        full_name = f"{service.service_name}.{task.slot or task.node_id}.{task.task_id}"
        for link in task.list_links([network.network_id]):
            if name == full_name.lower():
                return _Record(service, _Kind.TASK, [link.ip])
            if name == _reverse_name(link):
                return _Record(service, _Kind.TASK, [f"{full_name}.{network.network_name}"])
    return None
