from __future__ import annotations

import pytest
from simulation.new_seeds import COUNT, DEFAULT_COUNT, first_new_seed


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    first = first_new_seed()
    terminalreporter.write_line(
        f"new simulator seeds: {first} to {first + DEFAULT_COUNT - 1}, "
        f"and up to {first + COUNT - 1} in the long tests"
    )
