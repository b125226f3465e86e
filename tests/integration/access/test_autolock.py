"""Tests for autolocked managers, using real daemons that are killed and restarted."""

from swarm import api
from tests.support.loopback.daemon_calls import secrets_in, try_swarmctl, unlock_key_of
from tests.support.loopback.daemons import Daemons
from tests.support.waiting import until

NEEDS_UNLOCKING = "Swarm is encrypted and needs to be unlocked before it can be used."


def test_locked_manager_waits_for_the_unlock_key(daemons: Daemons) -> None:
    node = daemons.new().start()
    code, said = try_swarmctl(node, "swarm", "init", "--autolock", "--dispatcher-heartbeat=30s")
    assert code == 0, said
    key = unlock_key_of(node)
    assert key.startswith("SWMKEY-1-")
    assert key in said
    assert not secrets_in(node.state_dir)
    node.create_service("web", 1)
    (task,) = until(node.running)

    node.kill()
    node.start()
    assert node.info().state == api.LOCAL_NODE_STATE_LOCKED
    assert "Swarm: locked" in try_swarmctl(node, "info")[1]
    for words in ("service", "ls"), ("swarm", "init", "--force-new-cluster"):
        code, said = try_swarmctl(node, *words)
        assert code == 1
        assert NEEDS_UNLOCKING in said
    for wrong in "", "SWMKEY-1-nonsense", "SWMKEY-1-" + 43 * "A":
        code, said = try_swarmctl(node, "swarm", "unlock", typed=wrong)
        assert code == 1
        assert "swarm could not be unlocked: invalid key provided" in said

    assert try_swarmctl(node, "swarm", "unlock", typed=key + "\n") == (0, "")
    assert until(node.running) == {task}  # The task kept running while the manager was locked.
    assert "swarm is not locked" in try_swarmctl(node, "swarm", "unlock", typed=key)[1]
    assert not secrets_in(node.state_dir)

    # A locked node can leave the cluster without the key, which also stops its tasks.
    node.kill()
    node.start()
    node.leave(force=True)
    assert not [*(node.state_dir / "worker").glob("runtime/process/tasks/*")]
    code, said = try_swarmctl(node, "swarm", "init")
    assert code == 0, said
