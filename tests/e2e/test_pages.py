"""The commands of the pages that every new user reads work as they stand."""

from pathlib import Path

import pytest

from tests.support.needs import needs
from tests.support.pages import FIRST_PAGES, run_page


@needs("buildah")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", FIRST_PAGES, ids=lambda page: page.name)
def test_commands_of_the_first_pages_work(page: Path) -> None:
    run_page(page)
