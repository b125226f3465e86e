"""Tests for reading Docker's config.json after a person has edited it."""

from pathlib import Path

import pytest

from swarm.client import SwarmError
from swarm.client.registry_logins import RegistryLogins
from swarm.model.images.login import Login
from tests.support.hostile.saved_files import SAVE_BY_NAME


def read_login(folder: Path, content: bytes) -> Login | None:
    (folder / "config.json").write_bytes(content)
    return RegistryLogins({"DOCKER_CONFIG": str(folder)}).get("nas:5000")


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_login_is_the_same_however_the_file_is_saved(tmp_path: Path, way: str) -> None:
    text = '{"auths": {\n"nas:5000": {"auth": "YTpi"}}}\n'
    assert read_login(tmp_path, SAVE_BY_NAME[way](text)) == Login("a", "b")


def test_empty_file_has_no_login(tmp_path: Path) -> None:
    assert read_login(tmp_path, b"\n") is None


def test_file_in_latin_1_is_named(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match=r"config\.json:2: .* Save the file as UTF-8"):
        read_login(tmp_path, b'{\n"f\xfcr": 1}')
