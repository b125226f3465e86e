"""Cuts simulated machines' power at each step of a snapshot, a rollback and a preview's clone."""

import pytest

from tests.support.simulation.snapshot_scripts import ALL_CUTS, GATE_CUTS, cut_power


@pytest.mark.parametrize("cut", [one for one in ALL_CUTS if one not in GATE_CUTS], ids=str)
def test_power_cut_violates_nothing(cut) -> None:
    cut_power(*cut)
