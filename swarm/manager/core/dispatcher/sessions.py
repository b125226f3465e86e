"""Compute the messages for connected agents from this manager's copy of the store.

A newly connected agent receives SessionInfo and all its assignments, as soon as this manager's
state is at least as recent as the agent's. After that it receives only changes. These are batched
for up to 100 ms, but the first change after an idle period is sent immediately. Routes that many
nodes need wait for each node's next heartbeat.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from swarm import api
from swarm.manager.core.allocator.data_paths import data_path_port
from swarm.manager.core.cluster.ca_rotation import manager_ids
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import may_lack_datasets, owes_report
from swarm.manager.core.datasets.standbys import has_working_pool, on_standby
from swarm.manager.core.dispatcher.image_peers import images_for_services
from swarm.manager.core.dispatcher.liveness import heartbeat_period_ns, period_for_size_ns
from swarm.manager.core.dispatcher.reports import Reports
from swarm.manager.core.dispatcher.route_feeds import RouteFeeds, RouteUpdate
from swarm.manager.core.dispatcher.secrets_configs import SentDependencies, needed_by
from swarm.manager.core.effects import SessionSend
from swarm.manager.core.orchestrator.images.pulled_images import affects_keepers
from swarm.manager.core.quarantine import Quarantine, subject_of
from swarm.manager.core.store import RowKey, StoreChange, View, is_down
from swarm.manager.core.store.kinds import (
    by_dataset,
    by_held_image,
    by_involved_node,
    by_phase,
    by_reported_dataset,
)
from swarm.manager.core.transfers.steps import assignments_of_node
from swarm.model.cluster.ca import trusted_root_ids, trusted_roots
from swarm.model.cluster.scale import Scale
from swarm.model.limits import TASKS_PER_NODE_MAX
from swarm.model.messages import copy_with
from swarm.model.nodes.clones import is_displaced
from swarm.model.services.tasks import is_terminal
from swarm.model.time.timers import Wakeups

# Changes for an agent are batched for this many seconds, as in SwarmKit's dispatcher.go.
BATCH_S = 0.1
# Wait this long before telling a node to delete an image that isn't in the store. The image may be
# new, and a leader election can delay its registration.
UNKNOWN_IMAGE_GRACE_S = 60.0
# If building an agent's messages raises an exception, retry after this many seconds.
FLUSH_RETRY_S = 30.0
# Yield to the event loop after sending this many messages, or this many bytes of routes. A new node
# of a large cluster gets several megabytes.
_MESSAGES_PER_TURN = 200
_SHARED_PER_TURN = 16 << 20
# An agent deletes unused revisions only when it gets all its tasks. They are sent again when it has
# two revisions for each task and this many more, so the cost for each deployment is constant.
_SPARE_REVISIONS_MAX = 10
_NO_STATUSES = api.StatusAck()


@dataclass(slots=True)
class Flush:
    """The messages to send to agents and the sessions to close."""

    messages: list[SessionSend] = field(default_factory=list[SessionSend])
    # Maps the id of each session that must be closed to the reason.
    close: dict[str, str] = field(default_factory=dict[str, str])
    # The deferred task statuses that can now be forwarded to the leader.
    statuses: list[api.TaskStatusUpdate] = field(default_factory=list[api.TaskStatusUpdate])
    # True if the size limit was reached and more messages are waiting to be sent.
    more: bool = False


@dataclass(slots=True)
class _Session:
    id: str
    node_id: str
    # The newest cluster state that the agent has received from any manager.
    seen_incarnation: int
    seen_revision: int
    reports: Reports
    resumed_at_ns: int = 0
    owes_info: bool = True
    owes_complete: bool = True
    owes_duties: bool = True
    owes_data: bool = False
    # The duties that the agent has, or None if they are unknown.
    duties: api.ImageDuties | None = field(default_factory=api.ImageDuties)
    # When to delete each image that is on the node but missing from the store, keyed by digest.
    unknown: dict[str, float] = field(default_factory=dict[str, float])
    # The ids of tasks that were added, changed or removed since the last message to the agent.
    tasks: dict[str, None] = field(default_factory=dict[str, None])
    sent_revisions: set[tuple[str, int]] = field(default_factory=set[tuple[str, int]])
    dependencies: SentDependencies = field(default_factory=SentDependencies)
    flushed_at: float = float("-inf")

    def start_over(self) -> None:
        """Send the agent its full state next time, instead of only the changes."""
        self.owes_info = self.owes_complete = self.owes_duties = True
        self.sent_revisions.clear()


class Sessions:
    """The agent sessions of one manager.

    Times are monotonic seconds. Returned messages are shared and must not be modified.
    """

    def __init__(self, scale: Scale | None = None) -> None:
        self._scale = scale or Scale()
        self._view: View | None = None
        self._period_ns = 0
        self._sessions: dict[str, _Session] = {}
        self._session_by_node: dict[str, _Session] = {}
        # Says when to send the next message of each session that has one.
        self._due = Wakeups[str, float]()
        # Remembers which objects have caused an exception, so that each is reported only once.
        self.quarantine = Quarantine()
        self._feeds = RouteFeeds(self._scale, self.quarantine)
        # The ids of sessions whose agent has seen a newer state than this manager has.
        self._behind: dict[str, None] = {}
        self._managers: Sequence[api.ManagerAddress] | None = None

    def open_session(
        self, session_id: str, node_id: str, hello: api.SessionHello, now: float
    ) -> str | None:
        """Open a session. Return the id of the node's previous session, which must be closed."""
        older = self._session_by_node.get(node_id)
        if older is not None:
            self.close_session(older.id)
        seen_version = max(hello.store_version, hello.routes_version)
        session = _Session(session_id, node_id, hello.incarnation, seen_version, Reports(node_id))
        session.resumed_at_ns = hello.description.resumed_at_ns
        if hello.description.images.address:
            session.duties = None  # The agent still has those of its last session.
        self._feeds.open_feed(session_id, node_id, hello)
        self._sessions[session_id] = self._session_by_node[node_id] = session
        self._schedule_flush(session, now)
        return older.id if older is not None else None

    def is_open(self, session_id: str) -> bool:
        return session_id in self._sessions

    def is_displaced(
        self, session_id: str, message: api.AgentMessage, node: api.Node | None
    ) -> bool:
        """Return True if a hello, or a message of an open session, is from a former machine."""
        sender = self._sessions.get(session_id) or message.hello.description
        return is_displaced(sender.resumed_at_ns, node)

    def close_session(self, session_id: str) -> None:
        session = self._sessions.pop(session_id, None)
        self._due.set(session_id, None)
        if session is not None:
            self._behind.pop(session_id, None)
            self._feeds.close_feed(session_id)
            del self._session_by_node[session.node_id]

    def apply_changes(self, changes: Sequence[StoreChange], view: View, now: float) -> None:
        """Schedule messages for the agents that a log entry affects.

        Call this after each entry, before the next one is applied.
        """
        if view is not self._view:
            self._adopt_store(view, now)
            return
        for change in changes:
            self.quarantine.lift_if_changed(change)
            with self.quarantine.guard(*subject_of(change.row)):
                self._apply_change(change, view, now)
        if self._period_ns != (period_ns := heartbeat_period_ns(view, self._scale)):
            self._period_ns = period_ns
            self._resend_info(now)
        node_ids = self._feeds.table.apply_changes(changes, now)
        for session in filter(None, map(self._session_by_node.get, node_ids)):
            self._schedule_flush(session, now)
        for session_id in list(self._behind):
            self._schedule_flush(self._sessions[session_id], now)

    def _apply_change(self, change: StoreChange, view: View, now: float) -> None:
        row = change.row
        if isinstance(row, api.Task):
            self._task_changed(change.old, change.new, row, now)
        elif isinstance(row, api.Node):
            self._node_changed(change.old, change.new, row.id, now)
            if _data_facts(change.old) != _data_facts(change.new):
                paired = (*rows.on_node(view, row.id), *on_standby(view, row.id))
                self._resend_data(paired, view, now)
            has_owed = isinstance(change.old, api.Node) and owes_report(view, change.old)
            if has_owed and not may_lack_datasets(view):
                # The copies of unknown datasets are obsolete from now on.
                for session in self._sessions.values():
                    session.owes_data = True
                    self._schedule_flush(session, now)
        elif isinstance(row, api.Service):
            if affects_keepers(change):
                self._resend_duties(_keepers_of((change.old, change.new), view), now)
            # The steps of a failover and the snapshots follow the service's labels.
            guarded = (one for one in rows.of_service(view, row) if one.generation.is_in_pool)
            self._resend_data(guarded if change.old is not None else (), view, now)
        elif isinstance(row, api.ServiceRevision) and change.old and change.new:
            # An upgrade has converted the revision, so its next task needs it again.
            for session in self._sessions.values():
                session.sent_revisions.discard((row.service_id, row.revision))
        elif isinstance(row, api.RegistryLogin):
            services = [*view.services_of_stack(row.stack), view.service(row.service_id)]
            self._resend_duties(_keepers_of(services, view), now)
        elif isinstance(row, api.Image):
            self._image_changed(change.old, change.new, view, now)
        elif isinstance(row, api.Transfer | api.Dataset):
            self._resend_data((change.old, change.new), view, now)
            self._resend_duties(_keepers_of((change.old, change.new), view), now)
        elif isinstance(row, api.Member):
            self._managers = None
            self._resend_info(now)
        elif isinstance(row, api.Cluster):
            if _roots_of(change.old) != _roots_of(change.new):
                self._resend_info(now)
            # The wait of a failover follows the setting.
            self._resend_data(
                view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_TAKEOVER), view, now
            )

    def _adopt_store(self, view: View, now: float) -> None:
        """Begin to follow a store. If a snapshot has replaced the old one, agents start over."""
        self._view, self._managers = view, None
        self._period_ns = heartbeat_period_ns(view, self._scale)
        self._feeds.adopt_store(view, now)
        for session in self._sessions.values():
            session.start_over()
            session.reports.store_replaced(view)
            self._schedule_flush(session, now)

    def ingest_statuses(
        self, session_id: str, updates: Iterable[api.TaskStatusUpdate], view: View, now: float
    ) -> list[api.TaskStatusUpdate]:
        """Accept task statuses from an agent and return those to forward to the leader."""
        session = self._sessions.get(session_id)
        if session is None:
            return []
        if _is_behind(session, view):
            session.reports.defer_statuses(updates)
            self._schedule_flush(session, now)
            return []
        reported = session.reports.ingest_statuses(updates, view)
        if session.reports.acks:
            self._schedule_flush(session, now)
        return reported

    def answer_heartbeat(self, session_id: str, view: View, now_ns: int) -> SessionSend:
        """Return the answer to a heartbeat, which carries the routes that the agent lacks."""
        answer = api.ManagerMessage(acknowledged=_NO_STATUSES, sent_at_ns=now_ns)
        session = self._sessions.get(session_id)
        # An agent's own tasks must not arrive later than their routes. They are due soon anyway.
        if session is None or session.owes_complete or session.tasks:
            return SessionSend(session_id, answer)
        routes = self._feeds.take_update(session_id)
        if routes is None:
            return SessionSend(session_id, answer)
        if routes.has_news:
            answer.assignments.incarnation = view.incarnation
            answer.assignments.store_version = view.store_version
        return routes.attach_to(answer)

    def large_message_sent(self, session_id: str) -> None:
        self._feeds.large_message_sent(session_id)

    def flush(self, view: View, now: float) -> Flush:
        """Return the messages that are ready to be sent to agents, up to a size limit."""
        flush = Flush()
        if view is not self._view:
            self._adopt_store(view, now)
        if (waiting_id := self._feeds.pop_waiting(now)) is not None:
            self._due.set_if_earlier(waiting_id, now)
            flush.more = True
        shared = 0
        while (at := self._due.earliest()) is not None and at <= now:
            if shared > _SHARED_PER_TURN or len(flush.messages) >= _MESSAGES_PER_TURN:
                flush.more = True
                break
            session = self._sessions[next(self._due.pop_due(now))]
            with self.quarantine.guard(api.TABLE_NODE, session.node_id) as attempt:
                shared += self._flush_session(session, view, now, flush)
            if attempt.failed:
                # Try to send the full state again later. Until then, the agent keeps its tasks.
                session.start_over()
                self._feeds.start_over(session.id)
                self._due.set_if_earlier(session.id, now + FLUSH_RETRY_S)
            elif self.quarantine.contains(api.TABLE_NODE, session.node_id):
                self.quarantine.lift((api.TABLE_NODE, session.node_id))
        return flush

    def _flush_session(self, session: _Session, view: View, now: float, flush: Flush) -> int:
        """Add one agent's messages to `flush`. Return the size of their routing data in bytes."""
        node = view.node(session.node_id)
        if _is_behind(session, view):
            self._behind[session.id] = None
            if len(session.reports.deferred) > TASKS_PER_NODE_MAX:
                flush.close[session.id] = "this manager is behind, and too many statuses wait"
            return 0
        self._behind.pop(session.id, None)
        flush.statuses += session.reports.ingest_deferred(view)
        if node is None:
            flush.close[session.id] = "the node was removed from the cluster"
            return 0
        revisions_max = 2 * len(view.tasks_of_node(node.id)) + _SPARE_REVISIONS_MAX
        if len(session.sent_revisions) > revisions_max:
            session.start_over()
        messages: list[SessionSend] = []

        def send(message: api.ManagerMessage) -> None:
            messages.append(SessionSend(session.id, message))

        if session.owes_info:
            send(api.ManagerMessage(info=self._session_info(session, node, view)))
        if (routes := self._feeds.take_update(session.id)) is not None:
            messages += self._assignment_messages(session, routes, view)
        if session.owes_duties:
            for duties in self._new_duties(session, node, view, now):
                send(duties)
        if session.reports.acks:
            send(api.ManagerMessage(acknowledged=api.StatusAck(updates=session.reports.acks)))
            session.reports.acks.clear()
        session.owes_info = False
        if messages:
            session.flushed_at = now
        flush.messages += messages
        return sum(len(message.shared) for message in messages)

    def _assignment_messages(
        self, session: _Session, routes: RouteUpdate, view: View
    ) -> list[SessionSend]:
        assignments = self._build_assignments(session, view, more=routes.has_news)
        if assignments is None:
            return []
        return [
            *(
                SessionSend(session.id, api.ManagerMessage(dependencies=unsent))
                for unsent in session.dependencies.unsent_messages(view)
            ),
            routes.attach_to(api.ManagerMessage(assignments=assignments)),
        ]

    def _task_changed(self, old: object, new: object, row: api.Task, now: float) -> None:
        session = self._session_by_node.get(row.node_id)
        if session is None:
            return
        before = old if isinstance(old, api.Task) else None
        after = new if isinstance(new, api.Task) else None
        acknowledged = session.reports.task_changed(row.id, after)
        is_news = _is_news(before, after)
        if is_news:
            session.tasks[row.id] = None
        is_over = after is None or is_terminal(after)
        if is_over and session.dependencies.has_needs(row.id):
            session.dependencies.set_needs(row.id, ())
            is_news = True
        if is_news or acknowledged:
            self._schedule_flush(session, now)

    def _node_changed(self, old: object, new: object, node_id: str, now: float) -> None:
        session = self._session_by_node.get(node_id)
        if session is None:
            return
        if not isinstance(old, api.Node) or not isinstance(new, api.Node):
            self._schedule_flush(session, now)
            return
        # An agent waits until its restart is confirmed, and checks its connections after a return.
        if old.role != new.role or old.spec != new.spec or old.status.state != new.status.state:
            session.owes_info = True
            self._schedule_flush(session, now)
        if old.description.data != new.description.data:
            session.owes_data = True
            self._schedule_flush(session, now)
        if old.description.images.digests != new.description.images.digests:
            session.owes_duties = True
            self._schedule_flush(session, now)

    def _image_changed(self, old: object, new: object, view: View, now: float) -> None:
        """Notify an image's keepers, its holders if it was renamed, or all if it was deleted."""
        before, after = (row if isinstance(row, api.Image) else api.Image() for row in (old, new))
        node_ids = [*before.keeper_node_ids, *after.keeper_node_ids]
        if new is None:
            node_ids += self._session_by_node
            for session in self._session_by_node.values():
                session.unknown[before.id] = float("-inf")
        elif (before.names, before.registry_digests) != (after.names, after.registry_digests):
            node_ids += [node.id for node in view.find(api.Node, by_held_image, after.id)]
        self._resend_duties(node_ids, now)

    def _resend_duties(self, node_ids: Iterable[str], now: float) -> None:
        for session in filter(None, map(self._session_by_node.get, node_ids)):
            session.owes_duties = True
            self._schedule_flush(session, now)

    def _resend_data(self, changed: Iterable[object], view: View, now: float) -> None:
        node_ids = [node_id for row in changed for node_id in _nodes_concerned(row, view)]
        for session in filter(None, map(self._session_by_node.get, node_ids)):
            session.owes_data = True
            self._schedule_flush(session, now)

    def _resend_info(self, now: float) -> None:
        for session in self._sessions.values():
            session.owes_info = True
            self._schedule_flush(session, now)

    def _schedule_flush(self, session: _Session, now: float) -> None:
        self._due.set_if_earlier(session.id, max(now, session.flushed_at + BATCH_S))

    def _session_info(self, session: _Session, node: api.Node, view: View) -> api.SessionInfo:
        cluster = view.cluster() or api.Cluster()
        if self._managers is None:
            self._managers = manager_addresses(view)
        return api.SessionInfo(
            session_id=session.id,
            heartbeat_period_ns=self._period_ns,
            managers=self._managers,
            node=node,
            root_ids=trusted_root_ids(cluster),
            manager_ids=manager_ids(view),
            reconnect_spread_ns=period_for_size_ns(view, self._scale),
        )

    def _new_duties(
        self, session: _Session, node: api.Node, view: View, now: float
    ) -> list[api.ManagerMessage]:
        forget_at = {
            digest: session.unknown.get(digest, now + UNKNOWN_IMAGE_GRACE_S)
            for digest in node.description.images.digests
            if view.image(digest) is None
        }
        session.unknown = forget_at
        later = [at for at in forget_at.values() if at > now]
        session.owes_duties = bool(later)
        if later:
            self._due.set_if_earlier(session.id, min(later))
        duties = api.ImageDuties(
            keep=sorted(view.images_kept_by(node.id)),
            forget=[digest for digest, at in forget_at.items() if at <= now],
            for_services=images_for_services(view, node.id),
        )
        for image in filter(None, map(view.image, node.description.images.digests)):
            duties.named.add(
                id=image.id, names=image.names, registry_digests=image.registry_digests
            )
        if duties == session.duties:
            return []
        session.duties = duties
        return [api.ManagerMessage(image_duties=duties)]

    def _build_assignments(
        self, session: _Session, view: View, *, more: bool
    ) -> api.Assignments | None:
        """Build the message that updates an agent's tasks, or return None if nothing changed.

        If `more` is True, always return a message, so that the caller can add routing changes.
        """
        complete = session.owes_complete
        if complete:
            ids: Iterable[str] = [task.id for task in view.tasks_of_node(session.node_id)]
            session.dependencies = SentDependencies()
        else:
            ids = session.tasks
        tasks: list[api.Task] = []
        removed: list[str] = []
        for task_id in ids:
            task = view.task(task_id)
            needed: tuple[RowKey, ...] = ()
            if task is not None:
                with self.quarantine.guard(api.TABLE_SERVICE, task.service_id):
                    needed = needed_by(task, view)
            session.dependencies.set_needs(task_id, needed)
            if task is None:
                removed.append(task_id)
            elif _is_assigned(task):
                tasks.append(task)
        session.tasks.clear()
        session.owes_complete = False
        secrets, configs, logins = session.dependencies.withdraw_unused()
        data = assignments_of_node(view, session.node_id) if complete or session.owes_data else None
        news = (tasks, removed, more, secrets, configs, logins, session.owes_data)
        session.owes_data = False
        if not (complete or any(news)):
            return None
        return api.Assignments(
            incarnation=view.incarnation,
            store_version=view.store_version,
            complete=complete,
            tasks=tasks,
            removed_task_ids=removed,
            revisions=_unsent_revisions(session, tasks, view),
            removed_secret_ids=secrets,
            removed_config_ids=configs,
            removed_login_ids=logins,
            data_path_port=data_path_port(view) if complete else 0,
            data=data,
            late_task_ids=[t.id for t in tasks if self._feeds.table.must_wait_for_peers(t)],
        )


def _nodes_concerned(row: object, view: View) -> list[str]:
    """Return the nodes whose generations or steps depend on a dataset or a transfer."""
    if not isinstance(row, api.Dataset | api.Transfer):
        return []
    key = row.id if isinstance(row, api.Dataset) else row.dataset_id
    transfers = [row] if isinstance(row, api.Transfer) else view.find(api.Transfer, by_dataset, key)
    holders = (node.id for node in view.find(api.Node, by_reported_dataset, key))
    involved = (one for each in transfers for one in by_involved_node(each))
    dataset = row if isinstance(row, api.Dataset) else view.get(api.Dataset, key) or api.Dataset()
    return [row.node_id, dataset.standby_node_id, *holders, *involved]


def _keepers_of(changed: Iterable[object], view: View) -> Iterator[str]:
    """Yield the nodes that keep images for these services or datasets."""
    for row in changed:
        if isinstance(row, api.Service):
            yield from row.image_keeper_ids
            yield from _keepers_of(rows.of_service(view, row), view)
        elif isinstance(row, api.Dataset):
            yield row.standby_node_id


def _data_facts(node: object) -> object:
    """Return what the nodes' pairs, obsolete copies and obsolete generations depend on."""
    if not isinstance(node, api.Node):
        return None
    reported = node.description
    return is_down(node), has_working_pool(node), reported.images.address, reported.data.copies


def _unsent_revisions(
    session: _Session, tasks: Sequence[api.Task], view: View
) -> list[api.ServiceRevision]:
    rows: list[api.ServiceRevision] = []
    for task in tasks:
        key = (task.service_id, task.revision)
        if key not in session.sent_revisions:
            row = view.revision_row(*key)
            if row is not None:
                session.sent_revisions.add(key)
                rows.append(_without_passwords(row))
    return rows


def _without_passwords(row: api.ServiceRevision) -> api.ServiceRevision:
    """Return a revision that an agent may write to its disk."""
    if any(domain.passwords for domain in row.spec.domains):
        row = copy_with(row)
        for domain in row.spec.domains:
            domain.passwords.clear()
    return row


def _is_behind(session: _Session, view: View) -> bool:
    """Return True if the agent has seen a newer cluster state than this manager has."""
    seen = (session.seen_incarnation, session.seen_revision)
    return seen > (view.incarnation, view.store_version)


def _is_assigned(task: api.Task) -> bool:
    return task.status.state >= api.TASK_STATE_ASSIGNED


def _is_news(old: api.Task | None, new: api.Task | None) -> bool:
    """Return True if an agent's task was assigned, deleted or told to start or stop."""
    if old is None or new is None:
        task = old or new
        return task is not None and _is_assigned(task)
    if not _is_assigned(new):
        return False
    is_same = (old.desired_state, old.stop, old.volumes, old.connections) == (
        new.desired_state,
        new.stop,
        new.volumes,
        new.connections,
    )
    return not (_is_assigned(old) and is_same)


def _roots_of(cluster: object) -> object:
    return trusted_roots(cluster) if isinstance(cluster, api.Cluster) else None


def manager_addresses(view: View) -> list[api.ManagerAddress]:
    return [
        api.ManagerAddress(node_id=member.node_id, address=member.address)
        for member in view.voters()
    ]
