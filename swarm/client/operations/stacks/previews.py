"""The client's steps for a preview: recognize it, clone its data, and free that data again.

The managers decide what a preview leaves out. See docs/design/backups.md.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.errors import UnavailableError
from swarm.client.operations.data.transfers import check_succeeded, wait_for_transfers
from swarm.client.operations.data.volumes import (
    remove_generation,
    remove_once_free,
    retry_while_in_use,
)
from swarm.compose.stack import Stack
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import PATH_LABEL
from swarm.model.stacks.stacks import STACK_LABEL, stack_of
from swarm.model.volumes import is_anonymous_name, name_in_copy


def read_source(running: Sequence[api.ServiceView]) -> str:
    """Return the stack that these services are a preview of, or ""."""
    return running[0].spec.data_from if running else ""


def find_source(
    client: Client, name: str, running: Sequence[api.ServiceView], asked: str | None = None
) -> str:
    """Return the stack that a preview has its data from, or "" for another stack.

    `running` are the stack's services, and `asked` is the value of `--data-from`. Raise SwarmError
    if the stack can't be a preview of that one.
    """
    if asked == "":  # An unset variable must not deploy a stack that is open.
        raise SwarmError("--data-from is empty. Give a name from `swarmctl stack ls`.")
    if running and asked in (None, read_source(running)):
        return read_source(running)
    request = api.DeployStackRequest(name=name, data_from=asked or "", plan=True)
    source = client.stacks.deploy(request).data_from
    if asked and source != asked:  # An older manager ignores the field.
        raise SwarmError(
            "A preview needs this version's features. Upgrade the cluster with `swarmctl cluster "
            "upgrade`."
        )
    return source


def list_preview_volumes(
    stack: Stack, volumes: Sequence[api.Volume], *, is_new: bool
) -> list[api.Volume]:
    """Return a preview's volumes. If it is new, they include those that the clone will bring.

    A clone gets the labels of its original, so that a project's path finds it. It has no node yet.
    """
    own = {one.name: copy_with(one) for one in volumes if one.name.startswith(f"{stack.name}_")}
    for original in volumes:
        if original.owner.name != stack.data_from or PATH_LABEL not in original.labels:
            continue
        name = name_in_copy(original.name, stack.data_from, stack.name)
        clone = own.setdefault(name, api.Volume(name=name)) if is_new else own.get(name)
        if clone is not None and stack_of(clone.labels) != stack.name:
            clone.labels.update({**original.labels, STACK_LABEL: stack.name})
    return list(own.values())


def plan_clone(client: Client, stack: Stack) -> list[str]:
    """Return a plan's notes about a new preview's data. Raise SwarmError if it can't be cloned."""
    answer = client.transfers.create(copy_with(_request_clone(stack), dry_run=True))
    note = f"The preview gets a clone of the data of {stack.data_from} first."
    return [*([note] if answer.transfers else []), *answer.warnings]


@contextmanager
def discarding_builds(client: Client, stack: Stack) -> Generator[None]:
    """Remove a new preview's image names if the block is refused. No `stack rm` would find them."""
    try:
        yield
    except SwarmError as error:
        for build in () if isinstance(error, UnavailableError) else stack.builds:
            with suppress(SwarmError):
                client.images.remove(build.own_image)
        raise


@contextmanager
def cloned_data(
    client: Client,
    stack: Stack,
    on_step: Callable[[str], object],
    on_warnings: Callable[[Sequence[str]], object],
) -> Generator[None]:
    """Clone the source's data for a new preview. Remove the clone if the block is refused."""
    answer = client.transfers.create(_request_clone(stack))
    on_warnings(answer.warnings)
    if answer.transfers:
        on_step(f"Cloning the data of {stack.data_from}")
    try:
        check_succeeded(wait_for_transfers(client, answer.transfers))
        yield
    except SwarmError as error:
        # Without an answer, the deployment may have succeeded.
        if answer.transfers and not isinstance(error, UnavailableError):
            with suppress(SwarmError):
                remove_preview_data(client, stack.name)
        raise


def _request_clone(stack: Stack) -> api.CreateTransferRequest:
    return api.CreateTransferRequest(
        kind=api.TRANSFER_KIND_RESTORE, name=stack.data_from, as_name=stack.name, for_preview=True
    )


def remove_preview_data(client: Client, name: str) -> list[str]:
    """Delete the data of a preview whose tasks have ended, and return its volumes' names.

    The volumes go last, because only they still say that the stack is a preview.
    """

    def is_own(owner: api.DatasetOwner) -> bool:
        return owner.is_stack and owner.name == name  # A service may have a stack's name.

    volumes = [one for one in client.volumes.list().volumes if is_own(one.owner)]
    for found in client.volumes.list_generations(name) if volumes else ():
        if is_own(found.owner) and found.state != api.GENERATION_STATE_CURRENT:
            retry_while_in_use(lambda found=found: remove_generation(client, found))
    # A user may have copied a volume to keep it. Such a copy is in the dataset of its original.
    own = [one for one in volumes if one.name.startswith(f"{name}_") or is_anonymous_name(one.name)]
    remove_once_free(client, own)
    return sorted({one.name for one in own})
