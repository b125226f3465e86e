"""Select a project's services by profile or by name, along with their dependencies."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from swarm.compose.errors import NoSuchServiceError, Place
from swarm.compose.loading.references import source_names, with_dependencies
from swarm.compose.project import Note
from swarm.compose.tree import Mapping, Scalar, as_listing, as_mapping

_SHARED = ("network_mode", "ipc", "pid")
_CONTAINER, _SERVICE = "container:", "service:"


@dataclass(frozen=True, slots=True)
class Selection:
    profiles: set[str]
    # An empty tuple selects all services of the active profiles.
    services: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Chosen:
    services: dict[str, Mapping]
    notes: tuple[Note, ...]
    # True if services were selected by name, in which case unused resources are dropped.
    partly: bool
    # The file's other services, including those of inactive profiles.
    unselected: tuple[str, ...]

    def filter_used(self, section: str, named: dict[str, Mapping]) -> dict[str, Mapping]:
        """If services were selected by name, drop the resources that they don't use."""
        if not self.partly:
            return named
        services = self.services.values()
        if section == "networks":
            wanted = {n for s in services for n in as_mapping(s.get(section), section).entries}
            wanted.add("default")
        else:
            wanted = {name for service in services for name in source_names(service, section)}
        return {name: node for name, node in named.items() if name in wanted}


def select_services(every: dict[str, Mapping], selection: Selection) -> Chosen:
    """Return the selected services. Raise NoSuchServiceError for an unknown name."""
    for name in selection.services:
        if name not in every:
            raise NoSuchServiceError(name)
    wanted = set(selection.profiles)
    for name in selection.services:
        if not _is_enabled(every[name], wanted):
            # Selecting a service by name also activates its profiles.
            wanted |= _profiles_of(every[name])
    enabled = {
        name: _add_implied_depends(service)
        for name, service in every.items()
        if _is_enabled(service, wanted)
    }
    meant = with_dependencies(selection.services or enabled, enabled)
    kept, notes = _without_providers({name: enabled[name] for name in enabled if name in meant})
    unselected = tuple(name for name in every if name not in meant)
    return Chosen(kept, notes, bool(selection.services), unselected)


def map_enabled(every: dict[str, Mapping], profiles: set[str]) -> dict[str, bool]:
    """Map each service's name to whether the active `profiles` enable it."""
    return {name: _is_enabled(service, profiles) for name, service in every.items()}


def _profiles_of(service: Mapping) -> set[str]:
    profiles = as_listing(service.get("profiles"), "profiles")
    return {item.text for item in profiles if isinstance(item, Scalar)}


def _is_enabled(service: Mapping, wanted: set[str]) -> bool:
    profiles = _profiles_of(service)
    return not profiles or bool(profiles & wanted) or "*" in wanted


def _add_implied_depends(service: Mapping) -> Mapping:
    """Add the dependencies implied by links, shared volumes and shared namespaces."""
    depends = as_mapping(service.get("depends_on"), "depends_on")
    entries, keys = dict(depends.entries), dict(depends.keys)
    for key, name, place in _implied_depends(service):
        if name not in entries:
            how = Mapping({"condition": Scalar("service_started", place)}, place)
            # As in Docker Compose, a link restarts a program that has looked its peer up once.
            entries[name] = how.with_key("restart", Scalar(True, place)) if key == "links" else how
            keys[name] = place
    if len(entries) == len(depends.entries):
        return service
    return service.with_key("depends_on", Mapping(entries, depends.place, "", keys))


def _implied_depends(service: Mapping) -> Iterator[tuple[str, str, Place]]:
    for key in ("links", "volumes_from"):
        for item in as_listing(service.get(key), key):
            if isinstance(item, Scalar) and not item.text.startswith(_CONTAINER):
                yield key, item.text.partition(":")[0], item.place
    for key in _SHARED:
        shared = service.get(key)
        if isinstance(shared, Scalar) and shared.text.startswith(_SERVICE):
            yield key, shared.text.removeprefix(_SERVICE), service.place_of(key)


def _without_providers(services: dict[str, Mapping]) -> tuple[dict[str, Mapping], tuple[Note, ...]]:
    """Drop services that use a `provider` instead of an image, and warn about each."""
    provided = {name for name, service in services.items() if _is_provided(service)}
    notes = tuple(
        Note(
            services[name].place_of("provider"),
            "Providers aren't supported, so these services are left out",
            name,
        )
        for name in sorted(provided)
    )
    kept = {
        name: _drop_depends(provided, service)
        for name, service in services.items()
        if name not in provided
    }
    return kept, notes


def _drop_depends(provided: set[str], service: Mapping) -> Mapping:
    needs = as_mapping(service.get("depends_on"), "depends_on")
    if not provided & needs.entries.keys():
        return service
    return service.with_key("depends_on", needs.without(*provided))


def _is_provided(service: Mapping) -> bool:
    return "provider" in service.entries and not {"image", "build"} & service.entries.keys()
