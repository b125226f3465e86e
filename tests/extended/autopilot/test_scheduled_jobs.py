"""A scheduled job in a stack, on a real cluster."""

from pathlib import Path

from swarm import api
from swarm.client import Client
from swarm.model.services.schedules import last_ended_run
from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

pytestmark = on_oci

FILE = """
services:
  report:
    image: swarm/demo
    command: sh -c 'echo the report is ready; exit {code}'
    deploy:
      mode: replicated-job
      restart_policy: {{condition: none}}
      labels: {{swarm.schedule: "{schedule}", swarm.schedule.timezone: Europe/Berlin}}
"""


def test_job_runs_by_hand_and_on_its_schedule(cluster: Cluster, sdk: Client, tmp_path: Path):
    def deploy(schedule: str, code: int) -> str:
        (tmp_path / "stack.yaml").write_text(FILE.format(schedule=schedule, code=code))
        return cluster.do("stack", "deploy", "-c", str(tmp_path / "stack.yaml"), "shop")

    deploy("0 0 29 2 *", code=3)
    assert "The next run is at" in cluster.do("explain", "service", "shop_report")
    assert not sdk.tasks.list()
    failed = cluster.run("service", "run", "shop_report")
    assert failed.returncode == 1
    assert "Run 1 failed" in failed.stderr
    assert "the report is ready" in failed.stderr
    (row,) = cluster.rows("service", "ls")
    assert "last run failed" in row["Replicas"]
    assert "next in" in row["Replicas"]

    deploy("* * * * * *", code=0)
    until(
        lambda: (
            last_ended_run(sdk.services.get("shop_report").service).state == api.RUN_STATE_SUCCEEDED
        )
    )
    deploy("manual", code=0)
    assert "succeeded" in cluster.do("service", "run", "--replace", "shop_report")
