"""A scheduled job runs the code of its stack's last good release."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks.releases import check_job_is_decided
from swarm.manager.core.errors import InvalidRequest
from swarm.model.messages import copy_with
from swarm.model.services.schedules import describe_schedule
from swarm.model.snapshots import KEPT_RELEASES
from tests.support.cores.releases import SUCCEEDED, ReleaseCluster, job, spec


class Shop(ReleaseCluster):
    @property
    def job(self):
        return self.store.service_by_name("job")

    def release(self, web: str, code: str, times: str = "manual", **options) -> None:
        self.deploy(spec("web", web), job(times, code), **options)

    def run_job(self) -> str:
        """Start a run by hand, and return its image."""
        check_job_is_decided(self.store, self.job.id, self.now_ns)
        self.submit(service.run(self.store, self.job.id, self.now_ns, "ann", replace=True))
        self.pass_time(1)
        return self.images()["job"]


@pytest.fixture
def shop() -> Shop:
    cluster = Shop()
    cluster.release("v1", "one")
    return cluster


def test_job_keeps_the_good_code_until_a_release_succeeds(shop):
    for code in ("two", "three"):
        shop.release("bad", code)
        assert shop.run_job() == "one"
    assert "Run 2, with the code of release 1, started" in describe_schedule(shop.job)
    shop.release("v2", "four")
    assert (shop.run_job(), shop.job.run.kept_release) == ("four", 0)


def test_schedule_takes_the_good_code_too(shop):
    shop.release("bad", "two", "* * * * *", seconds=70)
    assert shop.images()["job"] == "one"


def test_unchanged_job_names_no_earlier_release(shop):
    shop.release("bad", "one")
    assert (shop.run_job(), shop.job.run.kept_release) == ("one", 0)


def test_update_of_only_the_job_takes_effect(shop):
    shop.release("bad", "two")
    shop.update(job("manual", "mended"))
    assert shop.run_job() == "mended"


def test_release_of_only_the_job_takes_effect(shop):
    shop.release("bad", "two")
    assert shop.change_service("job", "mended")
    assert shop.run_job() == "mended"


def test_new_placement_doesnt_bring_the_failed_code(shop):
    shop.release("bad", "two")
    placed = copy_with(shop.store.current_spec(shop.job.id))
    placed.task.placement.constraints.append("node.hostname!=z")
    shop.update(placed)
    assert shop.run_job() == "one"


def test_rollback_takes_effect_before_it_has_succeeded(shop):
    shop.release("v2", "two")
    shop.stuck_images.add("v1")
    shop.rollback()
    assert shop.run_job() == "one"


def test_run_by_hand_is_refused_while_the_release_is_open(shop):
    shop.stuck_images.add("v2")
    shop.release("v2", "two", seconds=1)
    with pytest.raises(InvalidRequest, match="Release 2 changes the job job"):
        shop.run_job()


def test_new_job_of_a_failed_release_runs_only_when_asked():
    shop = Shop()
    shop.deploy(spec("web"))
    shop.release("bad", "one", "* * * * *", seconds=70)
    assert "job" not in shop.images()
    assert "skipped, because release 2 hasn't succeeded" in describe_schedule(shop.job)
    assert shop.run_job() == "one"
    shop.release("bad", "two", "* * * * *")
    assert shop.run_job() == "one"


def fail_and_mend(shop: Shop) -> None:
    """Let a release with the job's code "two" roll back, and then update only web."""
    undoes = api.UpdateConfig(parallelism=1, failure_action=api.UPDATE_FAILURE_ACTION_ROLLBACK)
    shop.deploy(spec("web", "bad", update=undoes), job("manual", "two"))
    number = shop.change_service("web", "v3")
    assert shop.results()[number] == SUCCEEDED


def test_update_of_another_service_proves_no_code(shop):
    fail_and_mend(shop)
    assert shop.run_job() == "one"
    for number in range(KEPT_RELEASES):
        shop.change_service("web", f"v{number + 4}")
    assert shop.run_job() == "one"
    shop.release("bad", "three")
    assert shop.run_job() == "one"
    shop.rollback()
    assert shop.run_job() == "one"


def test_deployment_of_the_mended_stack_proves_the_code(shop):
    fail_and_mend(shop)
    shop.deploy(*(copy_with(shop.store.current_spec(row.id)) for row in shop.store.services()))
    assert shop.run_job() == "two"


def test_update_of_another_service_starts_no_new_job():
    shop = Shop()
    shop.deploy(spec("web"))
    shop.release("bad", "one", "* * * * *")
    shop.change_service("web", "v3")
    shop.pass_time(70)
    assert "job" not in shop.images()
    shop.release("v3", "one", "* * * * *", seconds=80)
    assert shop.images()["job"] == "one"


def test_update_during_a_trial_keeps_the_new_code(shop):
    shop.release("v2", "two", seconds=1)
    shop.change_service("web", "v3")
    assert shop.run_job() == "two"
