"""A daemon stops, and reports a lost quorum, within the promised time."""

import os
import threading
import time

from swarm import api
from tests.support.loopback.daemon_calls import processes, refused, service_names
from tests.support.loopback.daemons import Daemons, leader_of, settled
from tests.support.waiting import until


def test_sigterm_exits_quickly_and_transfers_leadership(daemons: Daemons) -> None:
    *managers, worker = nodes = daemons.cluster(3, 1, detects_failures=True)
    managers[0].create_service("web", 4)
    until(lambda: len(managers[0].running()) == 4)
    tasks, before = managers[0].running(), processes(nodes)
    leader = leader_of(managers)
    others = [one for one in managers if one is not leader]
    family = leader.family()
    ended: list[tuple[int, float]] = []
    thread = threading.Thread(target=lambda: ended.append(leader.terminate()))
    began = time.monotonic()
    thread.start()
    others[0].create_service("during", 0, timeout=5)
    assert time.monotonic() - began < 1.5
    thread.join()
    ended += [node.terminate() for node in (worker, *others)]
    assert "leadership is handed over" in leader.log()
    assert [code for code, _ in ended] == [0, 0, 0, 0]
    assert max(seconds for _, seconds in ended) < 3
    assert not [pid for pid in family if is_alive_pid(pid)]
    assert processes(nodes) == before
    for node in nodes:
        node.launch()
    leader = leader_of(managers)
    until(lambda: settled(leader, 3, 4), 30)
    until(lambda: leader.running() == tasks)
    assert "during" in service_names(leader)


def is_alive_pid(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_single_node_exits_quickly_on_sigterm(daemons: Daemons) -> None:
    for node in (daemons.new().start(), daemons.cluster(1)[0]):
        code, seconds = node.terminate()
        assert code == 0
        assert seconds < 2
        assert "SIGTERM: swarmd ends" in node.log()


def test_lost_quorum_is_reported_and_tasks_keep_running(daemons: Daemons) -> None:
    managers = daemons.cluster(3, detects_failures=True)
    managers[0].create_service("web", 3)
    until(lambda: len(managers[0].running()) == 3)
    tasks, before = managers[0].running(), processes(managers)
    alone = managers[0]
    for node in managers[1:]:
        node.kill()
    until(lambda: not alone.info().leader_raft_id)
    for call in (
        lambda: alone.create_service("no", 1, timeout=1),
        lambda: alone.nodes(),  # This call has a long timeout, unlike the others.
        lambda: alone.control.ListServices(api.ListServicesRequest(), timeout=1),
        lambda: alone.control.JoinTokens(api.JoinTokensRequest(), timeout=1),
        lambda: alone.control.GetNode(api.GetNodeRequest(reference="self"), timeout=1),
    ):
        began = time.monotonic()
        assert "does not have a leader" in refused(call)
        assert time.monotonic() - began < 8
    assert processes(managers) == before
    for node in managers[1:]:
        node.launch()
    until(lambda: settled(alone, 3, 3), 30)
    until(lambda: alone.running() == tasks)
    assert processes(managers) == before
    assert service_names(alone) == {"web"}


def test_missing_runtime_is_reported(daemons: Daemons) -> None:
    """The node still acts as a manager, and restarts its agent until a runtime works."""
    os.environ["DOCKER_HOST"] = f"unix://{daemons.folder}/none.sock"
    try:
        node = daemons.new(runtime="docker").start()
    finally:
        del os.environ["DOCKER_HOST"]
    node.init()
    until(lambda: "docker" in node.info().error)
    info = node.info()
    assert "docker" in info.runtime_reason
    assert info.state == api.LOCAL_NODE_STATE_ACTIVE
    assert node.nodes()["n1"].node.status.state != 2
    code, seconds = node.terminate()
    assert code == 0
    assert seconds < 3
    assert node.log().count("The agent can't work") == 1
