"""Tests that repeat one check with many inputs. The gate runs a fixed sample of each.

`.ci/extended sweeps` finds the files that import this module, and runs them with all inputs.
"""

from collections.abc import Sequence
from typing import TypeVar

from tests.support.networks.settings import FULL_SIZE

_INPUTS_PER_SAMPLE = 5
_Input = TypeVar("_Input")


def sample(inputs: Sequence[_Input]) -> Sequence[_Input]:
    """Return every fifth input, or all of them in a run at full size."""
    return inputs if FULL_SIZE else inputs[::_INPUTS_PER_SAMPLE]


def sample_size(count: int) -> int:
    """Return how many of `count` examples Hypothesis should try."""
    return len(sample(range(count)))
