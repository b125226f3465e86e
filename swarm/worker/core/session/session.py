"""The agent's session with a manager, including heartbeats and failover.

The agent tries all the managers in random order before retrying any of them. The manager that it
just lost goes last. The backoff grows until a manager sends the node's full list of tasks.
Unacknowledged statuses are sent again in every new session.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.worker.core import effects, events
from swarm.worker.core.session.outbox import Outbox

# Each interval between heartbeats differs from the period by up to this fraction.
_JITTER = 0.1
# The agent waits between these times for the managers to react. The minimum allows for an election.
# The maximum limits how long swarmd needs to exit without a quorum.
_REACTION_MIN_S, _REACTION_MAX_S = 2.0, 10.0


class Rng(Protocol):
    """The subset of random.Random that a session needs."""

    def random(self) -> float: ...

    def randrange(self, stop: int, /) -> int: ...


@dataclass(frozen=True, slots=True)
class SessionTimes:
    """The intervals and timeouts of the agent's session with a manager."""

    backoff_min_s: float = 0.1
    backoff_max_s: float = 1.0
    answer_s: float = 3.0  # The timeout for a manager's first reply after connecting.
    heartbeat_s: float = 1.0  # The heartbeat period to use until a manager sets one.
    # The leader marks a node as down after 4.5 heartbeat periods. The agent gives up on a silent
    # manager sooner than that, so that there is time to connect to another one.
    silent_periods: int = 3
    silent_min_s: float = 2.0
    status_batch_s: float = 0.02  # The minimum interval between status reports.
    # The interval between attempts to renew the node's certificate after a role change.
    role_again_s: float = 10.0
    # A user waits for a rotation, so a renewal for new roots is repeated sooner.
    roots_again_s: float = 3.0


@dataclass(frozen=True, slots=True)
class Subscribe:
    session: int
    subscription: api.LogSubscription


@dataclass(frozen=True, slots=True)
class Unsubscribe:
    subscription_id: str


@dataclass(frozen=True, slots=True)
class AttachTo:
    session: int
    request: api.AttachRequest


@dataclass(frozen=True, slots=True)
class SessionOver:
    """The session has ended, so no more messages can be sent on it."""


@dataclass(frozen=True, slots=True)
class NodeRemoved:
    """A manager that has a quorum says that this node is no longer in the cluster."""


# The messages from a manager that the session hands to the agent instead of handling itself.
SessionRequest = (
    api.Assignments
    | api.Dependencies
    | api.ImageDuties
    | api.Leases
    | api.SessionInfo
    | Subscribe
    | Unsubscribe
    | AttachTo
    | SessionOver
    | NodeRemoved
)
SessionEvent = (
    events.Wake
    | events.Received
    | events.SessionClosed
    | events.ManagersGiven
    | events.CertificateRenewed
    | events.Described
    | events.AnnounceRestart
)


class Session:
    """The agent's connection to one manager at a time.

    `position` identifies the newest task assignments that the agent has applied, so that it can
    reject older ones from a manager that lags behind.
    """

    def __init__(self, rng: Rng, times: SessionTimes, outbox: Outbox) -> None:
        self.position = (0, 0)
        # Both say which routes the agent holds, so that a new session sends only the others.
        self._routes_version = 0
        self._routed_networks = api.RoutedNetworks()
        self._rng = rng
        self._times = times
        self._outbox = outbox
        self._description = api.NodeDescription()
        self._sent_description = api.NodeDescription()
        self._address = ""
        self._role: api.NodeRole.ValueType = api.NodeRole.NODE_ROLE_WORKER
        self._wanted_role: api.NodeRole.ValueType | None = None
        self._role_again_at = 0.0
        self._wanted_root_ids: Sequence[str] = ()
        self._roots_again_at = 0.0
        self._given: tuple[str, ...] = ()
        self._known: tuple[str, ...] = ()
        self._untried: list[str] = []
        self._last_session = 0
        self._session: int | None = None
        self._manager = ""
        self._answered = False
        self._complete = False  # True once the manager has sent the node's full list of tasks.
        self._backoff_s = times.backoff_min_s
        self._backoff_max_s = times.backoff_max_s
        self._connect_at: float | None = None
        self._answer_by = 0.0
        self._heartbeat_s = times.heartbeat_s
        self._heartbeat_at = 0.0
        self._received_at = 0.0
        self._report_at = 0.0
        self._expected_wakeup: float | None = None
        self._ended = False
        self._is_restarting = False
        self._out: list[effects.Effect | SessionRequest] = []

    @property
    def managers(self) -> list[str]:
        """The HOST:PORT of every known manager, starting with the connected one."""
        return list(
            dict.fromkeys([*([self._manager] if self.is_up else []), *self._all_managers()])
        )

    @property
    def is_up(self) -> bool:
        return self._session is not None and self._answered

    @property
    def heartbeat_gap_max_s(self) -> float:
        """The longest time between two heartbeats of any node."""
        return self._heartbeat_s * (1 + _JITTER)

    @property
    def reaction_s(self) -> float:
        """How long to wait for the managers to act on news. Slow clusters get longer."""
        return min(max(self._heartbeat_s, _REACTION_MIN_S), _REACTION_MAX_S) if self.is_up else 0.0

    def begin(self, loaded: events.Loaded, known: Iterable[str], now: float) -> None:
        """Schedule the first connection. `known` lists the stored manager addresses."""
        self._description = loaded.description
        self._address = loaded.address
        self._role = loaded.certificate_role
        self._given = tuple(loaded.managers)
        self._known = tuple(known)
        self._connect_at = now

    def handle(self, event: SessionEvent, now: float) -> list[effects.Effect | SessionRequest]:
        self._out = []
        match event:
            case events.Wake():
                self._extend_deadlines(now)
            case events.Received(session=session, message=message):
                if session == self._session:
                    self._on_message(message, now)
            case events.SessionClosed(session, reason, refused, kind):
                if session == self._session:
                    self._on_lost(reason, now, refused=refused, kind=kind)
            case events.ManagersGiven(addresses=addresses):
                self._managers_given(addresses, now)
            case events.CertificateRenewed(role=role):
                self._certificate_renewed(role, now)
            case events.Described(description=description):
                self._on_described(description)
            case events.AnnounceRestart():
                self._is_restarting = True
                self._heartbeat_at = now
        return self._out

    def run_timers(self, now: float) -> list[effects.Effect | SessionRequest]:
        """Return the effects that are due. Call this after every event and status change."""
        self._out = []
        if self._session is None:
            if self._connect_at is not None and now >= self._connect_at:
                self._open_session(now)
        elif not self._answered:
            if now >= self._answer_by:
                self._give_up(f"manager {self._manager} doesn't answer", now)
        else:
            self._keep_alive(now)
        self._expected_wakeup = self.next_wakeup()
        return self._out

    def next_wakeup(self) -> float | None:
        if self._session is None:
            return self._connect_at
        if not self._answered:
            return self._answer_by
        times = [self._heartbeat_at, self._silent_from()]
        if self._outbox.has_unsent:
            times.append(self._report_at)
        return min(times)

    def put_status(self, task_id: str, status: api.TaskStatus) -> None:
        self._outbox.put(task_id, status)

    def forget_status(self, task_id: str) -> None:
        self._outbox.discard(task_id)

    def logs_done(self, subscription_id: str, error: str) -> list[effects.Effect]:
        batch = api.LogBatch(subscription_id=subscription_id, done=True, error=error)
        return self._send_message(api.AgentMessage(logs=batch))

    def ask_for_leases(self, request: api.Leases) -> list[effects.Effect]:
        return self._send_message(api.AgentMessage(leases=request))

    def deregister(self) -> list[effects.Effect]:
        """Send any remaining task statuses, deregister the node and stop reconnecting."""
        sends = self.flush_statuses() + self._send_message(
            api.AgentMessage(goodbye=api.SessionGoodbye())
        )
        self._session = None
        self._connect_at = None
        self._ended = True
        return sends

    def flush_statuses(self) -> list[effects.Effect]:
        """Send all unsent statuses without waiting for the batch interval."""
        if not self.is_up:
            return []
        return [
            e
            for r in self._outbox.pop_reports()
            for e in self._send_message(api.AgentMessage(statuses=r))
        ]

    def _open_session(self, now: float) -> None:
        address = self._pick_manager()
        if address is None:
            self._connect_at = None  # Wait until a ManagersGiven event supplies an address.
            return
        self._last_session += 1
        self._session = self._last_session
        self._manager = address
        self._answered = self._complete = False
        self._connect_at = None
        # If thousands of agents kept giving up, a manager would never finish a handshake.
        self._answer_by = now + max(self._times.answer_s, self._backoff_s)
        incarnation, store_version = self.position
        self._sent_description = self._description
        hello = api.SessionHello(
            description=self._description,
            address=self._address,
            incarnation=incarnation,
            store_version=store_version,
            routes_version=self._routes_version,
            routed_networks=self._routed_networks,
        )
        self._out.append(effects.Connect(self._session, address))
        self._out += self._send_message(api.AgentMessage(hello=hello))

    def _pick_manager(self) -> str | None:
        candidates = self._all_managers()
        self._untried = [address for address in self._untried if address in candidates]
        if not self._untried:
            self._untried = candidates
        if not self._untried:
            return None
        return self._untried.pop(self._rng.randrange(len(self._untried)))

    def _all_managers(self) -> list[str]:
        return list(dict.fromkeys(self._known + self._given))

    def _managers_given(self, addresses: Sequence[str], now: float) -> None:
        self._given = tuple(addresses)
        if self._session is None and not self._ended:
            self._connect_at = now

    def _certificate_renewed(self, role: api.NodeRole.ValueType, now: float) -> None:
        """Reconnect immediately, unless the session works and the role is the same."""
        # In a rotation all nodes renew together, and each new session costs a manager much work.
        keeps_session = self.is_up and role == self._role
        self._role = role
        self._wanted_role = None
        if self._ended or keeps_session:
            return
        if self._session is not None:
            self._out.append(effects.Disconnect(self._session))
            self._end_session()
        self._connect_at = now

    def _on_message(self, message: api.ManagerMessage, now: float) -> None:
        self._received_at = now
        match message.WhichOneof("kind"):
            case "info":
                self._on_info(message.info, now)
            case "dependencies":
                self._out.append(message.dependencies)
            case "assignments":
                self._on_assignments(message.assignments, now)
            case "image_duties":
                self._out.append(message.image_duties)
            case "leases":
                self._out.append(message.leases)
            case "acknowledged":
                self._outbox.acknowledge(message.acknowledged.updates)
            case "log_subscription":
                assert self._session is not None
                self._out.append(Subscribe(self._session, message.log_subscription))
            case "log_unsubscribe":
                self._out.append(Unsubscribe(message.log_unsubscribe))
            case "attach":
                assert self._session is not None
                self._out.append(AttachTo(self._session, message.attach))
            case "detach":
                self._out.append(effects.Detach(message.detach))
            case _:
                pass
        # The session has ended if the message was rejected.
        if message.routes_version and self._session is not None:
            self._routes_version = message.routes_version
            if message.HasField("routed_networks"):
                self._routed_networks.CopyFrom(message.routed_networks)

    def _on_info(self, info: api.SessionInfo, now: float) -> None:
        period_s = info.heartbeat_period_ns / 1e9
        if period_s > 0 and period_s != self._heartbeat_s:
            self._heartbeat_s = period_s
            self._heartbeat_at = min(self._heartbeat_at, now + period_s)
        self._backoff_max_s = max(self._times.backoff_max_s, info.reconnect_spread_ns / 1e9)
        if info.managers:
            self._known = tuple(manager.address for manager in info.managers)
        if not self._answered:
            self._answered = True
            self._heartbeat_at = now + self._heartbeat_s * self._rng.random()
            self._report_at = now
            self._outbox.mark_all_unsent()
            self._out.append(effects.SessionUp(self._manager))
            self._send_description()
        self._out.append(info)
        if self._is_restarting and info.node.status.state == api.NODE_STATE_RESTARTING:
            self._out.append(effects.RestartAnnounced())
        self._compare_role(info, now)
        self._out.append(effects.TrustManagers(frozenset(info.manager_ids)))
        if list(info.root_ids) != self._wanted_root_ids:
            self._wanted_root_ids = list(info.root_ids)
            self._report_roots(now)

    def _report_roots(self, now: float) -> None:
        self._roots_again_at = now + self._times.roots_again_s
        if self._wanted_root_ids and self._wanted_root_ids != list(self._description.root_ids):
            self._out.append(effects.RootsChanged(self._wanted_root_ids))

    def _compare_role(self, info: api.SessionInfo, now: float) -> None:
        if not info.HasField("node"):
            return
        if info.node.role == self._role:
            self._wanted_role = None
        elif info.node.role != self._wanted_role:
            self._wanted_role = info.node.role
            self._report_role(now)

    def _report_role(self, now: float) -> None:
        if self._wanted_role is not None:
            self._role_again_at = now + self._times.role_again_s
            self._out.append(effects.RoleChanged(self._wanted_role))

    def _on_assignments(self, assignments: api.Assignments, now: float) -> None:
        position = (assignments.incarnation, assignments.store_version)
        if position < self.position:
            self._give_up(f"manager {self._manager} has older data than this node", now)
        elif not (assignments.complete or self._complete):
            self._give_up(f"manager {self._manager} sent an incomplete update", now)
        else:
            self.position = position
            self._complete = True
            self._backoff_s = self._times.backoff_min_s
            self._untried = []
            self._out.append(assignments)

    def reject_assignments(self, reason: str, now: float) -> list[effects.Effect | SessionRequest]:
        """Disconnect from a manager that sent invalid assignments, and try another one."""
        self._out = []
        self._routes_version = 0
        if self._session is not None:
            self._give_up(reason, now)
        return self._out

    def _on_described(self, description: api.NodeDescription) -> None:
        self._description = description
        if self.is_up:
            self._send_description()

    def _send_description(self) -> None:
        """Send the node's description if it has changed since it was last sent."""
        if self._description != self._sent_description:
            self._sent_description = self._description
            self._out += self._send_message(api.AgentMessage(description=self._description))

    def _keep_alive(self, now: float) -> None:
        if now >= self._silent_from():
            self._give_up(f"manager {self._manager} has stopped answering", now)
            return
        if now >= self._heartbeat_at:
            jitter = _JITTER * (2 * self._rng.random() - 1)
            self._heartbeat_at = now + self._heartbeat_s * (1 + jitter)
            self._out += self._send_message(api.AgentMessage(heartbeat=api.SessionHeartbeat()))
            if now >= self._role_again_at:
                self._report_role(now)
            if now >= self._roots_again_at:
                self._report_roots(now)
        if self._outbox.has_unsent and now >= self._report_at:
            self._report_at = now + self._times.status_batch_s
            self._out += self.flush_statuses()

    def _send_message(self, message: api.AgentMessage) -> list[effects.Effect]:
        message.restarting = self._is_restarting
        return [effects.Send(self._session, message)] if self._session is not None else []

    def _silent_from(self) -> float:
        silence = self._heartbeat_s * self._times.silent_periods
        return self._received_at + max(silence, self._times.silent_min_s)

    def _extend_deadlines(self, now: float) -> None:
        """Extend the session's timeouts by the time that the agent itself was stalled."""
        if self._expected_wakeup is not None and now > self._expected_wakeup:
            self._received_at += now - self._expected_wakeup
            self._answer_by += now - self._expected_wakeup

    def _give_up(self, reason: str, now: float) -> None:
        assert self._session is not None
        self._out.append(effects.Disconnect(self._session))
        self._on_lost(reason, now, refused=False)

    def _on_lost(
        self, reason: str, now: float, *, refused: bool, kind: str = ErrorKind.OTHER
    ) -> None:
        if self._answered:
            self._untried = [
                address for address in self._all_managers() if address != self._manager
            ]
        self._end_session()
        self._out.append(effects.SessionDown(reason, refused, self._all_managers(), kind))
        self._connect_at = now + self._backoff_s * (0.5 + self._rng.random())
        self._backoff_s = min(self._backoff_s * 2, self._backoff_max_s)
        if refused and kind == ErrorKind.NODE_REMOVED:
            self._routes_version = 0  # A cluster that is restored may know the node again.
            self._out.append(NodeRemoved())

    def _end_session(self) -> None:
        self._session = None
        self._answered = self._complete = False
        self._out.append(SessionOver())
