"""Gives a name on a network to the stack that had it first (docs/design/security.md)."""

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_dns_name
from swarm.model.networks.networks import dns_names_of, name_key
from swarm.model.stacks.stacks import stack_of_name, stack_or_project_of


def find_late_names(view: View, current: api.Service, spec: api.ServiceSpec) -> list[str]:
    """Return `Service.late_names` for a service that gets this spec.

    A name is judged only when the service gains it. So it stays late while its owner is removed
    and deployed again.
    """
    kept = set(dns_names_of(view.spec(current.id, current.revision) or api.ServiceSpec()))
    late = set(current.late_names)
    return [
        name_key(*key)
        for key in dns_names_of(spec)
        if (name_key(*key) in late if key in kept else _is_taken(view, spec, *key))
    ]


def _is_taken(view: View, spec: api.ServiceSpec, network_id: str, name: str) -> bool:
    stack, is_full_name = stack_or_project_of(spec), name == spec.annotations.name.lower()
    if not is_full_name and stack_of_name(name) not in ("", stack.lower()):
        return True  # The alias bank_api looks like a full name in the stack bank.
    return any(
        stack_or_project_of(row.spec) != stack
        and name_key(network_id, name) not in other.late_names
        and (not is_full_name or other.name.lower() == name)
        for other, row in view.find_current(by_dns_name, (network_id, name))
    )
