"""The deployers' common cgroup with systemd and cgroup v2."""

from tests.support.vms.vagrant import Machine


def test_limits_survive_a_reload_of_systemd(manager: Machine, node: Machine) -> None:
    stack = f"""services:
      web:
        image: swarm/demo
        deploy:
          placement: {{constraints: [node.hostname=={node.name}]}}
          resources: {{limits: {{memory: 64M, pids: 50}}}}"""
    deploy = """token=$(swarmctl user create ci$$ --role deployer --stack team)
        SWARM_TOKEN=$token swarmctl stack deploy -q -c - team"""
    manager.run(deploy, stdin=stack.encode())
    # systemd writes its own values only when the next unit starts.
    pids, memory, *own = node.run("""systemctl daemon-reload
        systemd-run --quiet --wait --property CPUQuota=50% true
        cd /sys/fs/cgroup/swarm_deployers.slice
        cat pids.max memory.max */pids.max */memory.max""").split()
    assert "max" not in (pids, memory)
    assert own == ["50", str(64 << 20)]
    manager.await_output("swarmctl stats --no-stream", "/ 64MiB")
