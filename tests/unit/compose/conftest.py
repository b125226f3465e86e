"""Fixtures that load Compose files from memory instead of a disk."""

import pytest

from tests.support.fakes.compose_files import Files


@pytest.fixture
def files() -> Files:
    return Files()
