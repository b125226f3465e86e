"""Find DNS names that several stacks use on one network (docs/design/networks.md)."""

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_dns_name
from swarm.model.networks.networks import dns_names_of, overlay_networks_of
from swarm.model.stacks.stacks import project_of


def warn_of_ambiguous_names(view: View, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Yield a warning for each name of these services that another stack has on their networks.

    The specs must be stored ones, because only those have the ids of their networks.
    """
    specs_by_stack: dict[str, list[api.ServiceSpec]] = {}
    for spec in specs:
        specs_by_stack.setdefault(project_of(spec), []).append(spec)
    for stack, members in specs_by_stack.items():
        owner_by_name = {name: spec for spec in members for _, name in dns_names_of(spec)}
        for network in _list_networks(members):
            for name, owner in owner_by_name.items():
                if other := _find_foreign_service(view, stack, network.network_id, name):
                    problem = (
                        f"The name {name} of service {owner.annotations.name} also belongs to "
                        f"service {other} on network {network.network_name}."
                    )
                    yield f"{problem} {_describe_effect(name, owner, network.network_id, members)}"


def check_skipped_services(after: View, request: api.DeployStackRequest) -> None:
    """Raise InvalidRequest if a part of a project would reach another stack instead of the rest.

    The service of an inactive profile gets only a warning, because a shared one may replace it.
    """
    rows = (after.service_by_name(spec.annotations.name) for spec in request.services)
    specs = [after.current_spec(row.id) for row in rows if row is not None]
    for text in warn_of_unselected_services(after, request.name, specs, request.skipped_services):
        raise FailedPrecondition(text)


def warn_of_unselected_services(
    view: View, stack: str, specs: Sequence[api.ServiceSpec], names: Sequence[str]
) -> Iterator[str]:
    """Yield a warning for each service that the stack lacks and whose name leads to another stack.

    `specs` are the stack's stored specs, and `names` the short names of its unselected services.
    """
    networks = _list_networks(specs)
    for name in names:
        if view.service_by_name(f"{stack}_{name}"):
            continue
        for network in networks:
            if other := _find_foreign_service(view, stack, network.network_id, name.lower()):
                yield (
                    f"Your service {name} doesn't exist yet, so its name leads to service {other} "
                    f"on network {network.network_name}. Add {name} to `swarmctl compose up`."
                )


def _list_networks(specs: Sequence[api.ServiceSpec]) -> list[api.NetworkReference]:
    by_id = {each.network_id: each for spec in specs for each in overlay_networks_of(spec.task)}
    return list(by_id.values())


def _find_foreign_service(view: View, stack: str, network_id: str, name: str) -> str:
    """Return a service of another stack that has this name on the network, or ""."""
    found = (
        service.name
        for service, row in view.find_current(by_dns_name, (network_id, name))
        if project_of(row.spec) != stack
    )
    return min(found, default="")


def _describe_effect(
    name: str, owner: api.ServiceSpec, network_id: str, members: Sequence[api.ServiceSpec]
) -> str:
    named_on = {key for key, each in dns_names_of(owner) if each == name}
    for spec in members:
        joined = {network.network_id for network in spec.task.networks}
        if network_id in joined and joined.isdisjoint(named_on):
            return (
                f"{spec.annotations.name} can't find yours under this name, so it reaches the "
                "other one. Put both of your services on one network."
            )
    if name == owner.annotations.name.lower():
        return "From now on, stacks without their own reach yours. To avoid this, rename it."
    return "Each stack gets its own. Other stacks get the older one, unless they use a full name."
