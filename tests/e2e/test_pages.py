"""The commands of the tutorial that sets up a cluster work as they stand."""

import pytest

from tests.support.needs import needs
from tests.support.pages import FIRST_PAGE, run_page


@needs("buildah")
@pytest.mark.timeout(600)
def test_commands_of_the_first_page_work() -> None:
    run_page(FIRST_PAGE)
