"""A manager that has lost its log returns only with a new Raft id."""

import shutil

from swarm import api
from tests.support.loopback.daemon_calls import is_worker
from tests.support.loopback.daemons import (
    Daemons,
    follower_of,
    settled,
)
from tests.support.waiting import until


def test_manager_without_log_needs_new_raft_id(daemons: Daemons) -> None:
    managers = daemons.cluster(3)
    lost = follower_of(managers)
    rest = [one for one in managers if one is not lost]
    old = lost.info().raft_id
    lost.kill()
    shutil.rmtree(lost.state_dir / "raft")
    lost.start()
    info = lost.info()
    assert info.state == api.LOCAL_NODE_STATE_ERROR
    assert "log is missing" in info.error
    assert f"demote {lost.name}" in info.error
    assert not info.raft_id
    assert not (lost.state_dir / "raft").exists()
    until(lambda: rest[0].nodes()[lost.name].manager.reachability == 1)
    # Following the advice in the error message solves the problem.
    rest[0].set_role(lost.name, manager=False)
    until(lambda: is_worker(lost))
    rest[0].set_role(lost.name, manager=True)
    until(lambda: settled(rest[0], 3, 3))
    assert lost.info().raft_id not in (0, old)
