"""The leader's duties: running the reconciler and admitting new Raft members.

This state is built from the store once the first entry of the leader's term is applied. It is
discarded when leadership is lost.
"""

from collections import deque
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.cluster.roles import ProposeConfChange
from swarm.manager.core.consensus.consensus import AppliedEntry, Consensus, EntryTooLarge
from swarm.manager.core.consensus.proposer import NOBODY, Proposer
from swarm.manager.core.dispatcher.reports import supersedes
from swarm.manager.core.effects import Effect, JoinAnswer, MeasureLoad, Notice, VisitSites, Yield
from swarm.manager.core.events import JoinRaft, LoadMeasured, SitesVisited
from swarm.manager.core.leader.reconciler import Budget, Reconciler, ReconcilerOutput
from swarm.manager.core.quarantine import Failure, reason_of
from swarm.manager.core.store import Ids, StoreChange
from swarm.manager.core.store.grouping import BATCH_BYTES_MAX
from swarm.model.calls.rate_limit import RateLimit
from swarm.model.cluster.scale import Scale
from swarm.model.limits import STATUS_DETAILS_PER_NODE

# Limit the task statuses per transaction, so that each log entry is quick to apply.
_STATUS_BATCH_MAX = 200
# A crashed reconciler restarts with exponential backoff, to avoid flooding the log.
_RESTART_S = 1.0
_RESTART_MAX_S = 60.0


@dataclass(slots=True)
class _Proposal:
    """A log entry proposed by the reconciler. `index` is 0 until Raft accepts it."""

    transactions: Sequence[api.Transaction]
    index: int = 0


@dataclass(slots=True)
class Leadership:
    consensus: Consensus
    ids: Ids
    now: float
    budget: Budget
    scale: Scale
    term: int = field(init=False)
    _reconciler: Reconciler = field(init=False)
    _changes: list[StoreChange] = field(init=False, default_factory=list[StoreChange])
    _proposals: deque[_Proposal] = field(init=False, default_factory=deque[_Proposal])
    # The tokens of pending join requests, keyed by the joining manager's Raft id.
    _joining: dict[int, int] = field(init=False, default_factory=dict[int, int])
    _wake_at: float | None = field(init=False)
    # An exception that couldn't be traced to one object. It causes the reconciler to restart.
    _failure: Exception | None = field(init=False, default=None)
    _restart_at: float | None = field(init=False, default=None)
    _restart_after_s: float = field(init=False, default=_RESTART_S)
    _details: RateLimit = field(
        init=False, default_factory=lambda: RateLimit(STATUS_DETAILS_PER_NODE)
    )

    def __post_init__(self) -> None:
        self.term = self.consensus.term
        self._start_reconciler(self.now)

    def _start_reconciler(self, now: float) -> None:
        self._reconciler = Reconciler(self.ids, self.consensus.node.status, self.budget, self.scale)
        self._restart_at, self._wake_at = None, now
        with self._catch_failure():
            self._reconciler.start(self.consensus.store, now)

    @contextmanager
    def _catch_failure(self) -> Generator[None]:
        """Record an exception from the reconciler instead of crashing the process.

        The cause may be in the store, in which case it would crash the next leader too.
        """
        try:
            yield
        except Exception as error:
            self._failure = error

    @property
    def is_current(self) -> bool:
        """True if this manager is still the leader and the Raft term hasn't changed."""
        return self.consensus.leading and self.consensus.term == self.term

    def reserved_resources(self, node_id: str) -> api.Resources | None:
        return self._reconciler.reserved_resources(node_id)

    def extend_deadlines(self, seconds: float) -> None:
        """Extend heartbeat deadlines after this manager's event loop has stalled."""
        with self._catch_failure():
            self._reconciler.extend_deadlines(seconds)

    def apply_reports(self, batch: api.RelayBatch, now: float, proposer: Proposer) -> None:
        """Record a batch of agent heartbeats, and propose any new task statuses to Raft."""
        liveness = self._reconciler.liveness
        with self._catch_failure():
            for heartbeat in batch.nodes:
                self._reconciler.record_heartbeat(heartbeat, now)
                if self._is_urgent(heartbeat):
                    self._wake_at = now
            for end in batch.ended_sessions:
                liveness.record_session_end(end.node_id, now - end.age_ns / 1e9, end.session_id)
        if batch.ended_sessions or (batch.nodes and liveness.has_news):
            self._wake_at = now
        transaction = _status_transaction()
        size = 0
        for update in batch.statuses:
            if not self._should_store(update, now):
                continue
            size += update.ByteSize()
            if size > BATCH_BYTES_MAX or len(transaction.changes) == _STATUS_BATCH_MAX:
                proposer.add(NOBODY, transaction)
                transaction, size = _status_transaction(), update.ByteSize()
            change = api.TaskStatusChange(task_id=update.task_id, status=update.status)
            transaction.changes.add(task_status=change)
        if transaction.changes:
            proposer.add(NOBODY, transaction)

    def _is_urgent(self, heartbeat: api.NodeHeartbeat) -> bool:
        """Return True if the node's peers or the scheduler must learn its description now."""
        if not heartbeat.HasField("description"):
            return False
        node, new = self.consensus.store.node(heartbeat.node_id), heartbeat.description
        return node is not None and (
            node.description.data != new.data
            or node.description.HasField("data") != new.HasField("data")
            or node.description.data_path != new.data_path
            or node.description.conditions != new.conditions
            or node.description.outside_volumes != new.outside_volumes
            or node.description.root_ids != new.root_ids
            or node.description.step_results != new.step_results
        )

    def _should_store(self, update: api.TaskStatusUpdate, now: float) -> bool:
        """Return True if a task status is new and within its node's rate limit.

        A skipped status isn't lost, because the manager that forwarded it keeps retrying.
        """
        task = self.consensus.store.task(update.task_id)
        if task is None or supersedes(task, update.status):
            return False
        return task.status.state != update.status.state or self._details.allows(task.node_id, now)

    def quarantine_objects(self, failures: Sequence[Failure]) -> None:
        """Quarantine the objects that raised exceptions in the dispatcher."""
        with self._catch_failure():
            self._reconciler.quarantine_objects(failures)
            self._wake_at = float("-inf")

    def record_load(self, event: LoadMeasured) -> None:
        self._reconciler.autoscaler.record_usages(event.tasks_by_service, event.usages)
        self._wake_at = float("-inf")

    def record_visit(self, event: SitesVisited) -> None:
        self._reconciler.record_answers(event.service_id, event.answers)
        self._wake_at = float("-inf")

    def add_learner(self, event: JoinRaft, now_ns: int, out: list[Effect]) -> None:
        """Propose adding a node as a Raft learner, and reply once the change is applied."""
        node = self.consensus.store.node(event.node_id)
        refused = None
        if node is None:
            refused = "this node is not in the cluster"
        elif node.role != api.NODE_ROLE_MANAGER or node.spec.role != api.NODE_ROLE_MANAGER:
            refused = "This node is not a manager. Promote it first with `swarmctl node promote`."
        else:
            refused = self.consensus.propose_conf_change(_learner_change(event, now_ns))
        if refused is not None:
            out.append(JoinAnswer(event.token, 0, refused))
        else:
            self._joining[event.raft_id] = event.token

    def on_applied(self, entry: AppliedEntry, out: list[Effect]) -> None:
        """Complete the proposal or join request that was waiting for an applied entry."""
        if self._proposals and self._proposals[0].index == entry.index:
            proposal = self._proposals.popleft()
            with self._catch_failure():
                self._reconciler.proposal_done(
                    proposal.transactions, entry.results, self.consensus.store
                )
            self._wake_at = self._wake_at if self._proposals else float("-inf")
        if entry.conf_change is not None:
            self._reconciler.conf_change_done()
            raft_id = entry.conf_change.single.node_id
            token = self._joining.pop(raft_id, None)
            if token is not None:
                out.append(JoinAnswer(token, raft_id))
        self._changes.extend(entry.changes)

    def run_reconciler(self, now: float, now_ns: int, out: list[Effect]) -> None:
        """Run the reconciler if the store has changed or one of its timers is due."""
        self._restart_if_failed(now, out)
        due = self._wake_at is not None and now >= self._wake_at
        if self._restart_at is not None or (not self._changes and not due):
            return
        changes, self._changes = self._changes, []
        output = ReconcilerOutput()
        with self._catch_failure():
            output = self._reconciler.handle(changes, self.consensus.store, now, now_ns)
        self._wake_at = output.next_wakeup
        self._proposals.extend(_Proposal(transactions) for transactions in output.proposals)
        out.extend(Notice(text) for text in output.notices)
        out.extend(failure.to_notice(self.consensus.store) for failure in output.failures)
        if output.to_measure:
            out.append(MeasureLoad(output.to_measure))
        out.extend(map(VisitSites, output.visits))
        self._change_membership(output, out)

    def _restart_if_failed(self, now: float, out: list[Effect]) -> None:
        """Restart a crashed reconciler after a backoff, once its proposals have been applied."""
        if self._failure is not None:
            reason = f"The manager's decisions failed and restart in {self._restart_after_s:g} s"
            out.append(Notice(f"{reason}: {reason_of(self._failure)}", self._failure))
            self._failure, self._restart_at = None, now + self._restart_after_s
            self._restart_after_s = min(2 * self._restart_after_s, _RESTART_MAX_S)
            self._proposals = deque(proposal for proposal in self._proposals if proposal.index)
        if self._restart_at is not None:
            self._changes.clear()
            if now >= self._restart_at and not self._proposals:
                self._start_reconciler(now)

    def has_work(self, now: float) -> bool:
        """Return True if the reconciler has unprocessed changes or a timer that is due."""
        if self._restart_at is not None:
            return False
        return bool(self._changes) or (self._wake_at is not None and self._wake_at <= now)

    def propose_pending(self, now: float, now_ns: int, out: list[Effect]) -> bool:
        """Submit the reconciler's proposals to Raft. Return True if any was accepted."""
        proposed = False
        for proposal in list(self._proposals):
            if proposal.index:
                continue
            payload = api.LogPayload(
                proposed_at_ns=now_ns, only_in_term=self.term, transactions=proposal.transactions
            )
            try:
                index = self.consensus.propose(payload.SerializeToString())
            except EntryTooLarge as error:
                # Drop the proposal and pause, because the next pass may produce it again.
                out.append(Notice(str(error)))
                self._proposals.remove(proposal)
                done = [api.Result()] * len(proposal.transactions)
                self._reconciler.proposal_done(proposal.transactions, done, self.consensus.store)
                self._wake_at = now + _RESTART_S
                continue
            if index is None:
                break
            proposal.index = index
            proposed = True
        return proposed

    def reject_joins(self, out: list[Effect]) -> None:
        """Reject pending join requests, so that the nodes retry with the next leader."""
        out.extend(
            JoinAnswer(token, 0, "The leader changed. Try again.")
            for token in self._joining.values()
        )

    def _change_membership(self, output: ReconcilerOutput, out: list[Effect]) -> None:
        decision = output.membership
        if decision is None:
            return
        out.append(Notice(decision.reason))
        if isinstance(decision, ProposeConfChange):
            refused = self.consensus.propose_conf_change(decision.conf_change)
            if refused is not None:
                self._reconciler.conf_change_done()
        else:
            self.consensus.node.transfer_leader(decision.to)
        # Request another turn of the event loop, so that Raft's new messages are sent.
        out.append(Yield())


def _status_transaction() -> api.Transaction:
    return api.Transaction(who="agents")


def _learner_change(event: JoinRaft, now_ns: int) -> api.ConfChange:
    member = api.Member(
        id=str(event.raft_id),
        raft_id=event.raft_id,
        node_id=event.node_id,
        address=event.address,
        join_address=event.join_address,
        learner=True,
    )
    return api.ConfChange(
        single=api.ConfChangeSingle(type=api.CONF_CHANGE_ADD_LEARNER_NODE, node_id=event.raft_id),
        context=api.MemberChange(member=member, proposed_at_ns=now_ns).SerializeToString(),
    )
