"""Find the public DNS names that several stacks have on one network (docs/design/networks.md)."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_public_name
from swarm.model.networks.names import list_public_names
from swarm.model.stacks.stacks import project_of


def warn_of_shared_names(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield a warning for each public name of these services that another stack has too.

    The specs must be stored ones, because only those have the ids of their networks.
    """
    for spec in specs:
        for network in spec.task.networks:
            for name in list_public_names(spec, network):
                holders = view.find_current(by_public_name, (network.network_id, name))
                others = [
                    one.name for one, row in holders if project_of(row.spec) != project_of(spec)
                ]
                if others:
                    yield (
                        f"The name {name} of service {spec.annotations.name} also belongs to "
                        f"service {min(others)} on network {network.network_name}. Other stacks "
                        "may reach the wrong one, so rename one of them."
                    )
