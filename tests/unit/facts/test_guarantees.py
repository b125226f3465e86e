"""The page of guarantees names only invariants and tests that exist."""

import re

from tests.support.pages import DOCS, ROOT

PAGE = (DOCS / "about/guarantees.md").read_text()


def test_named_invariants_exist() -> None:
    code = "".join(path.read_text() for path in (ROOT / "simulator").rglob("*.py"))
    names = re.findall(r'\*("[^"]+")\*', PAGE)
    assert names
    assert [name for name in names if name not in code] == []


def test_named_tests_exist() -> None:
    tests = re.findall(r"`(tests/\S+\.py)::(\w+)`", PAGE)
    assert tests
    assert [name for path, name in tests if f"def {name}(" not in (ROOT / path).read_text()] == []
