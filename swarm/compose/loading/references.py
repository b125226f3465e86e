"""Checks for undefined references and dependency cycles in a Compose project."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading.budget import Budget
from swarm.compose.project import Project
from swarm.compose.tree import Mapping, Scalar, as_listing, as_mapping


def check_references(project: Project, budget: Budget) -> Project:
    """Validate the project's references, and drop optional dependencies that are missing.

    Raise ComposeError for an undefined reference or a dependency cycle.
    """
    services = {name: _check_dependencies(name, project) for name in project.services}
    dependency_order(services)  # Sorting the services raises an error for a dependency cycle.
    for name, service in services.items():
        _check_named(name, service, project, budget)
    return replace(project, services=services)


def with_dependencies(names: Iterable[str], services: dict[str, Mapping]) -> set[str]:
    """Return the names, and those of the services that they depend on directly or indirectly."""
    found: set[str] = set()
    waiting = [*names]
    while waiting:
        name = waiting.pop()
        if name in services and name not in found:
            found.add(name)
            waiting += dependencies_of(services[name])
    return found


def dependencies_of(service: Mapping) -> dict[str, Place]:
    """Map each name in the service's `depends_on` to its place in the file."""
    node = as_mapping(service.get("depends_on"), "depends_on")
    return {name: node.place_of(name) for name in node.entries}


def source_names(service: Mapping, section: str) -> set[str]:
    """Return the names of the volumes, secrets or configs that a service or its build uses."""
    found, build = {name for name, _ in _list_sources(service, section)}, service.get("build")
    return found | (source_names(build, section) if isinstance(build, Mapping) else set())


def _list_sources(service: Mapping, section: str) -> Iterator[tuple[str, Place]]:
    """Yield the name and place of each reference. Other mounts than volumes refer to nothing."""
    for item in as_listing(service.get(section), section):
        entry = as_mapping(item, section)
        kind, source = entry.get("type"), entry.get("source")
        is_reference = section != "volumes" or (isinstance(kind, Scalar) and kind.value == "volume")
        if is_reference and isinstance(source, Scalar) and source.value is not None:
            yield source.text, entry.place


def _check_dependencies(name: str, project: Project) -> Mapping:
    service = project.services[name]
    node = as_mapping(service.get("depends_on"), "depends_on")
    dropped: list[str] = []
    for other, how in node.entries.items():
        if other in project.services:
            continue
        required = as_mapping(how, "depends_on").get("required")
        if isinstance(required, Scalar) and required.value is False:
            dropped.append(other)
        elif other in project.all_services:
            raise ComposeError(
                node.place_of(other),
                f"service {name} depends on {other}, whose profile is not active. Add "
                "--profile, or set required: false.",
            )
        else:
            raise ComposeError(
                node.place_of(other), f"service {name} depends on {other}, which doesn't exist"
            )
    return service.with_key("depends_on", node.without(*dropped)) if dropped else service


def dependency_order(services: dict[str, Mapping]) -> list[str]:
    """Return the service names with dependencies first. Raise ComposeError for a cycle."""
    done: dict[str, None] = {}
    for first, service in services.items():
        # Maps each service on the current path to its dependencies that are still to be visited.
        pending = {first: iter(dependencies_of(service).items())}
        while pending:
            name = next(reversed(pending))
            other, place = next(pending[name], ("", None))
            if place is None:
                done[pending.popitem()[0]] = None
            elif other in pending:
                chain = [*pending, other]
                shown = " -> ".join(chain[chain.index(other) :])
                raise ComposeError(place, f"services depend on each other in a circle: {shown}")
            elif other not in done:
                pending[other] = iter(dependencies_of(services[other]).items())
    return list(done)


def _check_named(name: str, service: Mapping, project: Project, budget: Budget) -> None:
    joined = as_mapping(service.get("networks"), "networks")
    networks = [(key, joined.place_of(key)) for key in joined.entries if key != "default"]
    # Each network of a service repeats its links.
    budget.spend(
        service.place, len(networks) * len(as_listing(service.get("links"), "links").items)
    )
    for noun, references, known in (
        ("volume", _list_sources(service, "volumes"), project.volumes),
        ("secret", _list_sources(service, "secrets"), project.secrets),
        ("config", _list_sources(service, "configs"), project.configs),
        ("network", networks, project.networks),
    ):
        for key, place in references:
            if key not in known:
                text = f"service {name} refers to undefined {noun} {key}. Define it under {noun}s."
                raise ComposeError(place, text)
            if noun == "volume":
                budget.spend_tree(place, known[key])  # Each mount repeats its volume's settings.
