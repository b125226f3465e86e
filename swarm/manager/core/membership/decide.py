"""Wanted roles against Raft's members: the next safe change, one at a time.

Order matters (moby/swarmkit role_manager.go, design/raft.md): a new manager gets its role
first and its vote last; one that is demoted loses its vote first and its role last.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.quarantine import Guard, Quarantine
from swarm.manager.core.raft import Status
from swarm.manager.core.store import View

# A learner may vote once it lacks no more entries than this.
CAUGHT_UP_ENTRIES = 100
# A learner that is silent for so long is let go; it joins anew when it comes back.
LEARNER_TIMEOUT_S = 60.0
# While something is unsettled, look again this often.
RECHECK_S = 1.0
# A proposal that nothing was heard of is made again.
REPEAT_S = 10.0
# Raft itself gives a transfer up after an election time-out, and says nothing.
TRANSFER_S = 2.0
# Activity is counted per election time-out, so a moment without it means nothing.
HELD_BACK_NOTICE_S = 5.0


@dataclass(frozen=True, slots=True)
class ProposeConfChange:
    """To be proposed to Raft; `reason` is for the log."""

    conf_change: api.ConfChange
    reason: str


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """This leader is to go, and hands over to the member `to` first."""

    to: int
    reason: str


@dataclass(frozen=True, slots=True)
class SetRole:
    """Node.role is to become `role`: its agent then renews its certificate."""

    node_id: str
    role: api.NodeRole.ValueType


@dataclass(slots=True)
class Decision:
    roles: list[SetRole] = field(default_factory=list[SetRole])
    raft: ProposeConfChange | TransferLeadership | None = None
    notices: list[str] = field(default_factory=list[str])
    # Seconds, monotonic: when to decide again though nothing changed.
    again_at: float | None = None


class Membership:
    """Only the leader has one; it begins with an empty memory at each start of a term."""

    def __init__(self, quarantine: Quarantine | None = None) -> None:
        self._quarantine = quarantine or Quarantine()
        # Nodes that are, or shall be, managers.
        self._manager_ids: dict[str, None] = {}
        self._active_at: dict[int, float] = {}
        # How long to wait for what was proposed.
        self._waits_until: float | None = None
        self._held_since: dict[int, float] = {}

    def start(self, nodes: Iterable[api.Node]) -> None:
        """Look at every node once."""
        self.__init__(self._quarantine)
        for node in nodes:
            self.node_changed(node.id, node)

    def node_changed(self, node_id: str, node: api.Node | None) -> bool:
        """Follow the store. True if this node's part in the group may have to change."""
        known = node_id in self._manager_ids
        concerned = node is not None and api.NODE_ROLE_MANAGER in (node.role, node.spec.role)
        if concerned:
            self._manager_ids[node_id] = None
        else:
            self._manager_ids.pop(node_id, None)
        return known or concerned

    def conf_change_done(self) -> None:
        """The proposed change was applied, refused or dropped."""
        self._waits_until = None

    def decide(self, view: View, status: Status, now: float, now_ns: int) -> Decision:
        """The next step, or none. A change already proposed is waited for."""
        decision = Decision()
        members = [member for member in view.members() if not member.removed]
        self._set_roles(view, members, decision)
        unsettled = self._track_learners(members, status, now)
        if self._waits_until is not None and now < self._waits_until:
            decision.again_at = self._waits_until
            return decision
        if not status.conf_state.voters_outgoing:
            for act in (self._remove_stale, self._promote_learner, self._remove_demoted):
                unsettled = act(view, members, status, now, now_ns, decision) or unsettled
                if decision.raft is not None:
                    is_transfer = isinstance(decision.raft, TransferLeadership)
                    self._waits_until = now + (TRANSFER_S if is_transfer else REPEAT_S)
                    break
        if unsettled or decision.raft is not None:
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
        """When each learner was last active. True while there is one to watch."""
        learners = [member.raft_id for member in members if member.learner]
        self._active_at = {
            raft_id: now if _is_active(status, raft_id) else self._active_at.get(raft_id, now)
            for raft_id in learners
        }
        return bool(learners)

    def _remove_stale(
        self,
        view: View,
        members: Sequence[api.Member],
        status: Status,
        now: float,
        now_ns: int,
        decision: Decision,
    ) -> bool:
        """Members whose node is gone or has a newer membership, and silent learners."""
        newest = {member.node_id: member.raft_id for member in members}
        for member in members:
            if member.raft_id == status.id:
                continue
            with self._guard_member(member):
                reason = ""
                if view.node(member.node_id) is None:
                    reason = "its node was removed"
                elif newest[member.node_id] != member.raft_id:
                    reason = "its node has joined again with a new id"
                elif member.learner and now >= self._active_at[member.raft_id] + LEARNER_TIMEOUT_S:
                    reason = f"it didn't answer for {LEARNER_TIMEOUT_S:g} s before it could vote"
                if reason and self._try_remove(member, reason, status, now, now_ns, decision):
                    return True
        return False

    def _promote_learner(
        self,
        view: View,
        members: Sequence[api.Member],
        status: Status,
        now: float,  # noqa: ARG002  # one signature for all steps
        now_ns: int,
        decision: Decision,
    ) -> bool:
        """A learner that has caught up, and whose node is wanted as a manager, may vote."""
        for member in members:
            node = view.node(member.node_id)
            if not member.learner or node is None or node.spec.role != api.NODE_ROLE_MANAGER:
                continue
            with self._guard_member(member):
                voters = [*status.conf_state.voters, member.raft_id]
                if _caught_up(status, member.raft_id) and _has_quorum(status, voters):
                    voter = api.Member()
                    voter.CopyFrom(member)
                    voter.learner = False
                    decision.raft = _conf_change(
                        api.CONF_CHANGE_ADD_NODE, voter, "it has caught up and can vote", now_ns
                    )
                    return True
        return False

    def _remove_demoted(
        self,
        view: View,
        members: Sequence[api.Member],
        status: Status,
        now: float,
        now_ns: int,
        decision: Decision,
    ) -> bool:
        """Members whose node is wanted as a worker; the leader itself last."""
        waits = False
        for member in sorted(members, key=lambda member: member.raft_id == status.id):
            node = view.node(member.node_id)
            if node is None or node.spec.role == api.NODE_ROLE_MANAGER:
                continue
            waits = True
            with self._guard_member(member):
                if self._try_remove(member, "its node was demoted", status, now, now_ns, decision):
                    break
        return waits

    def _guard_member(self, member: api.Member) -> Guard:
        return self._quarantine.guard(api.TABLE_NODE, member.node_id)

    def _try_remove(
        self,
        member: api.Member,
        reason: str,
        status: Status,
        now: float,
        now_ns: int,
        decision: Decision,
    ) -> bool:
        """Decide on the removal if the rest can do without. True if decided."""
        rest = [voter for voter in status.conf_state.voters if voter != member.raft_id]
        if not member.learner and not _has_quorum(status, rest):
            self._postpone_removal(member, rest, status, now, decision)
            return False
        self._held_since.pop(member.raft_id, None)
        if member.raft_id != status.id:
            gone = api.Member()
            gone.CopyFrom(member)
            gone.removed = True
            decision.raft = _conf_change(api.CONF_CHANGE_REMOVE_NODE, gone, reason, now_ns)
            return True
        transferee = max(
            (voter for voter in rest if _is_active(status, voter)),
            key=lambda voter: (status.progress[voter].match, -voter),
        )
        decision.raft = TransferLeadership(transferee, reason)
        return True

    def _postpone_removal(
        self,
        member: api.Member,
        rest: Sequence[int],
        status: Status,
        now: float,
        decision: Decision,
    ) -> None:
        since = self._held_since.setdefault(member.raft_id, now)
        if now < since + HELD_BACK_NOTICE_S:
            return
        # Said once: the next time is far off.
        self._held_since[member.raft_id] = float("inf")
        reachable = sum(_is_active(status, voter) for voter in rest)
        decision.notices.append(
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
        # A new one counts as active before it was ever heard of: it must have answered.
        and progress.match > 0
        and progress.match + CAUGHT_UP_ENTRIES >= status.last_index
    )


def _has_quorum(status: Status, voters: Sequence[int]) -> bool:
    reachable = sum(_is_active(status, voter) for voter in voters)
    return bool(voters) and reachable > len(voters) // 2


def _conf_change(
    kind: api.ConfChangeType.ValueType, member: api.Member, reason: str, now_ns: int
) -> ProposeConfChange:
    context = api.MemberChange(member=member, proposed_at_ns=now_ns).SerializeToString()
    change = api.ConfChangeSingle(type=kind, node_id=member.raft_id)
    conf_change = api.ConfChange(changes=[change], context=context)
    return ProposeConfChange(conf_change, f"member {member.node_id}: {reason}")
