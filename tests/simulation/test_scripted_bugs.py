"""Runs some of the planted bugs' scripts, and checks that no planted bug is left untested."""

import pytest

from swarm.simulation.mutants import MUTANTS
from swarm.simulation.scenario import FAULTS, WORKLOADS
from tests.support.bug_scripts import GATE_SCRIPTS, SCRIPTS, check_script
from tests.support.planted_bugs import BUGS


def test_every_planted_bug_is_searched_or_scripted() -> None:
    assert sorted([*BUGS, *SCRIPTS]) == sorted(MUTANTS)


@pytest.mark.parametrize("name", GATE_SCRIPTS)
def test_script_fails_only_with_its_planted_bug(name: str) -> None:
    check_script(name)


def test_recipes_name_only_known_faults_and_workloads() -> None:
    assert {name for bug in BUGS.values() for name in bug.recipe} <= {*FAULTS, *WORKLOADS}
