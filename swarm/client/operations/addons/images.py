"""Ask the registries for an add-on's newest images, and for the bases of those that it builds."""

from __future__ import annotations

import re
from pathlib import Path

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.addons.addon import BASE_LABEL, Deployed
from swarm.client.operations.images.digests import look_up_tags
from swarm.client.operations.stacks.stacks import pulling_services
from swarm.compose.stack import Stack
from swarm.model.images.reference import short_name

_BASE = re.compile(r"(?m)^ARG BASE=(\S+)")


def pin_base(client: Client, stack: Stack, deployed: Deployed | None) -> list[str]:
    """Give the stack's build the newest digest of its base, so that a new base causes a new image.

    If the registry fails, keep the deployed base, and return the problem.
    """
    if not stack.builds:
        return []
    [build] = stack.builds
    [tag] = _BASE.findall(Path(build.context, build.dockerfile or "Dockerfile").read_text())
    [found] = client.images.resolve([api.ImageQuery(reference=tag)])
    base = f"{tag}@{found.digest}" if found.digest and not found.in_cluster else ""
    if found.error and deployed and deployed.base.startswith(f"{tag}@"):
        base = deployed.base
    if base:
        build.arguments["BASE"] = base
        for spec in stack.services:
            spec.annotations.labels[BASE_LABEL] = base
    return [_describe_failure(tag, found)] if found.error else []


def require_registries(client: Client, stack: Stack, problems: list[str]) -> None:
    """Raise SwarmError if `pin_base` has had `problems`, or if a service's tag can't be looked up.

    Otherwise an upgrade would seem to bring fixes, or stop a task for an image that can't arrive.
    """
    lookups = look_up_tags(client, pulling_services(stack), None)
    problems = problems + [
        _describe_failure(spec.task.container.image, found)
        for spec, found in lookups
        if found.error
    ]
    if problems:
        advice = (
            f"The stack {stack.name} keeps running as it is, and may lack security fixes. Try "
            "again later, or add the images with `swarmctl image load`."
        )
        raise SwarmError("\n".join([*problems, advice]))


def _describe_failure(image: str, found: api.ResolvedImage) -> str:
    return f"Can't look for a newer image {short_name(image)}. {found.error}"
