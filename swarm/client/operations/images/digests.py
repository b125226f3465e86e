"""Pins a service's image tag to its current digest, so that all replicas run the same image."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.images.reference import InvalidReference, display_image, is_demo, parse, short_name
from swarm.model.messages import copy_with
from swarm.model.text import name_all

Lookup = tuple[api.ServiceSpec, api.ResolvedImage]


def pin_images(
    client: Client,
    specs: Sequence[api.ServiceSpec],
    deployed: Mapping[str, api.ServiceSpec],
    login: Callable[[str], str] | None,
) -> list[str]:
    """Add the registry's digest and platforms to each spec. Return warnings for the user.

    `deployed` maps service names to their current specs. `login` returns the credentials for an
    image. Images stored in the cluster are skipped, because the managers pin them.
    """
    return pin_newest(look_up_tags(client, specs, login), deployed)


def look_up_tags(
    client: Client,
    specs: Iterable[api.ServiceSpec],
    login: Callable[[str], str] | None,
    stack: str = "",
) -> list[Lookup]:
    """Return each spec that needs a digest, with the managers' answer for its tag."""
    specs = [spec for spec in specs if needs_digest(spec.task.container.image)]
    queries = [
        api.ImageQuery(
            reference=spec.task.container.image,
            registry_auth=login(spec.task.container.image) if login else "",
            service_name=spec.annotations.name,
            stack=stack,
        )
        for spec in specs
    ]
    return list(zip(specs, client.images.resolve(queries) if specs else (), strict=True))


def pin_newest(lookups: Sequence[Lookup], deployed: Mapping[str, api.ServiceSpec]) -> list[str]:
    """Pin each spec to the image that its tag has now. Return warnings for the user.

    Raise SwarmError if a service would only keep its present image, because the lookup has failed.
    """
    for spec, found in lookups:
        image, name = spec.task.container.image, spec.annotations.name
        if found.error and is_pinned_to(deployed.get(name), image):
            raise SwarmError(
                f"Service {name} can't get the newest image of {short_name(image)}. {found.error} "
                "Nothing was changed. To keep the present image, leave out `--image`, or deploy "
                "the stack with `--resolve-image changed`."
            )
        if found.digest and not (found.error or found.in_cluster):
            _pin_image(spec, found)
    return fall_back([(spec, found) for spec, found in lookups if found.error], deployed)


def pin_new_image(
    client: Client,
    spec: api.ServiceSpec,
    deployed: api.ServiceSpec,
    login: Callable[[str], str] | None,
) -> list[str]:
    """Pin the image of `spec`, which is an edited copy of `deployed`. Return warnings.

    If the image turns out to be the deployed one, it keeps its spelling, so that no task restarts.
    """
    old, placement = deployed.task.container.image, copy_with(spec.task.placement)
    if placement.platforms and "@" in old:
        # These platform constraints were derived from the old image's digest.
        spec.task.placement.ClearField("platforms")
    warnings = pin_images(client, [spec], {deployed.annotations.name: deployed}, login)
    new = spec.task.container.image
    if display_image(new) == display_image(old) and new.partition("@")[2] == old.partition("@")[2]:
        spec.task.container.image = old
        if placement.platforms:
            spec.task.placement.CopyFrom(placement)
    return warnings


def needs_digest(image: str) -> bool:
    """Return True if `image` has no digest and is not the built-in demo image.

    Return False for an invalid reference, which the manager will reject later.
    """
    try:
        return not parse(image).digest and not is_demo(image)
    except InvalidReference:
        return False


def is_pinned_to(spec: api.ServiceSpec | None, image: str) -> bool:
    """Return True if the spec has the same name and tag as `image`, and a digest."""
    current = spec.task.container.image if spec is not None else ""
    return "@" in current and short_name(current) == short_name(image)


def keep_image(spec: api.ServiceSpec, deployed: api.ServiceSpec) -> None:
    """Copy the deployed image to `spec`. If it is pinned, also copy its platform constraints."""
    use_image(spec, deployed.task.container.image, deployed.task.placement.platforms)


def use_image(spec: api.ServiceSpec, image: str, platforms: Iterable[api.Platform]) -> None:
    spec.task.container.image = image
    if "@" in image and not spec.task.placement.platforms:
        spec.task.placement.platforms.extend(platforms)


def fall_back(
    failures: Iterable[Lookup],
    deployed: Mapping[str, api.ServiceSpec],
) -> list[str]:
    """Choose the images of specs whose digests are unknown. Return a warning for each cause.

    If the deployed service has a digest for the same tag, keep it. Dropping the digest would
    replace working tasks with tasks whose image may be impossible to pull.
    """
    images_by_text: dict[str, dict[str, None]] = {}
    for spec, found in failures:
        image, old = spec.task.container.image, deployed.get(spec.annotations.name)
        if old is not None and is_pinned_to(old, image):
            keep_image(spec, old)
            outcome = "Each service keeps its current image."
        elif found.in_cluster:
            outcome = "Each service uses the copy that was pulled earlier."
        else:
            outcome = "Each service uses the tag, so nodes may run different versions."
        images_by_text.setdefault(f"{found.error} {outcome}", {})[image] = None
    return [
        f"No digest is known for {name_all('image', [*images])}. {text}"
        for text, images in images_by_text.items()
    ]


def _pin_image(spec: api.ServiceSpec, found: api.ResolvedImage) -> None:
    container = spec.task.container
    container.image = f"{short_name(container.image)}@{found.digest}"
    if not spec.task.placement.platforms:
        # Images report "arm" for all 32-bit ARM variants, but nodes report names such as "armv7l".
        # As in Docker, omit the architecture constraint for these platforms.
        spec.task.placement.platforms.extend(
            api.Platform(os=one.os) if one.architecture == "arm" else one for one in found.platforms
        )
