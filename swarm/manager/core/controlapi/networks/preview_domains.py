"""Say which domains a preview may have. They are protected, and they are nobody else's."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.allocator.protections import list_changed_names
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import Domains
from swarm.manager.core.store.kinds import by_covering_wildcard, by_host, by_labelled_host
from swarm.model.messages import copy_with
from swarm.model.networks.domains import is_closed, location_of, wildcard_of
from swarm.model.stacks.stacks import project_of


def find_holders(view: View, name: str) -> Iterator[api.Service]:
    """Yield the services that get visitors of a name, or of a name that this wildcard covers."""
    for key in dict.fromkeys((name, wildcard_of(name))):
        yield from (service for service, _ in view.find_current(by_host, key))
    if name == wildcard_of(name):
        yield from view.find(api.Service, by_covering_wildcard, name)
        yield from (service for service, _ in view.find_current(by_labelled_host, name))


def is_available(view: View, preview: str, source: str, name: str) -> bool:
    """Return True if the preview has the name already, or takes it from nobody."""
    if any(project_of(row.spec) == preview for _, row in view.find_current(by_host, name)):
        return True
    stacks = {project_of(view.current_spec(row.id)) for row in find_holders(view, name)}
    # Nothing says which domains a removed source will have again.
    return stacks <= {preview} and bool(view.services_of_stack(source))


def is_guarded(entry: api.Domain, protections: api.Domain) -> bool:
    """Return True if strangers get no page through the entry, or if it is declared open."""
    return bool(entry.redirect) or entry.open or is_closed(protections)


def keep_only(spec: api.ServiceSpec, entries: Iterable[api.Domain]) -> None:
    """Leave a copy these domains, without stray redirects. It goes on checking all its pages."""
    kept = [copy_with(one) for one in entries]
    unserved = _list_unserved((*spec.unserved_domains, *spec.domains), kept)
    served = {"", *(one.name for one in kept if one.port)}
    spec.ClearField("domains")
    spec.domains.extend(one for one in kept if one.redirect in served)
    spec.ClearField("unserved_domains")
    spec.unserved_domains.extend(unserved)


def _list_unserved(given: Iterable[api.Domain], kept: Iterable[api.Domain]) -> list[api.Domain]:
    """Return an entry without protections for each page that no kept domain leads to."""
    entry_by_page: dict[tuple[int, str], api.Domain] = {}
    reached = {(one.port, one.path) for one in kept}
    for one in {location_of(entry): entry for entry in given}.values():
        if one.port and (page := (one.port, one.path)) not in reached:
            bare = copy_with(one, open=False)
            for protection in ("passwords", "allow", "middlewares"):
                bare.ClearField(protection)
            entry_by_page.setdefault(page, bare)
    return list(entry_by_page.values())


def check_changes(after: Domains) -> None:
    """Raise InvalidRequest if a change gives a preview a foreign or an unprotected domain."""
    if not any(spec.data_from for spec in _list_both_specs(after)):
        return
    for name in list_changed_names(after):
        for key, entry in after.list_covered(name):
            spec = after.spec_of(key)
            if spec.data_from and (obstacle := _find_obstacle(after, spec, entry)):
                raise InvalidRequest(
                    f"The preview {project_of(spec)} can't have the domain {entry.name}{obstacle}",
                    ErrorCode.FAILED_PRECONDITION,
                    subject=f"domain {entry.name}",
                )


def _list_both_specs(after: Domains) -> Iterator[api.ServiceSpec]:
    for key, spec in after.changed.items():
        yield from (spec, after.view.current_spec(key))


def _find_obstacle(after: Domains, spec: api.ServiceSpec, entry: api.Domain) -> str:
    if not is_available(after.view, project_of(spec), spec.data_from, entry.name):
        return ", because it may be another stack's. Choose another name."
    if not is_guarded(entry, after.find_protections(entry.name)):
        return " without protection. Give it `passwords` or `allow`, or declare it `open: true`."
    return ""
