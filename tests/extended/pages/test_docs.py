"""The commands of all pages that the gate doesn't run work as they stand."""

from pathlib import Path

import pytest

from tests.support.pages import (
    HTTPS_PAGE,
    LEAVING_PAGE,
    MONITOR_PAGE,
    MOVING_PAGE,
    OLDER_RELEASE_PAGE,
    PAGES,
    README,
    blocks_of,
    run_page,
)

OTHER_PAGES = [
    page
    for page in PAGES
    if page not in (README, HTTPS_PAGE, LEAVING_PAGE, MONITOR_PAGE, MOVING_PAGE, OLDER_RELEASE_PAGE)
    and any(block.is_run for block in blocks_of(page))
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", OTHER_PAGES, ids=lambda page: page.name)
def test_commands_of_each_docs_page_work(page: Path) -> None:
    run_page(page)
