"""Check and describe the changes of domains. See docs/design/domains.md."""

from collections.abc import Iterator
from itertools import islice

from swarm import api
from swarm.manager.core.allocator.protections import find_new_fault, list_changed_names
from swarm.manager.core.controlapi.data.visible_data import new_revisions
from swarm.manager.core.controlapi.networks import preview_domains
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest, apply_rule
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains, list_services_with_domains
from swarm.model.cluster.features import DOMAIN_PATH_LEVEL, advise_upgrade, level_of_cluster
from swarm.model.networks import proxy, routers
from swarm.model.networks.domains import (
    check_domains,
    is_closed,
    list_lost_protections,
    location_of,
    needs_ingress,
)
from swarm.model.text import join_names


def check_spec(view: View, spec: api.ServiceSpec, old_spec: api.ServiceSpec | None) -> None:
    """Raise InvalidRequest if the cluster can't serve the spec's domains, or protect them."""
    apply_rule(check_domains, spec)
    has_path = any(domain.path for domain in spec.domains)
    if has_path and level_of_cluster(view.cluster()) < DOMAIN_PATH_LEVEL:
        advice = advise_upgrade(view.nodes(), view.cluster())
        raise FailedPrecondition(f"A domain's path needs this version's features. {advice}")
    # A certificate service outside the proxy's network would give the path's service all paths.
    renderer = view.service_by_name(proxy.CERTIFICATE_SERVICE)
    if has_path and renderer is not None and not _is_proxy(view.current_spec(renderer.id)):
        raise FailedPrecondition(f"A domain's path {proxy.NEEDS_ADDON}")
    old = old_spec or api.ServiceSpec()
    is_moved = (spec.domains, spec.task.networks) != (old.domains, old.task.networks)
    is_relabelled = proxy.list_proxy_labels(spec) != proxy.list_proxy_labels(old)
    if is_relabelled or (spec.domains and is_moved):
        apply_rule(proxy.check_labels, spec)
        _check_ranks(proxy.gather_labels(old), proxy.gather_labels(spec))
    if spec.domains and _is_proxy(spec):
        raise InvalidRequest(
            f"A service on the network {proxy.PROXY_NETWORK} is a proxy, and can't have a domain. "
            "Remove that network."
        )
    if needs_ingress(spec) and view.ingress_network() is None:
        raise FailedPrecondition(
            "A domain needs a network, and the cluster has no ingress network. Add --network."
        )


def _check_ranks(old: routers.Labels, new: routers.Labels) -> None:
    """Raise InvalidRequest if a router would get the requests that it has left to others."""
    old_rules = routers.list_rules(old)
    for wider, protected in routers.list_bypasses(new):
        if routers.EXCEPT in old_rules.get(wider, ""):
            raise InvalidRequest(_describe_bypass(wider, protected, new))
    for router in routers.list_raised_wildcards(old, new):
        raise InvalidRequest(
            "Without a priority, a wildcard takes the visitors of other names, and skips their "
            f"passwords. Add the label {router[:200]}.priority=2."
        )


def check_transaction(view: View, transaction: api.Transaction) -> None:
    """Raise InvalidRequest if the transaction leaves a domain without its proxy or protection."""
    spec_by_id = _map_new_specs(view, transaction)
    preview_domains.check_changes(Domains(view, spec_by_id))
    if fault := find_new_fault(view, spec_by_id):
        raise InvalidRequest(
            f"{fault.problem} {fault.remedy}",
            ErrorCode.FAILED_PRECONDITION,
            subject=f"domain {fault.name}",
            summary=fault.problem,
        )
    _check_keeps_proxy(view, transaction)


def _map_new_specs(view: View, transaction: api.Transaction) -> dict[str, api.ServiceSpec]:
    """Map the id of each changed service to its new spec. A removed service has an empty one."""
    deleted = (c.delete.id for c in transaction.changes if c.delete.table == api.TABLE_SERVICE)
    removed = dict.fromkeys(filter(view.service, deleted), api.ServiceSpec())
    return {row.service_id: row.spec for row in new_revisions(transaction)} | removed


def _check_keeps_proxy(view: View, transaction: api.Transaction) -> None:
    network = view.get_by_name(api.Network, proxy.PROXY_NETWORK)
    deleted = {change.delete.id for change in transaction.changes if change.HasField("delete")}
    is_left = any(
        _is_proxy(view.current_spec(row.service_id)) and not _is_proxy(row.spec)
        for row in new_revisions(transaction)
        if row.spec.annotations.name == proxy.PROXY_SERVICE
    )
    if network is None or not (is_left or network.id in deleted):
        return
    if names := [row.name for row in list_services_with_domains(view) if row.id not in deleted]:
        raise FailedPrecondition(
            f"The domains of {join_names(names)} need the add-on https and its network "
            f"{proxy.PROXY_NETWORK}. Remove these domains first."
        )


def _is_proxy(spec: api.ServiceSpec) -> bool:
    return any(one.network_name == proxy.PROXY_NETWORK for one in spec.task.networks)


def warn_of_changes(view: View, transaction: api.Transaction) -> Iterator[str]:
    """Describe the domains and protections that a transaction removes, or a rollback keeps."""
    rows = list(new_revisions(transaction))
    yield from (row.rollback_note for row in rows if row.rollback_note)
    before, after = Domains(view), Domains(view, _map_new_specs(view, transaction))
    old = {location_of(one) for key in after.changed for one in before.spec_of(key).domains}
    new = {location_of(one) for spec in after.changed.values() for one in spec.domains}
    if gone := sorted(old - new):
        yield f"The cluster no longer serves {join_names(gone)}."
    covered = (one for name in list_changed_names(after) for _, one in before.list_covered(name))
    for name in filter(after.list_entries, sorted({one.name for one in covered})):
        pair = [before.find_protections(name)], [after.find_protections(name)]
        yield from (f"{name} no longer has {lost}." for _, lost in list_lost_protections(*pair))
    for row in (row for row in rows if row.spec.domains):
        spec = row.spec
        lost = proxy.list_protections(before.spec_of(row.service_id)) - proxy.list_protections(spec)
        served = (one.name for one in spec.domains if one.port)
        if lost and not all(is_closed(after.find_protections(name)) for name in served):
            yield (
                f"{spec.annotations.name} no longer has the label {min(lost)[:200]}. If that kept "
                "strangers out, give its domains `passwords` or `allow` in x-domains."
            )


def warn_of_labels(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Describe hand-written routers that get around each other's protection, or that won't work."""
    labels = proxy.gather_labels(spec)
    for wider, protected in islice(routers.list_bypasses(labels), 1):
        yield _describe_bypass(wider, protected, labels)
    steps = list(proxy.list_missing_steps(spec))
    if steps and view.get_by_name(api.Network, proxy.PROXY_NETWORK):
        remedy = "Remove them" if spec.domains else "Replace them with `x-domains: [DOMAIN:PORT]`"
        yield (
            f"The add-on https won't serve the routers in these labels. {remedy}, or "
            f"{', and '.join(steps)}."
        )


def _describe_bypass(wider: str, protected: str, labels: routers.Labels) -> str:
    first, second = (name.removeprefix(proxy.ROUTERS)[:100] for name in (wider, protected))
    return (
        f"The proxy prefers the router {first} to {second}, whose pages may lose their protection. "
        f"Add the label {protected[:200]}.priority={routers.rank(labels, wider) + 1}."
    )
