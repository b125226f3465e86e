"""Test which files .dockerignore excludes from a build context."""

import pytest

from swarm.images.dockerignore import BadPattern, Ignore

TEXT = """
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
    ignore = Ignore("*\n!src\n")
    assert ignore.matches("README")
    assert not ignore.matches("src/main.py")


@pytest.mark.parametrize(
    ("exception", "is_searched"),
    [("a/b/c", True), ("a/*/c", True), ("**/c", True), ("a/bc/d", False), ("README", False)],
)
def test_ignored_folder_is_searched_only_for_exceptions(exception: str, is_searched: bool) -> None:
    assert Ignore(f"a\n!{exception}\n").may_include_below("a/b") is is_searched


def test_a_bad_pattern_is_named_by_its_line() -> None:
    with pytest.raises(BadPattern, match=r"2: syntax error in pattern: a\[b"):
        Ignore("fine\na[b\n")
