"""Features that need a machine's own kernel or services."""

from collections.abc import Generator

import pytest

from tests.support.vms.vagrant import Machine, eventually

CAP_SYS_MODULE = 16
MIN_TTL = "/sys/kernel/mm/lru_gen/min_ttl_ms"


def check_replicas_serve(manager: Machine, worker: Machine) -> None:
    for entry in (manager, worker):
        for node in (manager, worker):
            entry.await_page(8080, f"node: {node.name}")


def test_replicas_serve_through_both_machines(manager: Machine, worker: Machine) -> None:
    manager.run("swarmctl service create -q --name web --replicas 3 -p 8080:8000 swarm/demo")
    check_replicas_serve(manager, worker)
    assert "web." in worker.run("docker ps")


def test_container_gets_limits_and_sys_module(manager: Machine, node: Machine) -> None:
    limits = "--limit-cpu 0.5 --limit-memory 64M --limit-pids 50"
    manager.create_service("vpn", node, f"{limits} --cap-add SYS_MODULE")
    script = "cd /sys/fs/cgroup; cat cpu.max memory.max pids.max; grep CapEff /proc/1/status"
    *values, capabilities = manager.run(f"swarmctl exec vpn sh -c '{script}'").splitlines()
    assert values == ["50000 100000", str(64 << 20), "50"]
    assert int(capabilities.split()[1], 16) & 1 << CAP_SYS_MODULE


def test_restore_brings_back_a_volume(manager: Machine, node: Machine, other: Machine) -> None:
    # Kept machines still have the targets of earlier runs.
    name = node.run("echo db$$")
    manager.run(f"""echo a-long-password >password
        swarmctl backup target add --password-file password {name} node:{other.name}""")
    labels = f"--label swarm.backup={name} --label swarm.snapshot.max-pause=1m"
    manager.create_service(name, node, f"{labels} -p 8080:8000 --mount src={name},dst=/www/data")
    manager.run(f"""swarmctl exec {name} sh -c 'echo before >/www/data/row'
        swarmctl backup create {name}
        swarmctl exec {name} sh -c 'echo after >/www/data/row'""")
    node.await_page(8080, "after", "data/row")
    manager.run(f"swarmctl backup restore --force {name}")
    node.await_page(8080, "before", "data/row")


def test_networks_work_behind_firewalld(manager: Machine, worker: Machine) -> None:
    ports = ("2377-2378/tcp", "2382/tcp", "2377/udp", "8080/tcp")
    openings = " ".join(f"--add-port={port}" for port in ports)
    try:
        for node in (manager, worker):
            node.run(f"firewall-offline-cmd {openings}; systemctl start firewalld")
        manager.run("swarmctl service create -q --name web --replicas 2 -p 8080:8000 swarm/demo")
        check_replicas_serve(manager, worker)
        for node in (manager, worker):
            node.run("firewall-cmd --reload")
            node.await_output("firewall-cmd --get-zone-of-interface swarm0", "trusted")
        check_replicas_serve(manager, worker)
        for node in (manager, worker):
            manager.await_output(f"swarmctl exec web.1 nc -w 20 {node.address} 22", "OpenSSH")
    finally:
        for node in (manager, worker):
            node.run("systemctl stop firewalld")


def test_crun_runs_containers_without_runc(manager: Machine) -> None:
    tasks = "ls /var/lib/swarm/worker/runtime/oci/tasks"
    eventually(lambda: not manager.run(tasks), "runc's containers are gone")
    runc = manager.run("command -v runc")
    try:
        manager.run(f"mv {runc} {runc}.off; systemctl restart swarmd")
        manager.create_service("web", manager, "-p 8080:8000 --limit-memory 64M")
        manager.await_page(8080, manager.name)
        assert manager.run("swarmctl exec web cat /sys/fs/cgroup/memory.max") == str(64 << 20)
        manager.run("swarmctl service rm web")
        eventually(lambda: not manager.run(tasks), "crun's containers are gone")
    finally:
        manager.run(f"mv {runc}.off {runc}; systemctl restart swarmd")


@pytest.fixture
def thrashing_ends(node: Machine) -> Generator[None]:
    """Apply the how-to's remedy after four minutes, so that swarmd must first survive without it.

    A thrashing machine slows the leak down too, so its memory might never run out.
    """
    node.run(f"systemd-run -r --unit remedy sh -c 'sleep 240; echo 1000 >{MIN_TTL}'")
    yield
    node.run(f"systemctl stop remedy; echo 0 >{MIN_TTL}")


@pytest.mark.usefixtures("thrashing_ends")
def test_kernel_kills_only_the_leaking_container(manager: Machine, node: Machine) -> None:
    """The database is the largest process, so by default the kernel would choose it."""
    hold = "dd if=/dev/zero bs=600M count=1 | { head -c 1; exec demo; }"
    manager.create_service("db", node, "-p 8080:8000 --reserve-memory 700M", f"sh -c '{hold}'")
    assert node.run("cat /proc/$(systemctl show -P MainPID swarmd)/oom_score_adj") == "-500"
    page = eventually(lambda: node.fetch(8080), "the database has its memory")
    processes = "pgrep -x dd; systemctl show -P MainPID swarmd"
    before = node.run(f"dmesg --clear; {processes}")

    manager.create_service("leak", node, "-d --restart-condition none", "tail /dev/zero")
    # Docker 26 can miss the kernel's event, and then reports only the exit code.
    error = "exit (137): out of memory" if node is manager else "exit (137)"
    manager.await_output("swarmctl service ps --no-trunc leak", error)

    assert node.run("dmesg | grep -oP 'Killed process \\d+ \\K\\S+'") == "(tail)"
    assert node.run(processes) == before
    assert node.fetch(8080) == page


def test_docker_for_builds_stays_off(manager: Machine) -> None:
    manager.run("DEBIAN_FRONTEND=noninteractive dpkg --purge docker.io containerd")
    manager.run("/opt/swarm-source/deploy/packages; command -v dockerd")
    states = "systemctl show -P ActiveState docker.socket docker containerd"
    assert manager.run(states).split() == ["inactive"] * 3
    with manager.rebooting():
        pass
    assert manager.run(states).split() == ["inactive"] * 3
