"""Tests for autolocked managers, using real daemons that are killed and restarted."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from swarm import api
from tests.support.daemons import Daemon, Daemons, follower_of
from tests.support.waiting import until

NEEDS_UNLOCKING = "Swarm is encrypted and needs to be unlocked before it can be used."


def swarmctl(node: Daemon, *words: str, typed: str = "") -> tuple[int, str]:
    """Run swarmctl against the node, and return its exit code and output."""
    done = subprocess.run(
        [sys.executable, "-m", "swarm.cli", "-H", f"unix://{node.socket}", *words],
        input=typed,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def unlock_key_of(node: Daemon, *flags: str) -> str:
    code, said = swarmctl(node, "swarm", "unlock-key", "-q", *flags)
    assert code == 0, said
    return said.strip()


def secrets_in(folder: Path) -> list[str]:
    """Return the files in the folder that contain an unencrypted key."""
    marks = (b"PRIVATE KEY", b"swarm-key-1", b"SWMKEY-")
    found: list[str] = []
    for place, _, names in os.walk(folder):
        for path in (Path(place, name) for name in names):
            with suppress(FileNotFoundError):  # The daemon may have just renamed the file.
                if path.is_file() and any(mark in path.read_bytes() for mark in marks):
                    found.append(str(path))
    return found


def test_locked_manager_waits_for_the_unlock_key(daemons: Daemons) -> None:
    node = daemons.new().start()
    code, said = swarmctl(node, "swarm", "init", "--autolock", "--dispatcher-heartbeat=30s")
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
    assert "Swarm: locked" in swarmctl(node, "info")[1]
    for words in ("service", "ls"), ("swarm", "init", "--force-new-cluster"):
        code, said = swarmctl(node, *words)
        assert code == 1
        assert NEEDS_UNLOCKING in said
    for wrong in "", "SWMKEY-1-nonsense", "SWMKEY-1-" + 43 * "A":
        code, said = swarmctl(node, "swarm", "unlock", typed=wrong)
        assert code == 1
        assert "swarm could not be unlocked: invalid key provided" in said

    assert swarmctl(node, "swarm", "unlock", typed=key + "\n") == (0, "")
    assert until(node.running) == {task}  # The task kept running while the manager was locked.
    assert "swarm is not locked" in swarmctl(node, "swarm", "unlock", typed=key)[1]
    assert not secrets_in(node.state_dir)

    # A locked node can leave the cluster without the key, which also stops its tasks.
    node.kill()
    node.start()
    node.leave(force=True)
    assert not [*(node.state_dir / "worker").glob("runtime/process/tasks/*")]
    code, said = swarmctl(node, "swarm", "init")
    assert code == 0, said


@pytest.mark.long
def test_autolock_setting_applies_to_every_manager(daemons: Daemons) -> None:
    nodes = daemons.cluster(3)
    assert all(secrets_in(node.state_dir) for node in nodes)
    assert "no unlock key is set" in swarmctl(nodes[0], "swarm", "unlock-key")[1]
    code, said = swarmctl(nodes[0], "swarm", "update", "--autolock")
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
    assert swarmctl(away, "swarm", "unlock", typed=new)[0] == 1
    assert swarmctl(away, "swarm", "unlock", typed=old) == (0, "")
    lock = away.state_dir / "autolock"
    with_old = lock.read_bytes()
    # The manager switches to the new key once it has caught up.
    until(lambda: lock.read_bytes() != with_old)
    away.terminate()
    away.start()
    assert swarmctl(away, "swarm", "unlock", typed=new) == (0, "")

    # Demoting the manager removes its lock file.
    here[0].set_role(away.name, manager=False)
    until(lambda: not lock.exists())
    assert secrets_in(away.state_dir)
    away.kill()
    away.start()
    assert away.info().state != api.LOCAL_NODE_STATE_LOCKED

    assert swarmctl(here[0], "swarm", "update", "--autolock=false")[0] == 0
    until(lambda: not any((node.state_dir / "autolock").exists() for node in here))
    assert all(secrets_in(node.state_dir) for node in here)
    here[0].kill()
    here[0].start()
    until(here[0].nodes)


@pytest.mark.long
def test_a_manager_that_finds_no_others_stays_locked(daemons: Daemons) -> None:
    """The manager's local state may be older than the decision to enable autolock."""
    nodes = daemons.cluster(2)
    assert swarmctl(nodes[0], "swarm", "update", "--autolock")[0] == 0
    key = unlock_key_of(nodes[0])
    until(lambda: not any(secrets_in(node.state_dir) for node in nodes))
    for node in nodes:
        node.kill()
    alone = nodes[0].start()
    for _ in range(2):
        assert swarmctl(alone, "swarm", "unlock", typed=key) == (0, "")
        assert not secrets_in(alone.state_dir)
        alone.terminate()
        assert not secrets_in(alone.state_dir)
        alone.start()
