"""Loading an image says when a full disk could remove its older versions."""

import pytest

from swarm import api
from swarm.client.operations.images.images import describe_old_tags


@pytest.mark.parametrize(("count", "warnings"), [(3, 0), (4, 1)])
def test_fourth_version_of_an_image_gets_a_warning(count: int, warnings: int) -> None:
    loaded = [api.Image(names=[f"db:{number}", f"db:{number}.0"]) for number in range(count)]
    pulled = api.Image(names=["db:9"], registry_digests={"db:9": "sha256:9"})
    assert len([*describe_old_tags(loaded[-1:], [*loaded, pulled])]) == warnings
