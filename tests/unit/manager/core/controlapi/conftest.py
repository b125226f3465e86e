"""The empty store that requests are validated against."""

import pytest

from swarm.manager.core.store import Store


@pytest.fixture
def store() -> Store:
    return Store(check_mutation=True)
