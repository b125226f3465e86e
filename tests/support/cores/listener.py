"""A channel that listens to a small cluster."""

from swarm import api
from swarm.manager.core.alerts.notifications import Notifications
from swarm.manager.core.alerts.tracker import ProblemTracker


class Listener:
    """A channel whose messages are written once a second, as on a real leader."""

    def __init__(self, cluster, stack: str = "") -> None:
        self.cluster, self.channel = cluster, api.Channel(id="ops", stack=stack)
        self.error = ""
        self.fail_over()

    def fail_over(self) -> None:
        self.tracker, self.notifications = ProblemTracker(), Notifications()

    def problems(self) -> list[api.Problem]:
        list(self.tracker.refresh(self.cluster.store, self.cluster.now_ns))
        return self.tracker.list_problems()

    def texts(self, after_s: float = 0) -> list[str]:
        self.cluster.clock_set_s += after_s
        return ["Warning: " * problem.is_warning + problem.text for problem in self.problems()]

    def listen(self, seconds: int, each_second=lambda: None) -> list[str]:
        bodies = []
        for _ in range(seconds):
            each_second()
            self.cluster.pass_time(1)
            now_ns = self.cluster.now_ns
            if message := self.notifications.write_message(self.channel, self.problems(), now_ns):
                self.channel = self.notifications.record_result(message, self.error, now_ns)
                bodies += filter(None, [message.body])
        return bodies
