"""Keep a service's old ports published for as long as its old tasks serve.

The old version may not listen on the new ports. Both sets stay reserved until the update has ended,
so the service can return to the old ones.
"""

from __future__ import annotations

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains
from swarm.model.messages import copy_with
from swarm.model.networks.domains import has_protections
from swarm.model.networks.entrances import describe_port, is_exposed
from swarm.model.services.updates import is_paused


def record_port_change(
    view: View, current: api.Service, service: api.Service, spec: api.ServiceSpec
) -> None:
    """Remember the stable revision's ports in `service`, which has just got the spec's ports."""
    old = current.ports
    if current.HasField("port_change"):
        is_same = service.stable_revision == current.stable_revision
        old = current.port_change.old_ports if is_same else current.port_change.new_ports
    service.ClearField("port_change")
    stable = view.spec(service.id, service.stable_revision)
    # The old ports are incomplete if a deployment has given one of them to another service.
    if stable is not None and old != service.ports and len(old) == len(stable.endpoint.ports):
        change = api.PortChange(old_ports=old, new_ports=service.ports)
        if not _would_skip_protection(Domains(view, {service.id: spec}), stable, spec, change):
            service.port_change.CopyFrom(change)


def _would_skip_protection(
    domains: Domains, stable: api.ServiceSpec, spec: api.ServiceSpec, change: api.PortChange
) -> bool:
    """Return True if a protected site drops a port, which must close even if the update fails.

    A port that no longer leads to the site counts too.
    """
    new_by_title = {describe_port(one).title: one for one in filter(is_exposed, change.new_ports)}
    targets = {one.port for one in (*stable.domains, *spec.domains)}

    def is_dropped(old: api.PortConfig) -> bool:
        new = new_by_title.get(describe_port(old).title)
        return new is None or (old.target_port in targets and new.target_port not in targets)

    protections = (domains.find_protections(one.name) for one in spec.domains)
    is_any_dropped = any(map(is_dropped, filter(is_exposed, change.old_ports)))
    return is_any_dropped and any(map(has_protections, protections))


def with_serving_ports(view: View, service: api.Service) -> api.Service:
    """Return the service with the ports that its running tasks listen on."""
    if not service.HasField("port_change"):
        return service
    changed, change = copy_with(service), service.port_change
    del changed.ports[:]
    if service.stable_revision and _serves_old_ports(view, service):
        changed.ports.extend(change.old_ports)
    else:
        changed.ports.extend(change.new_ports)
    if not service.stable_revision:
        changed.ClearField("port_change")
    return changed


def _serves_old_ports(view: View, service: api.Service) -> bool:
    change = service.port_change
    has_old = service.ports == change.old_ports
    if service.held:
        return has_old
    modes = {port.publish_mode for port in (*change.old_ports, *change.new_ports)}
    # A new task may need the number of an old ingress port before it can run.
    if (api.PUBLISH_MODE_HOST in modes or not change.old_ports) and not is_paused(service):
        return False
    revisions = {task.revision for task in view.running_tasks(service.id)}
    fits_new = {_fits_new_ports(view, service, revision) for revision in revisions}
    if is_paused(service):
        return False in fits_new if fits_new else has_old
    return fits_new == {False}


def _fits_new_ports(view: View, service: api.Service, revision: int) -> bool:
    """Return True for the newest tasks, and for those of an update that has the same targets."""
    if revision in (service.task_revision, service.stable_revision):
        return revision == service.task_revision
    ports = (view.spec(service.id, revision) or api.ServiceSpec()).endpoint.ports
    return {p.target_port for p in ports} == {p.target_port for p in service.port_change.new_ports}
