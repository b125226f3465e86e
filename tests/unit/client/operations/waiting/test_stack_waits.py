"""A command that has restarted a stack ends only when the new tasks have lasted."""

from unittest.mock import Mock

from swarm import api
from swarm.client.operations.waiting.health import wait_for_stack
from tests.support.cores.releases import ReleaseCluster, spec
from tests.support.cores.verdicts import check_stack


def test_restart_waits_for_the_trial_of_its_tasks(monkeypatch):
    cluster, answers = ReleaseCluster(), list[api.CheckHealthResponse]()
    cluster.deploy(spec("web", "v1"), seconds=1)

    def check_health(_request) -> api.CheckHealthResponse:
        answers.append(check_stack(cluster, "shop"))
        cluster.pass_time(1)
        return answers[-1]

    monkeypatch.setattr("time.sleep", lambda _: None)
    wait_for_stack(Mock(cluster=Mock(check_health=check_health)), "shop")
    reasons = ["long enough" in answer.result.reason for answer in answers]
    assert (reasons[0], reasons[-1]) == (True, False)
