"""Tests for reading the Dockerfile of a context that a client of Docker's API has uploaded."""

import io
import tarfile

import pytest

from swarm import api
from swarm.gateways.engine_api.build import _receive_context
from swarm.model.docker.json_values import ApiError
from tests.support.hostile.saved_files import SAVE_BY_NAME


def list_bases(content_by_name: dict[str, bytes]) -> list[str]:
    upload, settings = io.BytesIO(), api.BuildSettings(dockerfile="my.txt")
    with tarfile.open(fileobj=upload, mode="w") as tar:
        for name, content in content_by_name.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    upload.seek(0)
    _receive_context(upload, io.BytesIO(), settings)
    return list(settings.bases)


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_bases_are_the_same_however_the_file_is_saved(way: str) -> None:
    assert list_bases({"my.txt": SAVE_BY_NAME[way]("FROM a\n")}) == ["a"]


@pytest.mark.parametrize("name", ["my.txt", ".dockerignore"])
def test_undecodable_file_is_named(name: str) -> None:
    with pytest.raises(ApiError, match=f"{name}:1: .* Save the file as UTF-8"):
        list_bases({"my.txt": b"FROM a\n", name: b"FROM f\xfcr\n"})
