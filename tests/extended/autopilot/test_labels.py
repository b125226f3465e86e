"""The same stack file behaves alike with swarmctl and with Docker's own client."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.client import Client
from swarm.model.services.updates import awaits_promotion
from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

STACK_FILE = """\
version: "3.8"
services:
  web:
    image: swarm/demo
    environment: [VERSION={version}]
    deploy:
      update_config: {{monitor: 1s}}
      labels:
        swarm.canary: "1"
        swarm.drill: accept
        swarm.autoscale.cpu: "0.5"
        swarm.autoscale.min: "3"
        swarm.autoscale.{max}: "4"
"""


@on_oci
@pytest.mark.parametrize("program", ["swarmctl", "docker"])
def test_labels_work_and_a_typo_changes_nothing(
    cluster: Cluster, sdk: Client, docker: DockerCli, tmp_path: Path, program: str
) -> None:
    def deploy(version: int, max_label: str = "max") -> tuple[int, str]:
        (tmp_path / "stack.yaml").write_text(STACK_FILE.format(version=version, max=max_label))
        run = docker.run if program == "docker" else cluster.run
        done = run("stack", "deploy", "--detach", "-c", str(tmp_path / "stack.yaml"), "shop")
        return done.returncode, done.stderr

    assert deploy(1)[0] == 0
    until(lambda: len(cluster.running("shop_web")) == 3, saying="the minimum runs")
    code, error = deploy(2, "mx")
    assert (code, "Did you mean swarm.autoscale.max?" in error) == (1, True)
    assert sdk.services.get("shop_web").service.revision == 1
    assert deploy(2)[0] == 0
    until(lambda: awaits_promotion(sdk.services.get("shop_web").service), saying="the canary")
    cluster.do("stack", "promote", "shop")
