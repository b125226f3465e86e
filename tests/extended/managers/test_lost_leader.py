"""A real leader is frozen, cut off, killed or demoted, in more ways than the gate tries."""

import secrets
import subprocess
import threading

import grpc

from swarm import api
from swarm.local import record
from tests.support.loopback.cluster import Clusters
from tests.support.loopback.daemon_calls import (
    create_from_spec,
    is_worker,
    processes,
    refused,
    script_spec,
    service_names,
)
from tests.support.loopback.daemons import (
    Daemon,
    Daemons,
    leader_of,
    settled,
)
from tests.support.needs import needs
from tests.support.waiting import until


def test_a_frozen_leader_and_a_frozen_worker(daemons: Daemons) -> None:
    *managers, worker = nodes = daemons.cluster(3, 1, detects_failures=True)
    leader = leader_of(managers)
    others = [one for one in managers if one is not leader]
    leader.create_service("web", 8)
    until(lambda: len(leader.running()) == 8)
    first = leader.running()
    safe = first - set(leader.task_pids())
    frozen = leader.pause()
    acknowledged: list[str] = []
    until(lambda: leader_of_running(others))
    for _ in range(5):
        name = f"w{secrets.token_hex(4)}"
        others[0].create_service(name, 0)
        acknowledged.append(name)
    until(lambda: others[0].nodes()[leader.name].node.status.state == api.NODE_STATE_DOWN)
    leader.resume(frozen)
    until(lambda: settled(others[0], 3, 4))
    assert leader_of(managers) in others
    assert set(acknowledged) <= service_names(leader)
    until(lambda: len(others[0].running()) == 8)
    until(lambda: set(processes(nodes)) == others[0].running(), saying="superseded ones stopped")
    # The frozen manager's agents reconnected in time, so none of their tasks was rescheduled.
    assert first & others[0].running() == safe
    frozen, superseded = worker.pause(), set(worker.task_pids())
    assert superseded
    until(lambda: others[0].nodes()[worker.name].node.status.state == api.NODE_STATE_DOWN)

    def replaced() -> bool:
        running = others[0].running()
        return len(running) == 8 and not running & superseded

    until(replaced)
    elsewhere = others[0].running()
    assert set(worker.task_pids()) == superseded
    worker.resume(frozen)
    until(lambda: others[0].nodes()[worker.name].node.status.state == api.NODE_STATE_READY)
    until(lambda: set(processes(nodes)) == others[0].running(), saying="superseded ones stopped")
    assert others[0].running() == elsewhere
    assert all(len(pids) == 1 for pids in processes(nodes).values())


def leader_of_running(managers: list[Daemon]) -> int:
    """Return the leader that all these managers agree on, if it is one of them."""
    infos = [one.info() for one in managers]
    leaders = {info.leader_raft_id for info in infos}
    own = {info.raft_id for info in infos}
    return next(iter(leaders)) if len(leaders) == 1 and leaders <= own else 0


def test_a_paused_leader_is_replaced_and_comes_back(clusters: Clusters) -> None:
    cluster = clusters.up(3, 0, detects_failures=True)
    leader = cluster.leader()
    cluster.do("local", "pause", leader)
    assert cluster.nodes()[leader]["State"] == "paused"
    assert cluster.leader() != leader
    cluster.do("service", "create", "--detach", "--name", "web", "--replicas", "0", "swarm/demo")
    cluster.do("local", "unpause", leader)
    assert cluster.nodes()[leader]["State"] == "running"
    until(lambda: all(row["ManagerStatus"] != "Unreachable" for row in cluster.rows("node", "ls")))


@needs("root", "nft")
def test_silently_partitioned_leader_is_replaced(clusters: Clusters) -> None:
    cluster = clusters.up(3, 0, detects_failures=True)
    leader = cluster.leader()
    cluster.do("local", "partition", leader)

    def deposed() -> bool:
        rows = {row["Hostname"]: row["ManagerStatus"] for row in cluster.rows("node", "ls")}
        return rows[leader] == "Unreachable" and "Leader" in rows.values()

    until(deposed)
    cluster.do("service", "create", "--detach", "--name", "web", "--replicas", "0", "swarm/demo")
    cluster.do("local", "heal")
    until(lambda: all(row["ManagerStatus"] != "Unreachable" for row in cluster.rows("node", "ls")))
    cluster.do("local", "partition", leader)
    block = record.load(cluster.folder).block
    table = "swarm_local_" + "_".join(block.split(".")[:3])
    assert table in nft_tables()
    cluster.do("local", "down")
    assert table not in nft_tables()


def nft_tables() -> str:
    return subprocess.run(["nft", "list", "tables"], capture_output=True, text=True).stdout


TICKS = "i=0; while :; do i=$((i+1)); echo tick $i; sleep 0.1; done"


def test_followed_logs_continue_after_leader_is_killed(daemons: Daemons) -> None:
    nodes = daemons.cluster(3, detects_failures=True)
    spec = script_spec("ticks", TICKS)
    spec.replicated.replicas = 3
    leader = leader_of(nodes)
    reader = next(node for node in nodes if node is not leader)
    create_from_spec(reader, spec)
    until(lambda: len(reader.running()) == 3)
    on_survivors = {task.id for task in reader.tasks() if task.node_id != leader.info().node_id}
    lines: dict[str, list[int]] = {}
    stream = reader.control.ServiceLogs(
        api.ServiceLogsRequest(
            references=["ticks"],
            options=api.LogOptions(follow=True, tail=-1, stdout=True, stderr=True),
        )
    )

    def read() -> None:
        try:
            for answer in stream:
                for line in answer.lines:
                    number = int(line.data.split()[-1])
                    lines.setdefault(line.task_id, []).append(number)
        except grpc.RpcError:
            pass  # The test cancels the stream when it is done.

    thread = threading.Thread(target=read)
    thread.start()
    try:
        until(lambda: len(lines) == 3)
        leader.stop_hard()
        seen = {task: len(lines[task]) for task in on_survivors}
        until(lambda: all(len(lines[task]) > seen[task] + 100 for task in on_survivors))
        # The dead leader's task is rescheduled, and its replacement's log is followed
        # automatically.
        until(lambda: len(lines) == 4)
    finally:
        stream.cancel()
        thread.join()
    for task in on_survivors:
        assert lines[task] == list(range(1, len(lines[task]) + 1)), "none lost, none twice"


def test_the_leader_is_demoted_and_its_tasks_stay(daemons: Daemons) -> None:
    managers = daemons.cluster(3, detects_failures=True)
    leader = leader_of(managers)
    leader.create_service("web", 6)
    until(lambda: len(leader.running()) == 6)
    tasks, processes = leader.running(), leader.task_pids()
    assert processes
    leader.set_role(leader.name, manager=False)
    others = [one for one in managers if one is not leader]
    until(lambda: is_worker(leader))
    until(lambda: settled(others[0], 2, 3))
    assert leader_of(others) in others
    assert others[0].running() == tasks
    assert leader.task_pids() == processes
    # Demote the new leader too, which leaves a single manager.
    leader = leader_of(others)
    leader.set_role(leader.name, manager=False)
    (last,) = (one for one in others if one is not leader)
    until(lambda: is_worker(leader))
    until(lambda: settled(last, 1, 3))
    assert last.running() == tasks
    assert "last manager" in refused(last.set_role, last.name, manager=False)
