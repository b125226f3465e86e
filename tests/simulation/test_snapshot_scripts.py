"""Snapshots, rollbacks with data and previews survive power cuts and failovers.

tests/extended/seeds/test_power_cuts.py cuts the power of each machine at each step.
"""

import pytest

from simulator.mutants import MUTANTS
from simulator.patching import patched
from simulator.violation import Violation
from tests.support.simulation import snapshot_scripts as scripts


@pytest.mark.parametrize("cut", scripts.GATE_CUTS, ids=str)
def test_power_cut_violates_nothing(cut) -> None:
    scripts.cut_power(*cut)


@pytest.mark.parametrize(
    "script",
    [
        scripts.roll_back_after_move,
        scripts.roll_back_after_failover,
        scripts.fail_over_during_rollback,
        scripts.lose_snapshot_unheard,
    ],
)
def test_script_violates_nothing(script: scripts.Script) -> None:
    scripts.run_on_shop(script)


@pytest.mark.parametrize("name", scripts.SNAPSHOT_BUGS)
def test_script_finds_its_planted_bug(name: str) -> None:
    script, invariant = scripts.SNAPSHOT_BUGS[name]
    with patched(MUTANTS[name]), pytest.raises(Violation) as raised:
        scripts.run_on_shop(script)
    assert raised.value.invariant == invariant, raised.value
