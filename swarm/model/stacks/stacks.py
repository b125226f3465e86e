"""The labels and names that group services into a stack."""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm import api
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.stacks.project_files import PATH_LABEL

STACK_LABEL = "com.docker.stack.namespace"
STACK_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
# Scripts send an empty name if a variable is unset. It must not match the objects without a stack.
EMPTY_STACK_NAME = "The stack name is empty. Give a name from `swarmctl stack ls`."
# This label records the image name as written in the Compose file, before digest pinning.
IMAGE_LABEL = "com.docker.stack.image"
# A stack's secret or config gets a new name when it changes. This label holds the original name.
VERSION_OF_LABEL = "swarm.version-of"
# Docker puts this label on anonymous volumes.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
# With this label, an unnamed volume names the service that owns it.
SERVICE_LABEL = "com.docker.swarm.service.id"
# This label marks the services that `swarmctl run` created.
RUN_LABEL = "swarm.run"
# This label marks the services that swarmctl has read from a Compose file.
COMPOSE_LABEL = "swarm.compose"
# This label names the optional env files that were missing, and so gave the service nothing.
MISSING_FILES_LABEL = f"{COMPOSE_LABEL}.missing-env-files"
# This label holds the `container_name` of a service in a Compose file.
CONTAINER_NAME_LABEL = "swarm.container-name"
# On a one-off container from `compose run`, this label names the service that it is based on.
ONE_OFF_OF_LABEL = "swarm.one-off-of"
# Docker Compose puts this label on a project's containers.
PROJECT_LABEL = "com.docker.compose.project"
_INTERNAL_LABEL_PREFIXES = (
    "com.docker.stack.",
    "com.docker.compose.",
    RUN_LABEL,
    COMPOSE_LABEL,
    PATH_LABEL,
)
# The network that a stack's services join if they don't list any networks.
DEFAULT_NETWORK = "default"
# Docker has this limit for the names of secrets and configs.
SECRET_NAME_LENGTH_MAX = 64


def stack_of(labels: Mapping[str, str]) -> str:
    """Return the stack name from an object's labels, or "" if it isn't part of a stack."""
    return labels.get(STACK_LABEL, "")


def stack_of_name(name: str) -> str:
    """Return the part before the first underscore, or "" if the name has none."""
    stack, underscore, _ = name.partition("_")
    return stack if underscore else ""


def owns_stack(user: api.User, stack: str) -> bool:
    """Return True if the stack is one of the user's. "" is no stack, and belongs to nobody."""
    if not stack or "_" in stack:
        return False
    return any(
        stack.startswith(own[:-1]) if own.endswith("*") else stack == own
        for own in user.spec.stacks
    )


def stack_of_annotations(annotations: api.Annotations) -> str:
    return stack_of(annotations.labels) or stack_of_name(annotations.name)


def project_of(spec: api.ServiceSpec) -> str:
    """Return the stack of a service, or the project of a container that Docker Compose created."""
    project = spec.task.container.labels.get(PROJECT_LABEL, "")
    if spec.confined:
        # A deployer's service must not share its DNS names with the services that have no stack.
        project = stack_of_name(spec.annotations.name)
    # A label can be very long, and every node gets the result.
    return (stack_of(spec.annotations.labels) or project)[:NAME_LENGTH_MAX]


def is_internal_label(key: str) -> bool:
    """Return True for a label that a deployment adds by itself."""
    return key.startswith(_INTERNAL_LABEL_PREFIXES)


def short_name(stack: str, service_name: str) -> str:
    """Strip the stack prefix from a service name, so that "shop_web" becomes "web"."""
    return service_name.removeprefix(f"{stack}_")


def name_version(name: str, number: int) -> str:
    """Return the name of a version of a stack's secret or config, such as `shop_site_v3`."""
    suffix = f"_v{number}" if number > 1 else ""
    return name[: SECRET_NAME_LENGTH_MAX - len(suffix)] + suffix


def describe_environment(spec: api.ServiceSpec) -> api.LastEnvironment:
    """Return the names of a service's variables that aren't empty, and its missing env files."""
    parts = (entry.partition("=") for entry in spec.task.container.env)
    return api.LastEnvironment(
        service_name=spec.annotations.name,
        variables=sorted(name for name, _, value in parts if value),
        missing_files=spec.annotations.labels.get(MISSING_FILES_LABEL, "").splitlines(),
    )
