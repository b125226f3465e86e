"""The key of the tests that write logs and snapshots."""

import pytest

from swarm.security.encryption import Encrypter, generate_key


@pytest.fixture(scope="module")
def encrypter() -> Encrypter:
    return Encrypter(generate_key())
