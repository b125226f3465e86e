"""Find the services and the protections of a domain, and keep each path with one service."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from swarm import api
from swarm.manager.core.store.kinds import Index, by_covering_wildcard, by_domain
from swarm.manager.core.store.view import View
from swarm.model.calls.rejections import Rejection
from swarm.model.networks.domains import (
    check_shared_name,
    has_protections,
    location_of,
    protections_of,
    wildcard_of,
)
from swarm.model.networks.proxy import PROXY_NETWORK
from swarm.model.stacks.stacks import stack_of_annotations


@dataclass(frozen=True)
class Domains:
    """The cluster's domains, as they are after a change.

    `changed` maps a service's id to its new spec. A removed service has an empty one.
    """

    view: View
    changed: Mapping[str, api.ServiceSpec] = field(default_factory=dict[str, api.ServiceSpec])

    def spec_of(self, service_id: str) -> api.ServiceSpec:
        return self.changed.get(service_id) or self.view.current_spec(service_id)

    @cached_property
    def _changed_ids_by_name(self) -> dict[str, set[str]]:
        """Map each name in the changed specs, and its wildcard, to the services' ids."""
        ids_by_name: dict[str, set[str]] = {}
        for key, spec in self.changed.items():
            for name in (n for one in spec.domains for n in (one.name, wildcard_of(one.name))):
                ids_by_name.setdefault(name, set()).add(key)
        return ids_by_name

    def list_entries(self, name: str) -> list[tuple[str, api.Domain]]:
        """Return each entry of a name, with its service's id."""
        return [(key, one) for key, one in self._find(by_domain, name) if one.name == name]

    def list_covered(self, name: str) -> list[tuple[str, api.Domain]]:
        """Return the entries that a name's protections may cover. A wildcard has other names'."""
        if name != wildcard_of(name):
            return self.list_entries(name)
        found = self._find(by_covering_wildcard, name)
        return [(key, one) for key, one in found if wildcard_of(one.name) == name]

    def _find(self, index: Index[api.Service], name: str) -> Iterator[tuple[str, api.Domain]]:
        stored = (row.id for row in self.view.find(api.Service, index, name))
        for key in sorted({*stored, *self._changed_ids_by_name.get(name, ())}):
            yield from ((key, one) for one in self.spec_of(key).domains)

    def list_declaring(self, name: str) -> list[api.Domain]:
        """Return the entries whose protections cover a name. They all have the same.

        A name that has only paths takes a part of its wildcard's site, so it keeps the wildcard's
        protections. That ends if it has its own, or is declared open.
        """
        entries = [one for _, one in self.list_entries(name)]
        declaring = list(filter(has_protections, entries))
        if declaring or name == wildcard_of(name) or any(e.open or not e.path for e in entries):
            return declaring
        return self.list_declaring(wildcard_of(name))

    def find_protections(self, name: str) -> api.Domain:
        return protections_of(next(iter(self.list_declaring(name)), api.Domain()))


def find_protections(view: View, name: str) -> api.Domain:
    """Return an entry with only the passwords, addresses and middlewares that cover a name."""
    return Domains(view).find_protections(name)


def find_domain_conflict(
    view: View, service: api.Service, spec: api.ServiceSpec
) -> Rejection | None:
    """Return an error if the service's domains don't fit those of the others, or None."""
    for domain in spec.domains:
        others = [s for s in view.find(api.Service, by_domain, domain.name) if s.id != service.id]
        entries = [one for one in spec.domains if one.name == domain.name]
        subject = f"domain {location_of(domain)}"
        for other in others:
            other_spec = view.current_spec(other.id)
            theirs = [one for one in other_spec.domains if one.name == domain.name]
            is_joined = domain.name in (*service.joined_domain_names, *other.joined_domain_names)
            may_share = is_joined or _are_of_one_stack(spec, other_spec)
            if not may_share or any(one.path == domain.path for one in theirs):
                return Rejection(
                    f"service {service.name} can't have the {subject}, because {other.name} "
                    "has it. Choose another domain, or remove it there first.",
                    subject=subject,
                )
            entries += theirs
        try:
            check_shared_name(entries)
        except ValueError as error:
            return Rejection(str(error), subject=subject)
    return None


def list_joined_names(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return the names of the spec's domains that a service of another stack has too."""
    joined = (
        domain.name
        for domain in spec.domains
        for other in view.find(api.Service, by_domain, domain.name)
        if not _are_of_one_stack(spec, view.current_spec(other.id))
    )
    return sorted(set(joined))


def _are_of_one_stack(one: api.ServiceSpec, other: api.ServiceSpec) -> bool:
    return stack_of_annotations(one.annotations) == stack_of_annotations(other.annotations)


def find_domain_address(view: View, service: api.Service | None) -> api.NetworkAddress | None:
    """Return a service's virtual address on the proxy's network, or None if it has no domain."""
    if service is None or not service.domain_names:
        return None
    network = view.get_by_name(api.Network, PROXY_NETWORK) or api.Network()
    return next((one for one in service.addresses if one.network_id == network.id), None)


def list_services_with_domains(view: View) -> list[api.Service]:
    """Return the services that have a domain, oldest first."""
    found = view.find(api.Service, by_domain, "")
    return sorted(found, key=lambda service: (service.meta.created_at_ns, service.id))
