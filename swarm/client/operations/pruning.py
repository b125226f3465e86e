"""Keeps a deployer's prune to their own objects. Each other attempt would be a recorded refusal."""

from __future__ import annotations

from swarm import api
from swarm.client import Client
from swarm.model.stacks.stacks import owns_stack, stack_of_annotations


def find_deployer(client: Client) -> api.User | None:
    """Return the client's user if that is a deployer."""
    user = client.users.get_caller().user
    return user if user.spec.role == api.USER_ROLE_DEPLOYER else None


def may_prune(deployer: api.User | None, annotations: api.Annotations) -> bool:
    return deployer is None or owns_stack(deployer, stack_of_annotations(annotations))


def may_prune_image(deployer: api.User | None, image: api.Image) -> bool:
    """Return True if the deployer has added the image, and all its names are like STACK/web."""
    if deployer is None:
        return True
    stacks = [name.partition("/")[0] for name in image.names]
    return image.user_id == deployer.id and all(
        owns_stack(deployer, stack) and not {".", ":"} & set(stack) for stack in stacks
    )
