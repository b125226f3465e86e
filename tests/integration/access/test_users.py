"""A user's token works from another machine until it is revoked, and the audit log shows it."""

import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from swarm.cli.main import main
from swarm.client import contexts
from swarm.client.tokens import read_token
from tests.support.loopback.cluster import Cluster
from tests.support.needs import needs

Swarmctl = Callable[..., tuple[int, str, str]]


@pytest.fixture
def swarmctl(cluster: Cluster, tmp_path: Path, monkeypatch, capfd) -> Swarmctl:
    """Return a function that runs swarmctl with only a token, or on a manager's socket."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_HOST", raising=False)

    def run(line: str, token: str = "") -> tuple[int, str, str]:
        monkeypatch.setenv("SWARM_TOKEN", token)
        code = main([*(() if token else ("-H", cluster.hosts()[0])), *line.split()])
        return (code, *capfd.readouterr())

    return run


def test_token_works_until_it_is_revoked(swarmctl: Swarmctl) -> None:
    ann = swarmctl("user create ann --role admin")[1].strip()
    assert swarmctl("whoami", ann)[1].startswith("User:    ann\nRights:  admin\n")
    assert "Run the command on that machine" in swarmctl("init", ann)[2]
    bob = swarmctl("user create bob --role viewer --stack shop", ann)[1].strip()
    laptop = swarmctl("user token create bob --expiry 48h --description laptop", ann)[1].strip()
    assert swarmctl("user rm ann", bob)[0] == 1

    assert swarmctl("user update bob --role deployer --publish-add 80-89", ann)[0] == 0
    assert "deployer of shop with ports 80-89" in swarmctl("whoami", bob)[1]
    assert "has no such entry" in swarmctl("user update bob --publish-rm 80", ann)[2]

    first, _ = swarmctl("user token ls -q bob", ann)[1].split()
    assert swarmctl(f"user token rm {first}", ann)[0] == 0
    revoked = "Error: Your token has been revoked. Ask an admin for a new one."
    assert swarmctl("whoami", bob) == (1, "", f"{revoked}\n")
    assert swarmctl("whoami", laptop)[0] == 0
    assert laptop[9:40] not in "".join(swarmctl(f"user inspect {laptop}", ann)[1:])

    assert swarmctl("user rm bob ann", ann)[0] == 0
    assert swarmctl("info", ann)[0] == 1
    rows = map(json.loads, swarmctl("audit --user ann --format json")[1].splitlines())
    assert [row["Action"] for row in rows if row["Result"] == "ok"][-6:] == [
        *("user create", "user token create", "user update", "user token rm"),
        *("user rm", "user rm"),
    ]


def test_viewer_revokes_only_own_tokens(swarmctl: Swarmctl) -> None:
    kim = swarmctl("user create kim --role viewer")[1].strip()
    swarmctl("user token create kim")
    swarmctl("user create lee --role viewer")
    [foreign] = swarmctl("user token ls -q lee")[1].split()
    assert "may not revoke another user's" in swarmctl(f"user token rm {foreign}", kim)[2]
    assert "You have no token" in swarmctl(f"user token rm {foreign[:12]}", kim)[2]
    assert swarmctl("user token ls lee", kim)[0] == 1

    in_use, other = swarmctl("user token ls -q", kim)[1].split()
    assert swarmctl(f"user token rm {in_use} {other}", kim) == (0, f"{other}\n{in_use}\n", "")
    assert "has been revoked" in swarmctl("whoami", kim)[2]
    assert f"token {in_use} removed" in swarmctl("audit --user kim --format json")[1]
    swarmctl("user rm kim lee")


def test_viewer_sees_other_stacks_without_their_settings(swarmctl: Swarmctl) -> None:
    eve = swarmctl("user create eve --role viewer --stack shop")[1].strip()
    for name in ("shop_web", "bank_db"):
        swarmctl(f"service create -d --name {name} --replicas 0 -e KEY=hunter2 swarm/demo")
        shown = swarmctl(f"service inspect {name}", eve)[1]
        assert name in shown
        assert ("hunter2" in shown) == (name == "shop_web")
    assert "User eve may not read the logs" in swarmctl("service logs bank_db", eve)[2]
    assert "needs the role deployer" in swarmctl("service rm shop_web", eve)[2]
    swarmctl("user rm eve")


@needs("root")
def test_context_stays_its_users_after_sudo(swarmctl: Swarmctl) -> None:
    token = swarmctl("user create sue --role viewer")[1].strip()
    folder = contexts.contexts_dir(os.environ) / "home"
    folder.mkdir(parents=True)
    (folder / contexts.META_FILE).write_text("{}")
    (folder / contexts.TOKEN_FILE).write_text(token)
    os.chown(folder, 1000, 1000)
    contexts.save_token(os.environ, "home", read_token(token, "sue"), ["192.0.2.1:2378"])
    assert (folder / contexts.TOKEN_FILE).stat().st_uid == 1000
