"""Split a simulator test's cases between the default suite and the long one."""

from __future__ import annotations

from collections.abc import Container, Iterable

import pytest


def mark_others_long(cases: Iterable[object], default: Container[object]) -> list[object]:
    """Return all cases as test parameters. Those that aren't in `default` are marked `long`."""
    return [pytest.param(case, marks=() if case in default else pytest.mark.long) for case in cases]
