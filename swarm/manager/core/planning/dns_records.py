"""Say which domains would still send their visitors to the nodes of a drilled loss."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from itertools import chain, product

from swarm import api
from swarm.manager.core.controlapi.networks.certificates import withdraws_addresses
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.domains import list_services_with_domains
from swarm.model.nodes.addresses import PUBLIC_ADDRESS_LABEL, list_addresses
from swarm.model.services.settings import DRILL
from swarm.model.text import join_names

_REMEDY = (
    "Let the cluster withdraw the address with `swarmctl addon enable https DNS_FAILOVER=true "
    "DNS_PROVIDER=NAME DNS_CREDENTIALS=FILE`, or use one address for all nodes "
    "(docs/how-to/one-address.md)."
)


def find_strays(view: View, addresses_by_domain: Mapping[str, Collection[str]]) -> list[str]:
    """Return the addresses that no living node has, of domains that also lead to such a node.

    This finds the record of a dead or replaced machine. Nodes may not know their IPv6 addresses, so
    each family is judged by itself.
    """
    nodes = (node for node in view.nodes() if addresses_by_domain and not is_down(node))
    living = {address for node in nodes for address in list_addresses(node)}
    strays: set[str] = set()
    for addresses, is_ipv6 in product(addresses_by_domain.values(), (False, True)):
        family = {one for one in addresses if (":" in one) == is_ipv6}
        if family & living:
            strays |= family - living
    return sorted(strays)


class DnsRecords:
    """The nodes that each domain leads to. `addresses_by_domain` has what DNS has answered."""

    def __init__(self, view: View, addresses_by_domain: Mapping[str, Collection[str]]) -> None:
        self._view = view
        self._addresses_by_domain = addresses_by_domain
        self._is_withdrawn = withdraws_addresses(view)
        self._services = list_services_with_domains(view)
        up = (node for node in view.nodes() if self._services and not is_down(node))
        self._addresses_by_node = {node.id: set(list_addresses(node)) for node in up}
        # Machines behind one router share its address.
        self._nodes_by_address = Counter(chain(*self._addresses_by_node.values()))

    def list_findings(self, lost_ids: Collection[str]) -> Iterator[api.DrillFinding]:
        lost = Counter(chain(*(self._addresses_by_node.get(key, ()) for key in lost_ids)))
        gone = {one for one, count in lost.items() if count == self._nodes_by_address[one]}

        def is_living(address: str) -> bool:
            return address in self._nodes_by_address and address not in gone

        for service in self._services if 0 < len(gone) < len(self._nodes_by_address) else ():
            found = {name: self._addresses_by_domain.get(name, ()) for name in service.domain_names}
            hit = [name for name in found if not gone.isdisjoint(found[name])]
            if only := [name for name in hit if not any(map(is_living, found[name]))]:
                problem = f"the DNS records of {join_names(only)} lead to no other node."
                yield self._stays_down(service, problem, "Add a record for each node.")
            elif hit and not self._is_withdrawn:
                problem = f"DNS still sends some visitors of {join_names(hit)} to the lost machine."
                finding = self._stays_down(service, problem, _REMEDY)
                finding.spares_some_visitors = True
                yield finding

    def describe_limits(self) -> Iterator[str]:
        """Name the domains that lead to no node that we know."""
        names = sorted(name for service in self._services for name in service.domain_names)
        known = {one for node in self._view.nodes() if names for one in list_addresses(node)}
        if rest := [n for n in names if known.isdisjoint(self._addresses_by_domain.get(n, ()))]:
            yield (
                f"DNS has no node's address for {join_names(rest)}, so the drill assumes a "
                "balancer or a floating address. Otherwise give each node its address with "
                f"`swarmctl node update --label-add {PUBLIC_ADDRESS_LABEL}=ADDRESS NODE`."
            )

    def _stays_down(self, service: api.Service, problem: str, remedy: str) -> api.DrillFinding:
        return api.DrillFinding(
            result=api.DRILL_RESULT_STAYS_DOWN,
            service_id=service.id,
            service_name=service.name,
            problem=problem,
            remedy=remedy,
            accepted=DRILL.value_in(self._view.current_spec(service.id)) == "accept",
        )
