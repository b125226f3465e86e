"""Autolock in a cluster of several managers."""

from swarm import api
from tests.support.loopback.daemon_calls import secrets_in, try_swarmctl, unlock_key_of
from tests.support.loopback.daemons import Daemons, follower_of
from tests.support.waiting import until


def test_autolock_setting_applies_to_every_manager(daemons: Daemons) -> None:
    nodes = daemons.cluster(3)
    assert all(secrets_in(node.state_dir) for node in nodes)
    assert "no unlock key is set" in try_swarmctl(nodes[0], "swarm", "unlock-key")[1]
    code, said = try_swarmctl(nodes[0], "swarm", "update", "--autolock")
    assert code == 0, said
    old = unlock_key_of(nodes[1])
    assert old in said
    until(lambda: not any(secrets_in(node.state_dir) for node in nodes))

    # A manager that was down during a key rotation is unlocked with the old key.
    away = follower_of(nodes)
    away.terminate()
    here = [node for node in nodes if node is not away]
    new = unlock_key_of(here[0], "--rotate")
    assert new != old
    away.start()
    assert try_swarmctl(away, "swarm", "unlock", typed=new)[0] == 1
    assert try_swarmctl(away, "swarm", "unlock", typed=old) == (0, "")
    lock = away.state_dir / "autolock"
    with_old = lock.read_bytes()
    # The manager switches to the new key once it has caught up.
    until(lambda: lock.read_bytes() != with_old)
    away.terminate()
    away.start()
    assert try_swarmctl(away, "swarm", "unlock", typed=new) == (0, "")

    # Demoting the manager removes its lock file.
    here[0].set_role(away.name, manager=False)
    until(lambda: not lock.exists())
    assert secrets_in(away.state_dir)
    away.kill()
    away.start()
    assert away.info().state != api.LOCAL_NODE_STATE_LOCKED

    assert try_swarmctl(here[0], "swarm", "update", "--autolock=false")[0] == 0
    until(lambda: not any((node.state_dir / "autolock").exists() for node in here))
    assert all(secrets_in(node.state_dir) for node in here)
    here[0].kill()
    here[0].start()
    until(here[0].nodes)


def test_a_manager_that_finds_no_others_stays_locked(daemons: Daemons) -> None:
    """The manager's local state may be older than the decision to enable autolock."""
    nodes = daemons.cluster(2)
    assert try_swarmctl(nodes[0], "swarm", "update", "--autolock")[0] == 0
    key = unlock_key_of(nodes[0])
    until(lambda: not any(secrets_in(node.state_dir) for node in nodes))
    for node in nodes:
        node.kill()
    alone = nodes[0].start()
    for _ in range(2):
        assert try_swarmctl(alone, "swarm", "unlock", typed=key) == (0, "")
        assert not secrets_in(alone.state_dir)
        alone.terminate()
        assert not secrets_in(alone.state_dir)
        alone.start()
