"""Find the services that have domains, and keep each domain with one of them."""

from swarm import api
from swarm.manager.core.store.kinds import by_domain
from swarm.manager.core.store.view import View
from swarm.model.calls.rejections import Rejection
from swarm.model.networks.proxy import PROXY_NETWORK


def find_domain_conflict(view: View, service: api.Service) -> Rejection | None:
    """Return an error if another service has one of this service's domains, or None."""
    for name in service.domain_names:
        for other in view.find(api.Service, by_domain, name):
            if other.id != service.id:
                return Rejection(
                    f"service {service.name} can't have the domain {name}, because {other.name} "
                    "has it. Choose another domain, or remove it there first.",
                    subject=f"domain {name}",
                )
    return None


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
