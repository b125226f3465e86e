"""Runs the leader's notifier with a receiver that sometimes fails, and checks its messages."""

from __future__ import annotations

from simulator.violation import Violation
from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.loop import Wait
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core import events as ev
from swarm.manager.core.alerts.notifications import Message, Notifications
from swarm.manager.core.alerts.problems import kind_of
from swarm.manager.core.alerts.tracker import ProblemTracker
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import channels
from swarm.manager.core.store import Ids, View
from swarm.model.cluster.problems import drop_effects

SENT_ONCE = "a notice is repeated only if its leader was lost"
# Faults last for seconds here, so a problem is reported after a second or two.
_SPEEDUP = 100
_PERIOD_S = 0.25
_FAILURE_SHARE = 0.3


class Receiver:
    """The far end of the cluster's only channel."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("notices")
        self._started: set[tuple[ManagerHost, int]] = set()
        # Maps the id of each problem that wasn't reported as resolved to its episode, and to the
        # term of the leader that sent it.
        self._open: dict[str, tuple[int, int]] = {}

    def run(self) -> control.Steps:
        """Start a notifier in every manager's process."""
        while True:
            for host in self._cluster.managers():
                if (host, host.epoch) not in self._started:
                    self._started.add((host, host.epoch))
                    host.run(self._notify(host))
            yield _PERIOD_S

    def find_fault(self, leader: ManagerHost) -> str | None:
        """Return a message if a cluster at rest has a problem that the receiver doesn't know."""
        problems = _list_problems(ProblemTracker(), leader)
        current = {problem.id for problem in problems}
        notices = [notice for row in leader.store.rows(api.Channel) for notice in row.notices]
        told = {notice.problem_id for notice in notices if not notice.is_over}
        incidents = {notice.incident_id for notice in notices if notice.problem_id in told}
        causes = {one.id for one in drop_effects(problems) if one.incident_id not in incidents}
        is_settled = all(notice.incident_id in incidents for notice in notices)
        if is_settled and causes <= told <= current and told <= self._open.keys():
            return None
        return f"the problems are {sorted(current)}, but the receiver has {sorted(self._open)}"

    def _notify(self, host: ManagerHost) -> control.Steps:
        tracker, notifications = ProblemTracker(), Notifications(_SPEEDUP)
        while True:
            yield _PERIOD_S
            if not (host.responsive and host.live_core.is_leader_ready):
                continue
            channel = next(iter(host.store.rows(api.Channel)), None)
            if channel is None:
                yield from _commit(host, _create_channel(host.store, _OnlyId()))
                continue
            message = notifications.write_message(
                channel, _list_problems(tracker, host), host.now_ns()
            )
            if message is None:
                continue
            term = host.live_core.consensus.term
            yield self._rng.uniform(0.01, 0.3)
            error = self._receive(message, term) if message.body else ""
            row = notifications.record_result(message, error, host.now_ns())
            change = objects.replace(row, "notifier")
            # The next leader can't know of an end that this one has sent without recording it.
            if (row == channel or (yield from _commit(host, change))) and not error:
                self._forget_ended(message)

    def _receive(self, message: Message, term: int) -> str:
        is_faulty = self._cluster.loop.now < self._cluster.scenario.fault_period_s
        if is_faulty and self._rng.random() < _FAILURE_SHARE:
            return "no answer"
        self._cluster.note("receiver", message.title)
        for problem in message.begun:
            if self._open.get(problem.id) == (problem.episode, term):
                raise Violation(SENT_ONCE, f"{problem.id} was sent twice in term {term}")
            self._open[problem.id] = (problem.episode, term)
            self._cluster.goals.reach("notices", "reported")
        if message.ended:
            self._cluster.goals.reach("notices", "resolved")
        return ""

    def _forget_ended(self, message: Message) -> None:
        """Let the problems that have ended without a message be sent again."""
        lasting = {notice.problem_id for notice in message.notices if not notice.is_over}
        self._open = {key: value for key, value in self._open.items() if key in lasting}


def _list_problems(tracker: ProblemTracker, host: ManagerHost) -> list[api.Problem]:
    """Leave out wrong clocks, which nodes may notice only after the cluster has come to rest."""
    list(tracker.refresh(host.store, host.now_ns()))
    return [problem for problem in tracker.list_problems() if kind_of(problem.id) != "clock"]


class _OnlyId:
    def new(self) -> str:
        return "channel"


def _create_channel(view: View, ids: Ids) -> api.Transaction:
    return channels.create(view, api.CreateChannelRequest(name="ops", url="json://ops"), ids, "ops")


def _commit(host: ManagerHost, transaction: api.Transaction) -> control.Steps:
    """Propose the transaction until it is applied, or until another manager leads.

    Return True if it has taken effect.
    """
    while host.live_core.is_leader_ready:
        answer = yield Wait(host.submit_request(lambda token: ev.Propose(token, transaction)))
        if answer is not None and answer.result is not None:
            return answer.result.code == api.RESULT_OK
        yield _PERIOD_S
    return False
