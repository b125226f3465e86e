"""Tests for autolocked managers, using real daemons that are killed and restarted."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from swarm import api
from tests.support.loopback.daemons import Daemon, Daemons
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
