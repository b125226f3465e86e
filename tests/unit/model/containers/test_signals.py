"""Stop signals as Docker spells them."""

import pytest

from swarm.model.containers.signals import signal_number


@pytest.mark.parametrize(
    ("text", "number"),
    [("SIGTERM", 15), ("int", 2), ("9", 9), ("SIGRTMIN+3", 37), ("RTMAX-1", 63)],
)
def test_signals(text: str, number: int):
    assert signal_number(text) == number


@pytest.mark.parametrize(
    "text", ["", "SIGNOPE", "0", "65", "TERM+x", "TERM+1", "_BLOCK", "RTMAX+1"]
)
def test_signals_that_are_refused(text: str):
    with pytest.raises(ValueError, match="is not known"):
        signal_number(text)
