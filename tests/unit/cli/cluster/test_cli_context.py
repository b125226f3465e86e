"""Tests for `swarmctl context` and for how commands choose their managers."""

import io
import json
import os
from pathlib import Path

import pytest

from swarm import api
from swarm.client.contexts import find_managers
from swarm.client.errors import InvalidTokenError
from swarm.security.user_tokens import format_token

CREDENTIALS = api.Credentials(key_pem=b"key", certificate_pem=b"cert", manager_addresses=["m:1"])
TOKEN = format_token(CREDENTIALS)


@pytest.fixture
def home(tmp_path: Path, manager, cluster, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide the home folder of a user who has no manager configured."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_HOST")
    monkeypatch.delenv("SWARM_TOKEN", raising=False)
    cluster.create(api.ServiceSpec(annotations=api.Annotations(name="web")))
    return tmp_path


def test_context_is_used_if_no_host_is_given(home, manager, swarmctl, monkeypatch) -> None:
    made = swarmctl("context", "create", "prod", "--docker", f"host={manager.host}")
    assert (made.code, made.out) == (0, "prod\n")
    form = ("service", "ls", "--format", "{{.Name}}")
    assert swarmctl("--context", "prod", *form).out == "web\n"
    assert swarmctl("context", "use", "prod").err == 'Current context is now "prod"\n'
    assert swarmctl(*form).out == "web\n"
    assert swarmctl("-H", "unix:///nosuch.sock", *form).code == 1, "what is typed goes before"
    monkeypatch.setenv("SWARM_CONTEXT", "nosuch")
    assert 'context "nosuch": context not found' in swarmctl(*form).err
    monkeypatch.setenv("SWARM_HOST", "unix:///nosuch.sock")
    assert swarmctl(*form).code == 1
    assert "SWARM_HOST overrides the active context" in swarmctl("context", "use", "prod").err
    both = swarmctl("-H", manager.host, "-c", "prod", *form)
    assert both.err == "conflicting options: cannot specify both --host and --context\n"


def test_contexts_are_listed_and_removed(home, swarmctl) -> None:
    words = ("context", "create", "eu", "--description", "Europe", "--docker")
    assert swarmctl(*words, "host=a:1,host=b").code == 0
    assert swarmctl(*words, "host=a").err == 'context "eu" already exists\n'
    swarmctl("context", "use", "eu")
    assert swarmctl("context", "show").out == "eu\n"
    assert swarmctl("context", "ls", "-q").out == "default\neu\n"
    header, _, shown = swarmctl("context", "ls").out.splitlines()
    assert header.split() == ["NAME", "DESCRIPTION", "ENDPOINT", "ERROR"]
    assert shown.split() == ["eu", "*", "Europe", "a:1,b"]
    last = swarmctl("context", "ls", "--format", "json").out.splitlines()[1]
    assert json.loads(last)["Current"] is True
    assert "is in use, set -f flag" in swarmctl("context", "rm", "eu").err
    assert swarmctl("context", "rm", "-f", "eu").out == "eu\n"
    assert swarmctl("context", "show").out == "default\n"


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("default", "--docker", "host=a"), '"default" is a reserved context name'),
        (("../x", "--docker", "host=a"), 'context name "../x" is invalid'),
        (("eu",), "No cluster is given"),
        (("eu", "--docker", "skip-tls-verify=true"), "skip-tls-verify: unrecognized config key"),
    ],
)
def test_invalid_context_is_rejected(home, swarmctl, words, error) -> None:
    assert error in swarmctl("context", "create", *words).err
    assert swarmctl("context", "ls", "-q").out == "default\n"


def test_context_keeps_its_token_private(home, swarmctl, monkeypatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"password")))
    assert "must begin with SWMUSR-1-" in swarmctl("context", "create", "eu", "--token-stdin").err
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"{TOKEN}\n".encode())))
    assert swarmctl("context", "create", "eu", "--token-stdin").code == 0
    endpoints, credentials = find_managers(os.environ, (), "eu")
    assert ([endpoint.name for endpoint in endpoints], credentials) == (["m:1"], CREDENTIALS)
    assert (home / ".swarm/contexts/eu/token").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("variables", "hosts", "used"),
    [
        ({}, (), "m:1"),
        ({"SWARM_CONTEXT": "other"}, (), "m:1"),
        ({"SWARM_HOST": "outside:2"}, (), "outside:2"),
        ({"SWARM_HOST": "unix:///admin.sock"}, (), "m:1"),
        ({}, ("unix:///admin.sock",), "unix:///admin.sock"),
    ],
)
def test_token_names_the_managers_unless_the_user_does(variables, hosts, used) -> None:
    endpoints, _ = find_managers({"SWARM_TOKEN": TOKEN, **variables}, hosts)
    assert [endpoint.name for endpoint in endpoints] == [used]


@pytest.mark.parametrize(("token", "reason"), [("", "is empty"), ("SWMTKN-1-a", "a join token")])
def test_missing_token_does_not_fall_back_to_a_socket(token: str, reason: str) -> None:
    with pytest.raises(InvalidTokenError, match=reason):
        find_managers({"SWARM_TOKEN": token, "SWARM_HOST": "unix:///admin.sock"})


def test_each_damage_to_a_token_gives_one_clear_line() -> None:
    """A change to a bit that means nothing leaves the token valid."""
    places = range(len("SWMUSR-1-"), len(TOKEN) - 1)
    damaged = [TOKEN[:at] + ("A" if TOKEN[at] != "A" else "B") + TOKEN[at + 1 :] for at in places]
    for token in (*damaged, *(TOKEN[:at] for at in places), TOKEN.replace("A", "ä") + "ä"):
        try:
            assert find_managers({"SWARM_TOKEN": token})[1] == CREDENTIALS
        except InvalidTokenError as error:
            said = error.message
            assert said.startswith("SWARM_TOKEN: The token is damaged or incomplete. Copy")
