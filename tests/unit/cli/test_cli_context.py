"""Tests for `swarmctl context` and for how commands choose their managers."""

import json
import os
from pathlib import Path

import pytest

from swarm import api
from swarm.client.contexts import find_managers


@pytest.fixture
def home(tmp_path: Path, manager, cluster, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide the home folder of a user who has no manager configured."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_HOST")
    monkeypatch.delenv("SWARM_CERT_PATH", raising=False)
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
        (("eu",), "No manager is given"),
        (("eu", "--docker", "skip-tls-verify=true"), "skip-tls-verify: unrecognized config key"),
        (("eu", "--docker", "host=a,ca=/nosuch"), "/nosuch: No such file or directory"),
    ],
)
def test_invalid_context_is_rejected(home, swarmctl, words, error) -> None:
    assert error in swarmctl("context", "create", *words).err
    assert swarmctl("context", "ls", "-q").out == "default\n"


def test_a_context_keeps_its_certificate(home, swarmctl) -> None:
    names = ("ca", "cert", "key")
    for name in names:
        (home / name).write_text(name)
    files = ",".join(f"{name}={home / name}" for name in names)
    assert swarmctl("context", "create", "eu", "--docker", f"host=a,{files}").code == 0
    endpoints, found = find_managers(os.environ, (), "eu", {})
    assert [endpoint.name for endpoint in endpoints] == ["a:2378"]
    assert found is not None
    assert [path.read_text() for path in (found.ca, found.cert, found.key)] == [*names]
    assert found.key.stat().st_mode & 0o777 == 0o600
