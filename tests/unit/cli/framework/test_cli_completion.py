"""Tests for tab completion in bash, against a fake manager."""

from __future__ import annotations

import functools
import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarm import api
from swarm.model.stacks.stacks import RUN_LABEL, STACK_LABEL

BASH = """
COMP_WORDS=("$@")
COMP_CWORD=$(($# - 1))
_swarmctl_completion swarmctl
printf '%s\\n' "${COMPREPLY[@]}"
"""


@pytest.fixture(autouse=True)
def shells_find_swarmctl(monkeypatch: pytest.MonkeyPatch) -> None:
    folder = str(Path(sys.executable).parent)
    monkeypatch.setenv("PATH", f"{folder}{os.pathsep}{os.environ['PATH']}")


def run(*words: str) -> list[str]:
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout.split()


@functools.cache
def completion_script() -> str:
    return subprocess.check_output(["swarmctl", "completion", "bash"], text=True)


def bash(*line: str) -> list[str]:
    return run("bash", "--norc", "-c", completion_script() + BASH, "bash", "swarmctl", *line)


def create(swarmctl, *names: str) -> None:
    for name in names:
        assert swarmctl("service", "create", "--detach", "--name", name, "busybox").code == 0


def test_bash_completes_verbs_flags_and_names(manager, swarmctl) -> None:
    create(swarmctl, "web", "worker", "db")
    assert bash("serv") == ["service"]
    assert {"create", "ps", "update"} <= set(bash("service", ""))
    assert bash("service", "ps", "w") == ["web", "worker"]
    assert bash("service", "rm", "web", "d") == ["db"]
    assert "--replicas" in bash("service", "update", "--repl")
    assert bash("service", "create", "") == []
    assert bash("swarm", "join-token", "w") == ["worker"]
    assert bash("completion", "f") == ["fish"]


def test_bash_completes_nodes(manager, cluster, swarmctl) -> None:
    names = sorted(view.node.description.hostname for view in cluster.nodes.values())
    assert names
    assert bash("node", "update", "") == bash("node", "rm", "--stolen", "") == names


def test_bash_completes_containers(manager, cluster, swarmctl) -> None:
    create(swarmctl, "web")
    cluster.create(
        api.ServiceSpec(annotations=api.Annotations(name="job", labels={RUN_LABEL: "true"}))
    )
    assert bash("stop", "") == bash("container", "rm", "") == ["job"]


def test_bash_completes_volumes(manager_class, request, monkeypatch) -> None:
    found = [
        api.Volume(name=name, hostname=node) for name in ("data", "rows") for node in ("a", "b")
    ]
    answer = api.ListVolumesResponse(volumes=found)
    monkeypatch.setattr(manager_class, "ListVolumes", lambda *_: answer, raising=False)
    request.getfixturevalue("manager")
    assert bash("volume", "rm", "") == ["data", "rows"]


def test_bash_completes_users_and_stacks(manager_class, request, monkeypatch, cluster) -> None:
    answer = api.ListUsersResponse(users=[{"spec": {"annotations": {"name": "anna"}}}])
    monkeypatch.setattr(manager_class, "ListUsers", lambda *_: answer, raising=False)
    request.getfixturevalue("manager")
    cluster.create(api.ServiceSpec(annotations={"name": "a_b", "labels": {STACK_LABEL: "a"}}))
    assert bash("user", "token", "create", "") == ["anna"]
    assert bash("stack", "rm", "") == ["a"]
    assert bash("context", "use", "def") == ["default"]


def test_completion_is_silent_without_a_daemon(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    monkeypatch.setenv("SWARM_HOST", f"unix://{tmp_path}/nobody")
    assert bash("service", "ps", "") == []
    bash("nonsense", "ps", "")  # Any error output would fail the test.


def test_unknown_shell_is_rejected(swarmctl) -> None:
    result = swarmctl("completion", "powershell")
    assert result.code == 125
    assert result.err.strip() == 'unknown shell "powershell": takes bash, fish, zsh'


def test_restore_completes_backups_and_snapshots(manager_class, monkeypatch, request) -> None:
    def list_backups(_manager, asked, _context):
        assert (asked.name, asked.with_snapshots) == ("blog", True)
        return api.ListBackupsResponse(backups=[{"id": "b" * 64}], snapshots=[{"id": "5" * 16}])

    monkeypatch.setattr(manager_class, "ListBackups", list_backups)
    request.getfixturevalue("manager")
    assert bash("backup", "restore", "blog", "") == ["5" * 12, "b" * 12]
