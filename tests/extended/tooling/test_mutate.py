"""Runs the program behind `make mutate` on a small project with a known gap in its tests."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

CODE = """
def may_deploy(is_owner, is_revoked):
    return is_owner and not is_revoked

def drain(queue):
    while queue:
        queue.pop()
    return f"drained {1 + 1} queues"
"""
TESTS = """
from rules import drain, may_deploy

def test_only_owner_deploys():
    assert may_deploy(True, False) and not may_deploy(False, False)

def test_drain_ends():
    drain([1])
"""
GAP = "rules.py:3 may_deploy: `not is_revoked` -> `True`  # no test reaches it"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("rules.py").write_text(CODE)
    Path("test_rules.py").write_text(TESTS)


def mutate(*arguments: str) -> tuple[int, list[str]]:
    """Return the exit code, and the lines after the first."""
    command = [sys.executable, "-m", "tools.mutate", "rules.py", "--tests", ".", *arguments]
    env = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    return done.returncode, list(filter(None, done.stdout.splitlines()[1:]))


def test_survivor_is_listed_until_a_test_kills_it():
    assert mutate() == (1, [GAP, "The tests killed 3 of 4 mutations."])
    Path("survivors").write_text(GAP)
    Path("rules.py").write_text(f"# This line moves the others.\n{CODE}")
    Path("test_rules.py").write_text(f"{TESTS}    assert not may_deploy(True, True)\n")
    assert mutate("--again", "survivors") == (0, ["The tests killed 1 of 1 mutations."])


def test_failing_test_kills_nothing():
    Path("test_rules.py").write_text(f"{TESTS}    assert may_deploy(True, True)\n")
    assert GAP in mutate()[1]


def test_branch_gets_only_the_mutations_of_its_lines():
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm first"
    subprocess.run(commit, shell=True, check=True)
    assert mutate("--since", "HEAD") == (2, [])
    Path("rules.py").write_text(CODE.replace("is_owner", "owns"))
    assert mutate("--since", "HEAD") == (1, [GAP, "The tests killed 2 of 3 mutations."])


def test_caches_and_shared_fixtures_hide_no_mutation():
    Path("rules.py").write_text("import functools\nport = functools.cache(lambda: 80)\n")
    Path("test_rules.py").write_text("""
import pytest, rules
rules.port()
@pytest.fixture(scope="module")
def port(): return rules.port()
def test_loose(port): assert port
def test_exact(port): assert port == 80
""")
    assert mutate() == (0, ["The tests killed 1 of 1 mutations."])


def test_processes_that_a_test_leaves_are_killed():
    Path("test_rules.py").write_text("""
import fcntl, subprocess
def test_leaves_a_process():
    with open("lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.Popen(["sleep", "600"], stdout=lock)
""")
    mutate()
    with Path("lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # This blocks while the process lives.
