"""swarmd restarts, and machines reboot or lose their power."""

from pathlib import Path

import pytest

from tests.support.vms.vagrant import Machine, eventually


@pytest.mark.usefixtures("postgres_image")
def test_reboot_stops_tasks_properly(manager: Machine, node: Machine, other: Machine) -> None:
    # Kept machines still have the volumes of earlier runs.
    stack = node.run("echo stack$$")
    compose = Path(__file__).with_name("stack.yaml").read_bytes()
    other.run(f"""mkdir /srv/{stack}
        echo '/srv *(rw,no_root_squash,no_subtree_check)' >/etc/exports
        systemctl start nfs-server""")
    variables = f"NODE={node.name} STACK={stack} FILE_SERVER={other.address}"
    manager.run(f"{variables} swarmctl stack deploy -d -c - {stack}", stdin=compose)
    logs = f"2>&1 swarmctl service logs --raw {stack}"
    node.await_page(8081, "started", "notes")
    node.await_page(8082, node.name)
    other.await_output(f"cat /srv/{stack}/notes", "started")
    manager.await_output(f"{logs}_job", "first run")
    manager.await_output(f"{logs}_postgres", "ready to accept connections")
    manager.run("swarmctl service create -q --name web --replicas 2 swarm/demo")
    nodes = "swarmctl service ps -f desired-state=running --format '{{.Node}}' web | sort | xargs"
    assert manager.run(nodes) == "manager-1 worker-1"

    with node.rebooting():
        if node is not manager:
            manager.await_output(nodes, "manager-1 manager-1")
            # The slow service still saves, so the replica didn't move because of a lost heartbeat.
            assert "Down" not in manager.run("swarmctl node ls")
            manager.await_output("swarmctl service ls -f name=web", "2/2")

    notes = eventually(lambda: node.fetch(8081, "notes"), "the slow service is back")
    assert notes.split() == ["started", "INT", "saved", "started"]
    other.await_output(f"cat /srv/{stack}/notes", "started\nsaved\nstarted")
    node.await_page(8082, node.name)
    manager.await_output(f"{logs}_job", "second run")
    manager.await_output(f"{logs}_postgres | grep -c 'ready to accept connections'", "2")
    log = manager.run(f"{logs}_postgres")
    assert "received fast shutdown request" in log
    assert "database system is shut down" in log
    assert "recovery" not in log
    journal = node.run("journalctl --boot -1 --unit docker --unit 'swarm*'")
    for complaint in ("Force shutdown daemon", "Unable to connect to plugin", "result 'timeout'"):
        assert complaint not in journal


def test_task_serves_while_swarmd_is_stopped(manager: Machine, node: Machine) -> None:
    manager.create_service("web", node, "-p 8080:8000")
    page = eventually(lambda: node.fetch(8080), "web answers")
    node.run("systemctl stop swarmd")
    try:
        assert node.fetch(8080) == page
        assert node.run(f"curl -fsS {node.address}:8080") == page
    finally:
        node.run("systemctl start swarmd")
    manager.await_output("swarmctl exec web echo reached", "reached")
    node.run("systemctl restart swarmd")
    manager.await_output("swarmctl exec web echo reached", "reached")
    assert node.fetch(8080) == page


def test_task_names_restart_after_power_cut(manager: Machine, node: Machine) -> None:
    node.run("sync")  # This protects the installation, but not the task's files.
    manager.create_service("web", node, "-p 8080:8000")
    node.host.run("./reach", "halt", node.name)
    node.host.run("vagrant", "up", node.name)
    node.await_page(8080, node.name)
    manager.await_output("swarmctl service ps --no-trunc web", "machine restarted")


def test_node_keeps_runc_when_docker_appears(manager: Machine) -> None:
    manager.create_service("db", manager, "--mount src=kept,dst=/data")
    manager.run("swarmctl exec db touch /data/row; swarmctl service rm db")
    tasks = "ls /var/lib/swarm/worker/runtime/oci/tasks"
    eventually(lambda: not manager.run(tasks), "all containers are gone")
    try:
        manager.run("systemctl start docker; systemctl restart swarmd")
        manager.create_service("db", manager, "--mount src=kept,dst=/data")
        assert manager.run("swarmctl exec db ls /data") == "row"
        assert not manager.run("docker ps -q")
    finally:
        manager.run("systemctl stop docker.socket docker containerd")
