"""Finds the services that belong to a stack or a Compose project."""

from __future__ import annotations

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.client import Client
from swarm.model.stacks import stack_of


def services_of(client: Client, name: str) -> list[api.ServiceView]:
    """Return a stack's services, sorted by name."""
    services = client.services.list()
    found = [view for view in services if stack_name(view) == name]
    return sorted(found, key=lambda view: view.service.name)


def stack_name(view: api.ServiceView) -> str:
    """Return the name of the service's stack, or "" if it isn't part of one."""
    return stack_of(view.spec.annotations.labels)


def require_services(client: Client, name: str) -> list[api.ServiceView]:
    """Return a stack's services. Raise CliError if it has none."""
    found = services_of(client, name)
    if not found:
        raise CliError(f"nothing found in stack: {name}")
    return found
