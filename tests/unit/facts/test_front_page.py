"""The site's front page says what the README says, and a newcomer has few guides to choose from."""

from tests.support.pages import DOCS
from tests.support.paths import ROOT


def test_front_page_repeats_the_readme() -> None:
    readme = (ROOT / "README.md").read_text().replace("(docs/", "(").replace('"docs/', '"')
    shared = (DOCS / "index.md").read_text().partition("## Next steps")[0]
    _title, *paragraphs = shared.strip().split("\n\n")
    assert len(paragraphs) > 10
    assert [paragraph for paragraph in paragraphs if paragraph not in readme] == []


def test_there_are_at_most_25_guides() -> None:
    assert len(list((DOCS / "how-to").glob("*.md"))) <= 25
