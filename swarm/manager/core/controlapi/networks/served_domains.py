"""List the domains as the proxy must serve them now. See docs/design/domains.md."""

from itertools import product

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import find_domain_address
from swarm.manager.core.store.kinds import by_labelled_host
from swarm.model.networks.domains import list_awaited_ports, list_lost_protections
from swarm.model.networks.networks import ip_of
from swarm.model.services.tasks import runs_as_desired
from swarm.model.services.updates import is_paused, writes_data


def list_served(view: View, service: api.Service) -> list[api.ServedDomain]:
    """Return a service's domains as the proxy must serve them now."""
    address = ip_of(find_domain_address(view, service) or api.NetworkAddress())
    spec = view.current_spec(service.id)
    served = [api.ServedDomain(domain=one, address=address) for one in spec.domains]
    for one in served:
        one.has_labels = any(view.find_current(by_labelled_host, one.domain.name))
    stable = view.spec(service.id, service.stable_revision)
    if stable is not None and _serves_old_version(view, service):
        old, new = set(list_awaited_ports(stable)), set(list_awaited_ports(spec))
        for domain, before in product((one.domain for one in served), stable.domains):
            is_moved = domain.port in new - old and before.port in old - new
            # The old port may have pages that the new domain isn't meant to show.
            is_opened = any(list_lost_protections([before], [domain]))
            if domain.name == before.name and is_moved and not is_opened:
                domain.port, domain.protocol = before.port, before.protocol
    return served


def _serves_old_version(view: View, service: api.Service) -> bool:
    # After a pause, a replica with data keeps the new version.
    if service.held or (is_paused(service) and not writes_data(view.current_spec(service.id))):
        return True
    running = [task for task in view.tasks_of_service(service.id) if runs_as_desired(task)]
    return bool(running) and all(task.revision != service.task_revision for task in running)
