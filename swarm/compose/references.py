"""Checks for undefined references and dependency cycles in a Compose project."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from swarm.compose.errors import ComposeError, Place
from swarm.compose.project import Project
from swarm.compose.tree import Mapping, Scalar, as_listing, as_mapping


def check_references(project: Project, all_services: dict[str, Mapping]) -> Project:
    """Validate the project's references, and drop optional dependencies that are missing.

    `all_services` also has the services of inactive profiles. Raise ComposeError for an undefined
    reference or a dependency cycle.
    """
    services = {
        name: _check_dependencies(name, service, project.services, all_services)
        for name, service in project.services.items()
    }
    dependency_order(services)  # Sorting the services raises an error for a dependency cycle.
    for name, service in services.items():
        _check_named(name, service, project)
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
    """Return the names of the volumes, secrets or configs that a service uses."""
    items = [as_mapping(item, section) for item in as_listing(service.get(section), section)]
    found = {
        source.text
        for item in items
        if isinstance(source := item.get("source"), Scalar) and not _is_non_volume(section, item)
    }
    build = service.get("build")
    return found | (source_names(build, section) if isinstance(build, Mapping) else set())


def _is_non_volume(section: str, item: Mapping) -> bool:
    """Return True if a `volumes` entry is another type of mount, such as a bind mount."""
    kind = item.get("type")
    return section == "volumes" and not (isinstance(kind, Scalar) and kind.value == "volume")


def _check_dependencies(
    name: str, service: Mapping, active: dict[str, Mapping], all_services: dict[str, Mapping]
) -> Mapping:
    node = as_mapping(service.get("depends_on"), "depends_on")
    dropped: list[str] = []
    for other, how in node.entries.items():
        if other in active:
            continue
        required = as_mapping(how, "depends_on").get("required")
        if isinstance(required, Scalar) and required.value is False:
            dropped.append(other)
        elif other in all_services:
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

    def visit(name: str, chain: tuple[str, ...]) -> None:
        if name in done:
            return
        for other, place in dependencies_of(services[name]).items():
            if other in (*chain, name):
                cycle = (*chain, name)[(*chain, name).index(other) :]
                shown = " -> ".join((*cycle, other))
                raise ComposeError(place, f"services depend on each other in a circle: {shown}")
            visit(other, (*chain, name))
        done[name] = None

    for name in services:
        visit(name, ())
    return list(done)


def _check_named(name: str, service: Mapping, project: Project) -> None:
    for section, noun, known in (
        ("volumes", "volume", project.volumes),
        ("secrets", "secret", project.secrets),
        ("configs", "config", project.configs),
    ):
        for item in as_listing(service.get(section), section):
            entry = as_mapping(item, section)
            source = entry.get("source")
            if not isinstance(source, Scalar) or source.value is None:
                continue
            if _is_non_volume(section, entry):
                continue
            if source.text not in known:
                raise ComposeError(
                    entry.place,
                    f"service {name} refers to undefined {noun} {source.text}. Define it "
                    f"under {section}.",
                )
    networks = as_mapping(service.get("networks"), "networks")
    for network in networks.entries:
        if network not in project.networks and network != "default":
            raise ComposeError(
                networks.place_of(network),
                f"service {name} refers to undefined network {network}. Define it under networks.",
            )
