"""Test which files .dockerignore excludes from a build context."""

import pytest

from swarm.images.dockerignore import Ignore, IgnoreError
from swarm.model.limits import DOCKERIGNORE_BYTES_MAX
from tests.support.hostile.saved_files import SAVE_BY_NAME

TEXT = b"""
# a comment
*.log
/build
**/cache
docs/**
!docs/README.md
temp?
a/[bc].txt
"""


@pytest.mark.parametrize(
    ("path", "ignored"),
    [
        ("x.log", True),
        ("deep/x.log", False),
        ("build", True),
        ("build/deep/file", True),
        ("other/build", False),
        ("cache", True),
        ("a/b/cache/file", True),
        ("docs/guide.md", True),
        ("docs/README.md", False),
        ("temp1", True),
        ("temp12", False),
        ("a/b.txt", True),
        ("a/d.txt", False),
        ("Dockerfile", False),
    ],
)
def test_patterns_match_as_in_docker(path: str, ignored: bool) -> None:
    assert Ignore(TEXT).matches(path) is ignored


def test_exception_pattern_keeps_one_folder() -> None:
    ignore = Ignore(b"*\n!src\n")
    assert ignore.matches("README")
    assert not ignore.matches("src/main.py")


@pytest.mark.parametrize(
    ("exception", "is_searched"),
    [("a/b/c", True), ("a/*/c", True), ("**/c", True), ("a/bc/d", False), ("README", False)],
)
def test_ignored_folder_is_searched_only_for_exceptions(exception: str, is_searched: bool) -> None:
    assert Ignore(f"a\n!{exception}\n".encode()).may_include_below("a/b") is is_searched


def test_a_bad_pattern_is_named_by_its_line() -> None:
    with pytest.raises(IgnoreError, match=r"2: syntax error in pattern: a\[b"):
        Ignore(b"fine\na[b\n")


@pytest.mark.parametrize(
    "pattern", ["[z-a]", "[]", "[^]", "a\\", "[a\\]", pytest.param("[" * 99_999, id="many")]
)
def test_invalid_class_or_escape_is_refused(pattern: str) -> None:
    with pytest.raises(IgnoreError, match=r"^\.dockerignore:1: syntax error"):
        Ignore(pattern.encode())


@pytest.mark.parametrize(
    ("pattern", "ignored", "kept"),
    [
        ("a/**/b", ["a/b", "a/x/y/b"], ["a/xb", "ab"]),
        ("**/**/*.o", ["x.o", "a/b/.o"], ["a.oo"]),
        ("[^a-c]", ["d", "^"], ["b"]),
        (r"[a\-c\]]", ["-", "]"], ["b", "\\"]),
        ("[a&&b~~||]", ["&", "~"], ["c"]),
        (r"\*\?", ["*?"], ["ab"]),
        ("a\fb", ["a\fb"], ["a", "b"]),
        ("/\n.\n!", [], ["a"]),
        ("*a" * 50 + "b", ["a" * 200 + "b"], ["a" * 200]),
        ("**/" * 50 + "b", ["a/" * 99 + "b"], ["a/" * 99 + "c"]),
    ],
)
def test_pattern_matches_only_its_paths(pattern: str, ignored: list[str], kept: list[str]) -> None:
    assert list(filter(Ignore(pattern.encode()).matches, ignored + kept)) == ignored


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_file_ignores_the_same_however_it_is_saved(way: str) -> None:
    ignore = Ignore(SAVE_BY_NAME[way](".env\nschlüssel\n"))
    assert list(filter(ignore.matches, [".env", "schlüssel", "app"])) == [".env", "schlüssel"]


def test_only_a_comment_may_be_in_latin_1() -> None:
    assert Ignore("# Schlüssel\n.env".encode("latin-1")).matches(".env")
    with pytest.raises(IgnoreError, match=r"^my/file:2: .* Save the file as UTF-8"):
        Ignore(".env\nschlüssel".encode("latin-1"), "my/file")


def test_oversized_file_is_refused() -> None:
    with pytest.raises(IgnoreError, match="is larger than"):
        Ignore(b"a" * (DOCKERIGNORE_BYTES_MAX + 1))
