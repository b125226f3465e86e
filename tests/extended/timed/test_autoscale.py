"""A service follows its load, whatever deployments and leaders come and go."""

import time
from pathlib import Path

from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until

DOWN_AFTER_S = 16
# Each task uses the percentage of a CPU that the test writes into a file. It compares its CPU time
# with the clock, so it also gets its share on a busy machine. Both count in hundredths of a second.
BURN = """
last= due=0
while :; do
  read percent </load/percent
  read up _ </proc/uptime
  now=${up%.*}${up#*.}
  due=$((due + (now - ${last:-$now}) * percent)) last=$now
  read _ _ _ _ _ _ _ _ _ _ _ _ _ user system child_user child_system _ </proc/$$/stat
  used=$((100 * (user + system + child_user + child_system)))
  [ $due -gt $((used + 3000)) ] && due=$((used + 3000))
  [ $used -ge $due ] && usleep 200000
done
"""
STACK = """
version: "3.8"
services:
  web:
    image: swarm/demo
    entrypoint: [sh, /load/burn]
    environment: {{RELEASE: "{release}"}}
    stop_grace_period: 0s
    volumes: ["{folder}:/load:ro"]
    deploy:
      placement: {{constraints: [node.role==worker]}}
      # Docker's client would add a missing order to the spec.
      update_config: {{parallelism: 0, monitor: 1s, order: stop-first}}
      rollback_config: {{parallelism: 0, monitor: 1s, order: stop-first}}
      labels:
        swarm.autoscale.cpu: "0.2"
        swarm.autoscale.max: "8"
        swarm.autoscale.down-after: {down_after_s}s
"""


def test_service_follows_its_load(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(3, 1, "oci")
    counts = [1]

    def set_percent(percent: int) -> None:
        (tmp_path / "next").write_text(f"{percent}\n")
        (tmp_path / "next").rename(tmp_path / "percent")

    def share_load(percent: int) -> int:
        """Share the load among the wanted replicas, and return their number."""
        count = client.services.get("shop_web").desired_tasks
        set_percent(percent // count)
        if count != counts[-1]:
            counts.append(count)
        return count

    def hold_load(seconds: float) -> None:
        end = time.monotonic() + seconds
        until(lambda: share_load(70) and time.monotonic() > end)

    def write_stack(release: int) -> str:
        text = STACK.format(release=release, folder=tmp_path, down_after_s=DOWN_AFTER_S)
        (tmp_path / "shop.yml").write_text(text)
        return str(tmp_path / "shop.yml")

    (tmp_path / "burn").write_text(BURN)
    set_percent(70)
    cluster.do("stack", "deploy", "-c", write_stack(1), "shop")
    with cluster.connect() as client:
        until(lambda: share_load(70) == 4, timeout_s=150)
        until(lambda: len(cluster.running("shop_web")) == 4)
        assert "Autoscaling chose 4 replicas" in cluster.do("explain", "service", "shop_web")

        # Docker's client waits for the count that it reads, and sends it back.
        docker = DockerCli(cluster.read_record().managers[0].docker_socket, tmp_path)
        assert "swarm.autoscale.min" in docker.run("service", "scale", "shop_web=1").stderr
        assert not docker.run("service", "update", "--quiet", "shop_web").stderr
        assert client.services.get("shop_web").service.revision == 1

        cluster.do("stack", "deploy", "-c", write_stack(2), "shop")
        assert len(cluster.running("shop_web")) == 4
        cluster.do("local", "kill", cluster.leader())
        hold_load(2.5 * DOWN_AFTER_S)
        assert counts in ([1, 2, 4], [1, 2, 3, 4])

        began = time.monotonic()
        until(lambda: share_load(0) < 4)
        # The latest sample under load may be half of `down-after` old.
        assert time.monotonic() - began > DOWN_AFTER_S / 2
        until(lambda: share_load(0) == len(cluster.running("shop_web")) == 1)
        cluster.do("service", "rollback", "shop_web")
        assert "RELEASE=1" in client.services.get("shop_web").spec.task.container.env
