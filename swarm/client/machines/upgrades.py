"""Decides whether a cluster can be upgraded, in which order, and when a node is done."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.model.cluster.features import FEATURE_LEVEL, OLDER_RELEASE_ADVICE, PEER_LEVEL_MIN
from swarm.model.quoting import quote_operand
from swarm.model.services.tasks import (
    has_failed,
    is_desired_running,
    is_terminal,
    slot_key,
    task_name,
)
from swarm.model.text import blank_unprintable
from swarm.model.transfers import describe_conflict, is_backup, is_running

_FIRST_UPGRADABLE_RELEASE = (0, 4, 0)


def name_of(view: api.NodeView) -> str:
    return blank_unprintable(view.node.description.hostname) or view.node.id


def version_of(view: api.NodeView) -> str:
    return blank_unprintable(view.node.description.engine.engine_version)


def release_of(version: str) -> tuple[int, ...]:
    """Return (1, 2, 0) for "1.2.0+g1a2b3c4d", or () if the text is no version."""
    found = re.match(r"([0-9]{1,9})\.([0-9]{1,9})\.([0-9]{1,9})", version)
    return tuple(map(int, found.groups())) if found else ()


def is_up(view: api.NodeView) -> bool:
    """Return True if the node is ready. A manager must also vote."""
    votes = view.manager.reachability == api.REACHABILITY_REACHABLE and not view.manager.learner
    is_worker = view.node.spec.role == api.NODE_ROLE_WORKER and not view.HasField("manager")
    return view.node.status.state == api.NODE_STATE_READY and (votes or is_worker)


def is_outdated(view: api.NodeView, version: str) -> bool:
    """Return True if the node has an old Python, or may run other code.

    Some versions don't name exact code.
    """
    if any(one.kind == api.CONDITION_KIND_PYTHON for one in view.node.description.conditions):
        return True
    return version_of(view) != version or version.endswith((".dirty", "+unknown"))


def check_versions(old: str, new: str, level: int = FEATURE_LEVEL) -> Iterator[str]:
    """Yield why a node with this feature level can't go from one version to the other."""
    before, after = release_of(old), release_of(new)
    if not before:
        return
    if before < _FIRST_UPGRADABLE_RELEASE:
        yield f"It has {old}, whose state {new} can't read. {OLDER_RELEASE_ADVICE}"
    elif after < before:
        yield f"It has {old}, and a downgrade to {new} isn't possible. Use a newer swarmctl."
    elif skips_release(old, new, level):
        yield f"It has {old}, so {new} would skip a release."


def skips_release(old: str, new: str, level: int) -> bool:
    """Return True if the new version reads the old one's state, but can't run next to it."""
    before, after = release_of(old), release_of(new)
    if not _FIRST_UPGRADABLE_RELEASE <= before <= after:
        return False
    major, minor, _ = before
    is_near = after[:2] in ((major, minor), (major, minor + 1), (major + 1, 0))
    return level < PEER_LEVEL_MIN or not is_near


def is_half_upgraded(
    view: api.NodeView, installed: str, nodes: Sequence[api.NodeView], version: str
) -> bool:
    """Return True if an upgrade may be the reason why this node is down.

    Either its installed version has never reported, or other nodes are yet to get that version.
    """
    others = {version_of(one) for one in nodes} - {installed}
    is_ahead = any(
        installed == version or release_of(one) < release_of(installed) for one in others
    )
    return installed != version_of(view) or is_ahead


def find_unmet_preconditions(
    others: Iterable[api.NodeView], transfers: Iterable[api.Transfer]
) -> list[str]:
    """Return why no working node may restart now."""
    problems = [
        f"{name_of(view)}: This manager is down. Start or unlock it, or run "
        f"`swarmctl node demote {quote_operand(name_of(view))}`."
        for view in others
        if view.HasField("manager") and not is_up(view)
    ]
    return problems + [
        describe_conflict(t) for t in transfers if is_running(t) and not is_backup(t)
    ]


def is_resumed(nodes: Sequence[api.NodeView], version: str) -> bool:
    """Return True if the version runs on some nodes, and another working node has yet to get it."""
    versions = {version_of(view) for view in nodes if is_up(view)}
    return version in versions and len(versions) > 1


def sort_nodes(nodes: Iterable[api.NodeView]) -> list[api.NodeView]:
    """Sort the followers first, then the leader, then the workers.

    A node that needs a repair precedes others of its role, so a bad version breaks no second one.
    """
    return sorted(
        nodes, key=lambda v: (not v.HasField("manager"), is_up(v), v.manager.leader, name_of(v))
    )


def list_missing_tasks(before: Iterable[api.Task], now: Iterable[api.Task]) -> list[str]:
    """Return the names of the replicas that ran before a restart, and now wait to run again."""
    slots = {slot_key(task) for task in before if task.status.state == api.TASK_STATE_RUNNING}
    wanted = [task for task in now if is_desired_running(task) and not is_terminal(task)]
    slots -= {slot_key(task) for task in wanted if task.status.state == api.TASK_STATE_RUNNING}
    return sorted({task_name(task) for task in wanted if slot_key(task) in slots})


def list_broken_tasks(before: Sequence[api.Task], now: Iterable[api.Task]) -> list[str]:
    """Return the names of the replicas that have failed since a restart, and never before it."""
    unsteady = {slot_key(task) for task in before if has_failed(task)}
    steady = (
        task for task in before if is_desired_running(task) and slot_key(task) not in unsteady
    )
    ids = {task.id for task in steady if task.status.state == api.TASK_STATE_RUNNING}
    return sorted(task_name(task) for task in now if task.id in ids and has_failed(task))
