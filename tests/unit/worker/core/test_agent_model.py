"""Randomised tests of the agent with any order of results, failures, crashes and assignments.

`FakeNode` checks that a container starts only once, that intent is saved before acting, and
that one agent's states never go back. At the end, the containers must match the assignments.
"""

from __future__ import annotations

from random import Random

import pytest

from swarm import api
from swarm.worker.core import effects, events
from swarm.worker.runtime.driver import ContainerState, HealthStatus
from tests.support.sweeps import sample

FAILURES = {
    effects.Prepare: lambda e: events.PrepareFailed(e.run.task_id, "failed"),
    effects.Start: lambda e: events.StartFailed(e.task_id, "failed"),
    effects.Wait: lambda e: events.WaitFailed(e.task_id, "failed"),
    effects.Stop: lambda e: events.StopFailed(e.task_id, "failed"),
    effects.Remove: lambda e: events.RemoveFailed(e.task_id, "failed"),
    effects.Save: lambda e: events.SaveFailed("failed"),
    effects.ListRuntime: lambda e: events.RuntimeListFailed("failed"),
    effects.OpenPorts: lambda e: events.PortsFailed(e.task_id, "failed"),
    effects.WatchHealth: lambda e: events.HealthFailed(e.task_id, "failed"),
    effects.Connect: lambda e: events.SessionClosed(e.session, "failed"),
}
# A failure of one of these effects may legitimately end a task.
FATAL = {effects.Prepare, effects.Start, effects.OpenPorts}
STREAM = effects.Connect | effects.Send | effects.Disconnect


class Chance:
    """One randomised run, which picks each next action at random."""

    def __init__(self, world, random, *, failures):
        self.world = world
        self.random = random
        self.failures = failures
        self.made = 0
        self.may_end = set()

    def act(self):
        weights = {
            self.perform: 150,
            self.fail: 6 if self.failures else 0,
            self.assign: 8,
            self.change: 8,
            self.exit: 3,
            self.unhealthy: 1 if self.failures else 0,
            self.crash: 1,
            self.cut: 1,
            self.wait: 10,
        }
        action = self.random.choices(list(weights), list(weights.values()))[0]
        action()

    def perform(self):
        if self.world.free:
            # The agent's effects may complete in any order, except those on the session's stream.
            on_stream = [isinstance(effect, STREAM) for effect, _ in self.world.pending]
            index = self.random.randrange(self.world.free)
            self.world.step(on_stream.index(True) if on_stream[index] else index)

    def fail(self):
        entries = [e for e in self.world.pending if type(e[0]) in FAILURES]
        if not entries:
            return
        entry = self.random.choice(entries)
        self.world.pending.remove(entry)
        effect = entry[0]
        if type(effect) in FATAL:
            self.may_end.add(
                effect.run.task_id if type(effect) is effects.Prepare else effect.task_id
            )
        self.world.give(FAILURES[type(effect)](effect))

    def assign(self):
        self.made += 1
        spec = api.ServiceSpec()
        if self.random.random() < 0.5:
            spec.endpoint.CopyFrom(api.EndpointSpec(ports=[api.PortConfig(target_port=80)]))
        desired = self.random.choice([api.TASK_STATE_READY, api.TASK_STATE_RUNNING])
        self.world.assign(f"t{self.made}", spec, desired)

    def change(self):
        tasks = list(self.world.manager.tasks.values())
        if not tasks:
            return
        task = self.random.choice(tasks)
        if self.random.random() < 0.2:
            self.world.withdraw(task.id)
        elif task.desired_state == api.TASK_STATE_READY:
            self.world.want(task.id, api.TASK_STATE_RUNNING)
        else:
            self.world.want(task.id, api.TASK_STATE_SHUTDOWN)

    def exit(self):
        running = [
            task_id
            for task_id, container in self.world.containers.items()
            if container.state is ContainerState.RUNNING
        ]
        if running:
            task_id = self.random.choice(running)
            self.may_end.add(task_id)
            self.world.exit(task_id, self.random.choice([0, 1]))

    def unhealthy(self):
        if self.world.watched:
            task_id = self.random.choice(sorted(self.world.watched))
            self.may_end.add(task_id)
            self.world.report_health(task_id, HealthStatus.UNHEALTHY)

    def crash(self):
        self.world.crash()
        self.world.start()

    def cut(self):
        session = self.world.manager.session
        if session is not None:
            self.world.manager.session = None
            self.world.give(events.SessionClosed(session, "reset"))

    def wait(self):
        at = self.world.core.next_wakeup()
        if at is not None:
            self.world.now = max(self.world.now, at)
            self.world.give(events.Wake())


def run(new_world, random, steps, *, failures):
    world = new_world(random.randrange(1000))
    chance = Chance(world, random, failures=failures)
    world.start()
    for _ in range(steps):
        chance.act()
    world.pass_time(40)
    check_end(world, chance)
    world.crash()
    world.start()
    world.pass_time(5)
    check_end(world, chance)


def check_end(world, chance):
    for task_id, task in world.manager.tasks.items():
        state = world.states(task_id)[-1]
        ended = state >= api.TASK_STATE_COMPLETE
        container = world.containers.get(task_id)
        runs = container is not None and container.state is ContainerState.RUNNING
        assert runs == (state == api.TASK_STATE_RUNNING), (task_id, state)
        if task.desired_state == api.TASK_STATE_SHUTDOWN:
            assert ended, (task_id, state)
        elif task_id not in chance.may_end:
            assert state == task.desired_state, (task_id, state)
    assert set(world.containers) <= set(world.manager.tasks), "containers of nobody"
    assert {key for kind, key in world.rows if kind == "task"} == set(world.manager.tasks)
    assert set(world.open_ports) <= {
        key for key, c in world.containers.items() if c.state is ContainerState.RUNNING
    }


@pytest.mark.parametrize("failures", [False, True])
@pytest.mark.parametrize("seed", sample(range(15)))
def test_random_run_ends_consistent(new_world, seed, failures):
    run(new_world, Random(seed), 400, failures=failures)
