"""The pages say what is true today. Past releases and past runs belong in Git's history."""

import re

import pytest

from tests.support.pages import DOCS
from tests.support.paths import EXAMPLES, ROOT

# These pages are about releases. The comparison names the other projects' docs that it cites.
EXEMPT = {"CHANGELOG.md", "upgrade.md", "upgrades.md", "from-an-older-release.md", "compared.md"}
# A block may show a command's output, with its versions, times and ids.
BLOCK = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
RELEASE = r"(?<![\d.])0\.\d+\.\d+(?!\.?\d)"
MONTH = "January|February|March|April|May|June|July|August|September|October|November|December"
DATE = rf"\b20\d\d-\d\d-\d\d\b|\b(?:{MONTH}) 20\d\d\b"
COMMIT = r"`(?:[0-9a-f]{7,10}|[0-9a-f]{40})`"


def find_history(text: str) -> list[str]:
    return re.findall(f"{RELEASE}|{DATE}|{COMMIT}", BLOCK.sub("", text))


def test_pages_name_no_release_date_or_commit() -> None:
    pages = [*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *EXAMPLES.rglob("*.md")]
    found = {page: find_history(page.read_text()) for page in pages if page.name not in EXEMPT}
    assert {page: words for page, words in found.items() if words} == {}


@pytest.mark.parametrize("text", ["since 0.4.0.", "on 2026-12-26", "in May 2026", "`05c86cab`"])
def test_history_is_noticed(text: str) -> None:
    assert find_history(text)
