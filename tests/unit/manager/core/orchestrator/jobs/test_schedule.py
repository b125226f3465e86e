"""A scheduled job runs once for each due time, and a deployment never runs it."""

from datetime import datetime

import pytest

from swarm import api
from swarm.client.operations.waiting.progress import progress_of
from swarm.manager.api.calls.views import service_view
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.controlapi.warnings.services import find_warnings
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import Store
from swarm.model.services.health import Criteria
from swarm.model.services.restart import has_run
from swarm.model.services.schedules import describe_schedule, describe_schedule_problem
from swarm.model.services.tasks import is_terminal
from tests.support.cores.releases import job
from tests.support.cores.small_cluster import SECOND, SmallCluster

COMPLETE, FAILED = api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED


class Jobs(SmallCluster):
    """Two nodes whose clock starts at a full minute."""

    def __init__(self) -> None:
        self.events: list[str] = []
        super().__init__()
        self.add_node("a")
        self.add_node("b")
        self.set_clock("2027-01-01T00:00Z")

    def apply(self, transactions, only_in_term=0):
        applied = super().apply(transactions, only_in_term)
        events = events_of(applied.changes, self.store)
        self.events += [e.attributes["schedule"] for e in events if "schedule" in e.attributes]
        return applied

    def set_clock(self, text: str) -> None:
        self.clock_set_s += datetime.fromisoformat(text).timestamp() - self.now_ns / SECOND

    @property
    def row(self) -> api.Service:
        return self.store.service_by_name("job")

    def deploy(self, *specs: api.ServiceSpec) -> None:
        request = api.DeployStackRequest(name="shop", services=specs)
        self.request(stack.deploy(self.store, request, self.ids, self.now_ns, "ann")[0])

    def run_by_hand(self, *, replace: bool = False) -> None:
        self.request(service.run(self.store, self.row.id, self.now_ns, "ann", replace=replace))

    def working(self) -> list[api.Task]:
        return [task for task in self.live(self.row.id) if not is_terminal(task)]

    def finish(self, state: int = COMPLETE) -> None:
        for task in self.working():
            self.report(task, state)
        self.obey()


@pytest.fixture
def jobs() -> Jobs:
    return Jobs()


def test_deployment_succeeds_without_a_run(jobs):
    jobs.deploy(job())
    jobs.deploy(job(image="v2"))
    assert not jobs.store.tasks()
    assert progress_of(Criteria(service_view(jobs.row, jobs.store)), []).converged
    results = {
        view.release.result.state for view in releases.history(jobs.store, "shop", jobs.now_ns)
    }
    assert results == {api.RELEASE_STATE_SUCCEEDED}
    assert describe_schedule(jobs.row) == "The next run is at 2027-01-01 00:01:00 UTC."
    # Otherwise `compose up` would restart the job, and `compose stop` would pass it over.
    assert not has_run(jobs.row, job(), [])


@pytest.mark.parametrize("total", [1, None])
def test_each_time_runs_once_across_leaders(jobs, total):
    jobs.deploy(job(total=total))
    for number in (1, 2, 3):
        jobs.pass_time(60)
        jobs.fail_over()
        assert [task.run for task in jobs.working()] == [number] * (total or 2)
        jobs.finish()
        jobs.fail_over()
        jobs.obey()
        assert (jobs.row.run.number, jobs.row.run.state) == (number, api.RUN_STATE_SUCCEEDED)
    assert list(jobs.store.revisions_of_service(jobs.row.id)) == [1]


def test_dropped_proposal_is_repeated(jobs):
    jobs.deploy(job())
    jobs.slow = True
    jobs.pass_time(60)
    jobs.drop()
    assert [task.run for task in jobs.working()] == [1]


def test_run_keeps_its_spec_and_the_next_takes_the_new(jobs):
    jobs.deploy(job(total=2))
    jobs.pass_time(60)
    jobs.deploy(job(image="v2"))
    jobs.finish()
    assert [(task.slot, task.revision) for task in jobs.working()] == [(2, 1)]
    jobs.finish()
    jobs.pass_time(60)
    assert [(task.slot, task.revision) for task in jobs.working()] == [(1, 2)]


def test_slow_run_is_reported_until_a_later_one_succeeds(jobs):
    jobs.deploy(job())
    jobs.pass_time(120)
    jobs.finish()
    skipped = "The run of 2027-01-01 00:02:00 UTC was skipped, because run 1 was still working."
    assert describe_schedule_problem(jobs.row) == skipped
    assert skipped in jobs.events
    assert [each.text for each in problems_of_service(jobs.store, jobs.row, jobs.now_ns)] == [
        skipped
    ]
    jobs.pass_time(60)
    jobs.finish()
    assert not describe_schedule_problem(jobs.row)


def test_replace_stops_the_old_run_first(jobs):
    jobs.deploy(job(overlap="replace"))
    jobs.pass_time(119.5)
    jobs.now += 0.5
    jobs.run()
    assert [(t.run, t.desired_state) for t in jobs.working()] == [(2, api.TASK_STATE_READY)]
    assert "Run 1 was stopped" in jobs.events[-1]


def test_job_that_is_replaced_twice_has_failed(jobs):
    jobs.deploy(job(overlap="replace"))
    jobs.pass_time(125)
    assert not problems_of_service(jobs.store, jobs.row, jobs.now_ns)
    jobs.pass_time(240)
    (problem,) = problems_of_service(jobs.store, jobs.row, jobs.now_ns)
    assert (problem.episode, problem.is_warning) == (2, False)
    assert "the second in a row that didn't finish" in problem.text
    jobs.finish()
    assert not problems_of_service(jobs.store, jobs.row, jobs.now_ns)


def test_one_slow_run_or_replacing_by_hand_is_no_failure(jobs):
    jobs.deploy(job(overlap="replace"))
    jobs.pass_time(125)
    jobs.finish()
    jobs.pass_time(60)
    for _ in range(3):
        jobs.run_by_hand()
    assert not describe_schedule_problem(jobs.row)


def test_failing_run_is_retried_until_the_next_time(jobs):
    jobs.deploy(job())
    jobs.pass_time(60)
    jobs.finish(FAILED)
    jobs.pass_time(10)
    assert [(task.run, task.failures) for task in jobs.working()] == [(1, 1)]
    jobs.pass_time(50)
    assert [(task.run, task.failures) for task in jobs.working()] == [(2, 0)]
    (problem,) = problems_of_service(jobs.store, jobs.row, jobs.now_ns)
    assert problem.text.startswith("Run 1 failed")


@pytest.mark.parametrize("total", [1, None])
def test_run_without_a_node_blocks_no_repaired_run(jobs, total):
    nowhere = job(total=total)
    nowhere.task.placement.constraints.append("node.hostname==z")
    jobs.deploy(nowhere)
    jobs.pass_time(60)
    jobs.deploy(job(total=total))
    jobs.pass_time(60)
    assert jobs.row.schedule.previous_run.state == api.RUN_STATE_FAILED
    assert {task.run for task in jobs.running(jobs.row.id)} == {2}


def test_task_of_a_lost_node_starts_again_in_the_same_run(jobs):
    jobs.deploy(job("manual"))
    jobs.run_by_hand()
    jobs.say_goodbye(jobs.working()[0].node_id)
    jobs.pass_time(10)
    jobs.finish()
    assert (jobs.row.run.number, jobs.row.run.state) == (1, api.RUN_STATE_SUCCEEDED)


@pytest.mark.parametrize(("catch_up", "runs", "last"), [("1h", 1, "04:00"), ("10m", 0, "05:00")])
def test_missed_times_become_at_most_one_run(jobs, catch_up, runs, last):
    jobs.deploy(job("@hourly", catch_up=catch_up))
    jobs.set_clock("2027-01-01T05:30Z")
    jobs.fail_over()
    jobs.obey()
    assert jobs.row.run.number == runs
    assert f"01:00:00 UTC to 2027-01-01 {last}:00 UTC were missed" in describe_schedule(jobs.row)


def test_clock_that_is_set_back_repeats_no_run(jobs):
    jobs.deploy(job())
    jobs.pass_time(60)
    jobs.finish()
    jobs.set_clock("2027-01-01T00:00:30Z")
    jobs.pass_time(60)
    assert jobs.row.run.number == 1
    jobs.pass_time(30)
    assert jobs.row.run.number == 2


def test_clock_that_was_far_ahead_blocks_no_run(jobs):
    jobs.deploy(job(catch_up="0"))
    jobs.set_clock("2030-01-01T00:00:30Z")
    jobs.run()
    jobs.set_clock("2027-01-01T00:00:30Z")
    jobs.pass_time(30)
    assert jobs.row.run.number == 1
    assert "clock was ahead" in describe_schedule_problem(jobs.row)


@pytest.mark.parametrize("eve", ["2027-03-27", "2027-10-30"])
def test_daily_job_runs_once_when_the_clocks_change(jobs, eve):
    jobs.set_clock(f"{eve}T22:00Z")
    jobs.deploy(job("30 2 * * *", timezone="Europe/Berlin"))
    for _ in range(6 * 6):
        jobs.clock_set_s += 600
        jobs.fail_over()
        jobs.obey()
        jobs.finish()
    assert (jobs.row.run.number, describe_schedule_problem(jobs.row)) == (1, "")


def test_scaling_to_zero_suspends_the_job(jobs):
    jobs.deploy(job())
    jobs.pass_time(60)
    jobs.deploy(job(total=0))
    assert (jobs.row.run.state, jobs.working()) == (api.RUN_STATE_STOPPED, [])
    jobs.pass_time(130)
    jobs.deploy(job())
    assert (jobs.row.run.number, describe_schedule_problem(jobs.row)) == (1, "")


def test_run_by_hand_replaces_only_if_asked(jobs):
    jobs.deploy(job("manual"))
    jobs.run_by_hand()
    with pytest.raises(InvalidRequest, match="--replace"):
        jobs.run_by_hand()
    jobs.run_by_hand(replace=True)
    assert [task.run for task in jobs.working()] == [2]


def test_job_without_the_label_runs_once_like_any_job(jobs):
    jobs.deploy(job())
    plain = job()
    plain.annotations.labels.clear()
    jobs.deploy(plain)
    jobs.finish()
    jobs.pass_time(120)
    assert [task.status.state for task in jobs.store.tasks()] == [COMPLETE]


def test_new_code_runs_only_after_its_migration(jobs):
    def deploy(image: str) -> None:
        migrate, nightly = job(image=image), job(image=image)
        migrate.annotations.CopyFrom(api.Annotations(name="migrate"))
        nightly.depends_on.add(service_name="migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
        jobs.deploy(migrate, nightly)

    def end_migration(state: int) -> None:
        jobs.report(*jobs.running(jobs.store.service_by_name("migrate").id), state)

    def run_next() -> list[int]:
        jobs.pass_time(60)
        revisions = [task.revision for task in jobs.working()]
        jobs.finish()
        return revisions

    deploy("v1")
    assert run_next() == []
    end_migration(COMPLETE)
    assert run_next() == [1]
    deploy("v2")
    assert run_next() == [1]
    end_migration(COMPLETE)
    jobs.pass_time(5)
    deploy("v3")
    assert run_next() == [2]


def test_nobody_can_wait_for_a_scheduled_job_to_complete(jobs):
    web = SmallCluster.spec()
    web.annotations.name = "web"
    web.depends_on.add(service_name="job", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    with pytest.raises(InvalidRequest, match="depends_on"):
        jobs.deploy(job(), web)
    web.depends_on[0].condition = api.DEPENDENCY_CONDITION_STARTED
    jobs.deploy(job(), web)
    assert not jobs.store.service_by_name("web").held


def test_plan_shows_no_run(jobs):
    change = api.PlannedChange(create_service=api.CreateServiceRequest(spec=job("* * * * * *")))
    copy = Store.from_image(jobs.store.snapshot(0, 0, api.ConfState()))
    plan(copy, [change], jobs.ids, jobs.now_ns)
    assert copy.service_by_name("job")
    assert not copy.tasks()


def test_schedule_that_summer_time_always_skips_is_refused(jobs):
    with pytest.raises(InvalidRequest, match="Summer time skips"):
        jobs.deploy(job("* 2 25-31 3 */7", timezone="Europe/Berlin"))


def test_misplaced_labels_are_refused_or_warned_of(jobs):
    spec = job(timezone="UTC")
    del spec.annotations.labels["swarm.schedule"]
    with pytest.raises(InvalidRequest, match=r"needs the label swarm\.schedule"):
        jobs.deploy(spec)
    spec = job()
    spec.replicated.replicas = 1
    with pytest.raises(InvalidRequest, match="needs the mode replicated-job or global-job"):
        jobs.deploy(spec)
    spec.annotations.labels["swarm.cronjob.enable"] = "true"
    assert "swarm-cronjob" in find_warnings(jobs.store, spec)[0]


def test_failed_task_is_not_blamed_on_the_next_run(jobs):
    spec = job("manual", total=2)
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    jobs.deploy(spec)
    jobs.run_by_hand()
    jobs.finish()
    jobs.finish(FAILED)
    jobs.run_by_hand()
    (problem,) = problems_of_service(jobs.store, jobs.row, jobs.now_ns)
    assert problem.text.startswith("Run 1 failed")


def test_stopped_run_does_not_resolve_a_failure(jobs):
    jobs.deploy(job(overlap="replace"))
    jobs.pass_time(60)
    jobs.finish(FAILED)
    jobs.pass_time(180)
    assert describe_schedule_problem(jobs.row).startswith("Run 1 failed")
    jobs.finish()
    assert not describe_schedule_problem(jobs.row)


def test_global_run_waits_for_a_machine_that_reboots(jobs):
    jobs.deploy(job("manual", total=None))
    jobs.run_by_hand()
    jobs.obey()
    jobs.announce_shutdown("a")
    jobs.report(*jobs.store.tasks_of_node("a"), api.TASK_STATE_SHUTDOWN)
    jobs.say_goodbye("a")
    jobs.finish()
    assert jobs.row.run.state == api.RUN_STATE_RUNNING
    jobs.change_node("a", lambda row: row.description.ClearField("conditions"))
    jobs.revive("a")
    jobs.pass_time(2)
    jobs.obey()
    assert [task.node_id for task in jobs.working()] == ["a"]
    jobs.finish()
    assert jobs.row.run.state == api.RUN_STATE_SUCCEEDED


def miss_with_all_nodes_off(jobs) -> None:
    jobs.deploy(job("0 * * * *", total=None))
    for name in "ab":
        jobs.say_goodbye(name)
    jobs.set_clock("2027-01-01T01:00:01Z")
    jobs.fail_over()
    jobs.pass_time(30)
    assert jobs.row.run.state == api.RUN_STATE_RUNNING


def test_due_global_run_waits_for_the_first_node(jobs):
    miss_with_all_nodes_off(jobs)
    jobs.revive("a")
    jobs.obey()
    jobs.finish()
    assert (jobs.row.run.number, jobs.row.run.state) == (1, api.RUN_STATE_SUCCEEDED)


@pytest.mark.parametrize("is_removed", [True, False])
def test_global_run_fails_if_no_node_returns(jobs, is_removed):
    miss_with_all_nodes_off(jobs)
    for name in "ab" if is_removed else ():
        jobs.remove_node(name)
    if not is_removed:
        jobs.set_clock("2027-01-01T02:00:01Z")
    jobs.obey()
    assert jobs.row.schedule.failed_run.reason == "no node can run it"


def test_only_a_scheduled_job_can_be_run_by_hand():
    web, unscheduled = SmallCluster.spec(), job()
    web.annotations.name = "job"
    unscheduled.annotations.labels.clear()
    for spec, why in ((web, "isn't a job"), (unscheduled, "no schedule"), (job(total=0), "to 0")):
        jobs = Jobs()
        jobs.deploy(spec)
        with pytest.raises(InvalidRequest, match=why):
            jobs.run_by_hand()


def test_run_by_hand_obeys_the_overlap_label(jobs):
    jobs.deploy(job("manual", overlap="replace"))
    jobs.run_by_hand()
    jobs.run_by_hand()
    assert (jobs.row.run.number, len(jobs.working())) == (2, 1)


@pytest.mark.parametrize("total", [2, None])
def test_run_fails_once_its_other_replicas_have_ended(jobs, total):
    spec = job(total=total)
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    jobs.deploy(spec)
    jobs.run_by_hand()
    failed = jobs.working()[0]
    jobs.report(failed, FAILED)
    jobs.set_availability(failed.node_id, api.NODE_AVAILABILITY_PAUSE)
    jobs.set_clock("2027-01-01T00:01:01Z")
    jobs.obey()
    assert (jobs.row.run.number, jobs.row.run.state) == (1, api.RUN_STATE_RUNNING)
    jobs.finish()
    assert jobs.row.run.state == api.RUN_STATE_FAILED


def test_global_run_does_not_wait_for_a_drained_node(jobs):
    jobs.deploy(job(total=None))
    jobs.run_by_hand()
    jobs.set_availability("b", api.NODE_AVAILABILITY_DRAIN)
    jobs.finish()
    assert jobs.row.run.state == api.RUN_STATE_SUCCEEDED


@pytest.mark.parametrize(("total", "reason"), [(None, "is down"), (1, "no suitable node")])
def test_run_on_a_down_node_fails_when_the_next_is_due(jobs, total, reason):
    jobs.deploy(job(total=total))
    jobs.run_by_hand()
    for name in "ab":
        jobs.say_goodbye(name)
    jobs.set_clock("2027-01-01T00:01:01Z")
    jobs.obey()
    assert reason in jobs.row.schedule.previous_run.reason


def test_deployment_at_a_due_time_loses_no_run(jobs):
    jobs.deploy(job())
    jobs.set_clock("2027-01-01T00:01:01Z")
    jobs.deploy(job(image="v2"))
    assert [task.revision for task in jobs.working()] == [1]
    jobs.finish()
    jobs.pass_time(60)
    assert [task.revision for task in jobs.working()] == [2]


def test_removing_the_schedule_replaces_an_active_run(jobs):
    jobs.deploy(job())
    jobs.run_by_hand()
    plain = job(image="v2")
    plain.annotations.labels.clear()
    jobs.deploy(plain)
    assert [task.revision for task in jobs.working()] == [2]
    assert jobs.row.run == api.Run(number=1)


def test_job_removed_while_its_run_begins_is_forgotten(jobs):
    jobs.deploy(job())
    jobs.slow = True
    jobs.run_by_hand()
    jobs.deploy(job(image="v2"))
    jobs.remove_service(jobs.row.id)
    jobs.deliver()
    assert not jobs.store.tasks()


def test_late_completion_on_a_lost_node_ends_the_run(jobs):
    jobs.deploy(job())
    jobs.run_by_hand()
    (first,) = jobs.working()
    jobs.say_goodbye(first.node_id)
    jobs.report(first, COMPLETE)
    assert jobs.row.run.state == api.RUN_STATE_SUCCEEDED
