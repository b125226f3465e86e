"""Decide whether a service with both `image` and `build` is pulled or built.

Docker Compose builds only if it has no such image and can't pull one. We do the same, unless the
project has built that image before. See docs/design/images.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from swarm import api
from swarm.client import Client
from swarm.client.operations.images.images import find_image, has_image
from swarm.client.operations.stacks.stack_builds import stored_name
from swarm.compose.specs.builds import Build
from swarm.model.images.reference import repository_of


def is_published(
    client: Client,
    stack: str,
    build: Build,
    policy: str,
    running: Sequence[api.ServiceView],
    login: Callable[[str], str] | None,
) -> bool:
    """Return True if a service runs an image that somebody else has built.

    `policy` is its `pull_policy`, and `running` has the stack's deployed services. `login` returns
    the credentials for an image.
    """

    def is_in_registry() -> bool:
        service = f"{stack}_{build.service}"
        query = api.ImageQuery(reference=build.image, service_name=service, only_registry=True)
        query.registry_auth = login(build.image) if login else ""
        return any(found.digest for found in client.images.resolve([query]))

    name = stored_name(build.image)
    if policy == "build" or name == stored_name(build.own_image):
        return False
    if policy == "always" and is_in_registry():
        return True
    deployed = _list_deployed(name, running)
    if _is_built(client, name, build.own_image, *deployed):
        return False
    if has_image(client, name) or any(stored_name(one.split("@")[0]) == name for one in deployed):
        return True
    return policy not in ("always", "never") and is_in_registry()


def warn_of_replaced_build(
    client: Client, image: str, running: Sequence[api.ServiceView]
) -> Iterator[str]:
    """Yield a warning if pulling `image` replaces one that a project has built."""
    if _is_built(client, image, *_list_deployed(image, running)):
        yield (
            f"The registry's image {image} replaces the one that was built here. If it isn't "
            "yours, run `swarmctl compose up --build`."
        )


def _is_built(client: Client, *references: str) -> bool:
    """Return True if one of these images is the result of a Compose project's build."""
    found = (find_image(client, reference) for reference in references)
    return any(one is not None and one.image.build_digests for one in found)


def _list_deployed(name: str, running: Sequence[api.ServiceView]) -> set[str]:
    """Return the services' images that have this name, with any tag."""
    images = {view.spec.task.container.image for view in running}
    return {image for image in images if repository_of(image) == repository_of(name)}
