"""Reconcile Raft membership with the desired node roles, one safe change at a time.

A promoted node first becomes a manager and then a Raft voter. Demotion takes these steps in
reverse. See SwarmKit's role_manager.go and design/raft.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.consensus.raft import Status
from swarm.manager.core.quarantine import Guard, Quarantine
from swarm.manager.core.store import View
from swarm.model.messages import copy_with

# A learner is promoted to voter once it is at most this many entries behind.
CAUGHT_UP_ENTRIES = 100
# A Raft learner is removed if it doesn't respond for this many seconds. It can rejoin later.
LEARNER_TIMEOUT_S = 60.0
# Membership is rechecked at this interval while a change is pending.
RECHECK_S = 1.0
# A membership change is proposed again if it hasn't completed after this many seconds.
REPEAT_S = 10.0
# A leadership transfer is retried after this long, because Raft abandons it silently.
TRANSFER_S = 2.0
# Wait this long before warning about unreachable managers. Raft marks all peers as inactive after
# each election timeout, so even a healthy one can briefly look unreachable.
HELD_BACK_NOTICE_S = 5.0


@dataclass(frozen=True, slots=True)
class ProposeConfChange:
    """A decision to propose a Raft membership change. `reason` is logged."""

    conf_change: api.ConfChange
    reason: str


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """A decision to transfer leadership to member `to` before this leader is removed."""

    to: int
    reason: str


@dataclass(frozen=True, slots=True)
class SetRole:
    """A decision to change a node's role, which makes its agent renew its certificate."""

    node_id: str
    role: api.NodeRole.ValueType


@dataclass(slots=True)
class Decision:
    roles: list[SetRole] = field(default_factory=list[SetRole])
    raft: ProposeConfChange | TransferLeadership | None = None
    notices: list[str] = field(default_factory=list[str])
    # The monotonic time of the next membership check, if one is needed.
    again_at: float | None = None


@dataclass(frozen=True, slots=True)
class _Check:
    """The inputs and the result of one Raft membership check."""

    view: View
    members: Sequence[api.Member]
    status: Status
    now: float
    now_ns: int
    decision: Decision


class Membership:
    """Decides on Raft membership changes. It runs on the leader and is reset every term."""

    def __init__(self, quarantine: Quarantine | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        # The ids of nodes whose current or desired role is manager.
        self._manager_ids: dict[str, None] = {}
        self._active_at: dict[int, float] = {}
        # The time at which the pending membership change times out and another may be proposed.
        self._waits_until: float | None = None
        self._held_since: dict[int, float] = {}

    def node_changed(self, node_id: str, node: api.Node | None) -> bool:
        """Record a node change. Return True if it may affect Raft membership."""
        known = node_id in self._manager_ids
        concerned = node is not None and api.NODE_ROLE_MANAGER in (node.role, node.spec.role)
        if concerned:
            self._manager_ids[node_id] = None
        else:
            self._manager_ids.pop(node_id, None)
        return known or concerned

    def conf_change_done(self) -> None:
        """Allow the next membership change, now that the previous one has finished."""
        self._waits_until = None

    def decide(self, view: View, status: Status, now: float, now_ns: int) -> Decision:
        """Return the role changes that are due, and at most one Raft membership change."""
        decision = Decision()
        members = view.current_members()
        self._set_roles(view, members, decision)
        has_learners = self._track_learners(members, status, now)
        if self._waits_until is not None and now < self._waits_until:
            decision.again_at = self._waits_until
            return decision
        check = _Check(view, members, status, now, now_ns, decision)
        for act in (self._remove_stale, self._promote_learner, self._remove_demoted):
            act(check)
            if decision.raft is not None:
                is_transfer = isinstance(decision.raft, TransferLeadership)
                self._waits_until = now + (TRANSFER_S if is_transfer else REPEAT_S)
                break
        if has_learners or decision.raft is not None:
            decision.again_at = now + RECHECK_S
        return decision

    def _set_roles(self, view: View, members: Sequence[api.Member], decision: Decision) -> None:
        in_raft = {member.node_id for member in members}
        for node_id in self._manager_ids:
            node = view.node(node_id)
            if node is None or node.role == node.spec.role:
                continue
            if node.spec.role == api.NODE_ROLE_MANAGER:
                decision.roles.append(SetRole(node_id, api.NODE_ROLE_MANAGER))
            elif node_id not in in_raft:
                decision.roles.append(SetRole(node_id, api.NODE_ROLE_WORKER))

    def _track_learners(self, members: Sequence[api.Member], status: Status, now: float) -> bool:
        """Record when each learner was last active. Return True if there are any learners."""
        learners = [member.raft_id for member in members if member.learner]
        self._active_at = {
            raft_id: now if _is_active(status, raft_id) else self._active_at.get(raft_id, now)
            for raft_id in learners
        }
        return bool(learners)

    def _remove_stale(self, check: _Check) -> None:
        """Remove an unresponsive learner, or a member whose node was deleted or has rejoined."""
        newest = {member.node_id: member.raft_id for member in check.members}
        for member in check.members:
            if member.raft_id == check.status.id:
                continue
            with self._guard_member(member):
                reason = ""
                if check.view.node(member.node_id) is None:
                    reason = "its node was removed"
                elif newest[member.node_id] != member.raft_id:
                    reason = "its node has joined again with a new id"
                elif (
                    member.learner
                    and check.now >= self._active_at[member.raft_id] + LEARNER_TIMEOUT_S
                ):
                    reason = f"it didn't answer for {LEARNER_TIMEOUT_S:g} s before it could vote"
                if reason and self._try_remove(member, reason, check):
                    return

    def _promote_learner(self, check: _Check) -> None:
        """Promote a learner to voter if it has caught up and its node should be a manager."""
        for member in check.members:
            node = check.view.node(member.node_id)
            if not member.learner or node is None or node.spec.role != api.NODE_ROLE_MANAGER:
                continue
            with self._guard_member(member):
                voters = [*check.status.conf_state.voters, member.raft_id]
                if _caught_up(check.status, member.raft_id) and _has_quorum(check.status, voters):
                    voter = copy_with(member, learner=False)
                    check.decision.raft = _conf_change(
                        api.CONF_CHANGE_ADD_NODE,
                        voter,
                        "it has caught up and can vote",
                        check.now_ns,
                    )
                    return

    def _remove_demoted(self, check: _Check) -> None:
        """Remove one demoted manager from Raft. Followers are removed before the leader."""
        for member in sorted(check.members, key=lambda member: member.raft_id == check.status.id):
            node = check.view.node(member.node_id)
            if node is None or node.spec.role == api.NODE_ROLE_MANAGER:
                continue
            with self._guard_member(member):
                if self._try_remove(member, "its node was demoted", check):
                    return

    def _guard_member(self, member: api.Member) -> Guard:
        return self._quarantine.guard(api.TABLE_NODE, member.node_id)

    def _try_remove(self, member: api.Member, reason: str, check: _Check) -> bool:
        """Propose removing a member and return True, unless that would break the quorum."""
        rest = [voter for voter in check.status.conf_state.voters if voter != member.raft_id]
        if not member.learner and not _has_quorum(check.status, rest):
            self._postpone_removal(member, rest, check)
            return False
        self._held_since.pop(member.raft_id, None)
        if member.raft_id != check.status.id:
            gone = copy_with(member, removed=True)
            check.decision.raft = _conf_change(
                api.CONF_CHANGE_REMOVE_NODE, gone, reason, check.now_ns
            )
            return True
        transferee = max(
            (voter for voter in rest if _is_active(check.status, voter)),
            key=lambda voter: (check.status.progress[voter].match, -voter),
        )
        check.decision.raft = TransferLeadership(transferee, reason)
        return True

    def _postpone_removal(self, member: api.Member, rest: Sequence[int], check: _Check) -> None:
        # No change in the store shows that a manager can be reached again.
        check.decision.again_at = check.now + RECHECK_S
        since = self._held_since.setdefault(member.raft_id, check.now)
        if check.now < since + HELD_BACK_NOTICE_S:
            return
        # Prevent this warning from being logged again.
        self._held_since[member.raft_id] = float("inf")
        reachable = sum(_is_active(check.status, voter) for voter in rest)
        check.decision.notices.append(
            f"Manager {member.node_id} can't be removed yet, because only {reachable} of the "
            f"other {len(rest)} managers can be reached. Start another manager, or promote a "
            "node."
        )


def _is_active(status: Status, raft_id: int) -> bool:
    if raft_id == status.id:
        return True
    progress = status.progress.get(raft_id)
    return progress is not None and progress.recent_active


def _caught_up(status: Status, raft_id: int) -> bool:
    progress = status.progress.get(raft_id)
    return (
        progress is not None
        and progress.recent_active
        # Raft marks a new member as active before it responds, so also require an acknowledged
        # entry.
        and progress.match > 0
        and progress.match + CAUGHT_UP_ENTRIES >= status.last_index
    )


def _has_quorum(status: Status, voters: Sequence[int]) -> bool:
    reachable = sum(_is_active(status, voter) for voter in voters)
    return reachable > len(voters) // 2


def _conf_change(
    kind: api.ConfChangeType.ValueType, member: api.Member, reason: str, now_ns: int
) -> ProposeConfChange:
    context = api.MemberChange(member=member, proposed_at_ns=now_ns).SerializeToString()
    change = api.ConfChangeSingle(type=kind, node_id=member.raft_id)
    conf_change = api.ConfChange(single=change, context=context)
    return ProposeConfChange(conf_change, f"member {member.node_id}: {reason}")
