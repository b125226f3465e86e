"""The steps that setting up and upgrading machines share."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.connection import retry_on_conflict
from swarm.client.machines.machine import SSH_LABEL, Machine
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.quoting import quote_operand

UNCHANGED = "No machine was changed."
_POLL_S = 0.5


class StepError(SwarmError):
    """A step has failed. The message says why, and how to continue."""


def stop_at(problems: Sequence[str], advice: str) -> None:
    """Raise StepError with all problems, if there are any."""
    if problems:
        raise StepError("\n".join([*problems, advice]))


def poll(
    find_missing: Callable[[], str],
    timeout_s: float,
    on_waiting: Callable[[str], object] = lambda _: None,
    steady_s: float = 0.0,
) -> str:
    """Wait until `find_missing` has named nothing for `steady_s`. Return what is still missing."""
    started_at = missed_at = time.monotonic()
    while (missing := find_missing()) or time.monotonic() < missed_at + steady_s:
        if missing:
            missed_at = time.monotonic()
            on_waiting(f"Waiting for {missing}")
            if missed_at > started_at + timeout_s:
                return missing
        time.sleep(_POLL_S)
    return ""


def wait_for(machine: Machine, find_missing: Callable[[], str], steady_s: float = 0.0) -> None:
    """Poll as one of a machine's steps. Raise StepError if that takes too long."""
    if missing := poll(find_missing, HANG_TIMEOUT_S, machine.report, steady_s):
        raise StepError(
            f"Gave up waiting for {missing}. Run `swarmctl explain node "
            f"{quote_operand(machine.name)}`, and read `journalctl -u swarmd` on the machine."
        )


def require_admin(client: Client) -> None:
    """Raise StepError before any machine changes, unless the user may also change the cluster."""
    if client.users.get_caller().user.spec.role != api.USER_ROLE_ADMIN:
        raise StepError("Only an admin can add or upgrade nodes. See `swarmctl whoami`.")


def label_node(client: Client, machine: Machine) -> None:
    """Store the machine's SSH address in its node, unless the node has one."""

    def update() -> None:
        node = client.nodes.get(machine.survey.node_id).node
        if SSH_LABEL not in node.spec.annotations.labels:
            node.spec.annotations.labels[SSH_LABEL] = str(machine.address)
            client.nodes.update(
                api.UpdateNodeRequest(node_id=node.id, version=node.meta.version, spec=node.spec)
            )

    retry_on_conflict(update)
