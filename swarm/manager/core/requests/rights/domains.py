"""What a deployer may ask of the proxy that all stacks share (docs/design/domains.md).

A service keeps the domains, middlewares and labels that it has, even if they come from an admin.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.ownership import stack_of_row, stack_of_service
from swarm.manager.core.requests.rights.refusals import Violation, ask_for
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains
from swarm.manager.core.store.kinds import by_granted_domain, by_host
from swarm.model.networks.domains import ANY_DOMAIN, is_domain, location_of, protections_of
from swarm.model.networks.proxy import list_proxy_labels
from swarm.model.quoting import quote_word
from swarm.model.stacks.stacks import owns_stack, stack_of_annotations

_ONCE = "let an admin deploy it once"


def find_domain_violations(
    view: View, user: api.User, old: api.ServiceSpec, new: api.ServiceSpec
) -> Iterator[Violation]:
    """Yield what the user may not change in a service whose spec has been `old` until now."""
    place, stack = f"in service {new.annotations.name}", stack_of_annotations(new.annotations)
    # Even removing one label could widen a router's rule.
    for before, labels in zip(list_proxy_labels(old), list_proxy_labels(new), strict=True):
        if labels and labels != before:
            key, _ = min(labels.items() ^ before.items())
            remedy = f"Remove the proxy's labels and use x-domains, or {_ONCE}."
            yield Violation(f"change the label {key[:200]} {place}", remedy)
    # Another stack's middleware may add that stack's credentials to a request.
    kept = {name for domain in old.domains for name in domain.middlewares}
    for domain in new.domains:
        subject = f"domain {location_of(domain)}"
        for name in (name for name in domain.middlewares if name not in kept):
            yield Violation(
                f"use the middleware {name} {place}", f"Remove it, or {_ONCE}.", subject
            )
        if not _may_have_domain(view, user, stack, domain.name):
            flag = f"--domain-add {quote_word(domain.name)}"
            remedy = f"Use one of your domains, or {ask_for(user, flag)}"
            yield Violation(f"use the {subject} {place}", remedy, subject)
        elif _is_guest(view, stack, domain.name) and not _is_kept(old, domain):
            remedy = f"Another stack has {domain.name}. Use a domain of your own, or {_ONCE}."
            yield Violation(f"use the {subject} {place}", remedy, subject)


def _is_guest(view: View, stack: str, name: str) -> bool:
    """Return True if another stack has a path of the name, unless this one has the whole name."""
    entries = [
        (stack_of_service(view, key), one)
        for key, one in Domains(view).list_entries(name)
        if view.current_spec(key).data_from != stack
    ]
    is_owner = any(holder == stack and not one.path for holder, one in entries)
    return not is_owner and any(holder != stack for holder, _ in entries)


def _is_kept(old: api.ServiceSpec, domain: api.Domain) -> bool:
    """Return True if the service had this entry, with the same effect on the name's other paths."""
    before = (one for one in old.domains if location_of(one) == location_of(domain))
    return any(
        (protections_of(one), one.open) == (protections_of(domain), domain.open) for one in before
    )


def _may_have_domain(view: View, user: api.User, stack: str, name: str) -> bool:
    """Return True if the stack has the name already, or the user has the narrowest claim to it."""
    parts = name.split(".")
    wildcards = (".".join([ANY_DOMAIN, *parts[start:]]) for start in range(1, len(parts) + 1))
    for pattern in dict.fromkeys([name, *wildcards]):
        # A stack takes a domain from its previews.
        found = view.find_current(by_host, pattern)
        holders = {stack_of_row(view, one) for one, row in found if row.spec.data_from != stack}
        if pattern == name and stack in holders:
            return True
        if pattern in user.spec.domains and (pattern == name or holders <= {stack}):
            # A wildcard takes its names from all other deployers, so it needs its own grant.
            return pattern != ANY_DOMAIN or is_domain(name)
        owners = view.find(api.User, by_granted_domain, pattern)
        if holders - {stack} or (owners and not any(owns_stack(one, stack) for one in owners)):
            return False
    return False
