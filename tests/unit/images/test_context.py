"""Tests for what a client tells a node about the folder of a build."""

from pathlib import Path

import pytest

from swarm import api
from swarm.images.context import ContextReader, Folder
from swarm.images.dockerignore import Ignore

EVERYTHING = "a a/b a/b/c a/d a.txt link"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "a/b").mkdir(parents=True)
    for name in ("a/b/c", "a/d", "a.txt"):
        (tmp_path / name).write_text(name)
    (tmp_path / "link").symlink_to("a/d")
    return tmp_path


@pytest.mark.parametrize(
    ("paths", "ignored", "listed"),
    [
        ([], "", EVERYTHING),
        (["a/b"], "", "a a/b a/b/c"),
        (["*.txt", "missing"], "", "a.txt"),
        (["link"], "", EVERYTHING),
        ([], "*\n!a/b/c", "a a/b a/b/c"),
        (["a"], "**/c", "a a/b a/d"),
    ],
)
def test_listing_has_the_wanted_files_and_their_parents(root, paths, ignored, listed):
    files = Folder(root, Ignore(ignored.encode())).list_files(paths)
    assert [file.name for file in files] == listed.split()


def test_node_cannot_read_through_a_link(root):
    reader = ContextReader({"": Folder(root)})
    list(reader.answer(api.ContextQuery(listing={})))
    (answer,) = reader.answer(api.ContextQuery(contents={"positions": [5]}))
    assert "link: too many levels of symbolic links" in answer.error
    assert not answer.chunks
