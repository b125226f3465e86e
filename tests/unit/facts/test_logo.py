"""The docs have a copy of the dashboard's logo, because GitHub shows no symlinked picture."""

from tests.support.paths import ROOT


def test_docs_show_the_logo_of_the_dashboard() -> None:
    icon = ROOT / "swarm" / "gateways" / "dashboard" / "static" / "icon.svg"
    assert (ROOT / "docs" / "pictures" / "logo.svg").read_text() == icon.read_text()
