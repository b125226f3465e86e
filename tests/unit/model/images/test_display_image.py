import pytest

from swarm.model.images.reference import display_image

DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("image", "shown"),
    [
        ("busybox", "busybox:latest"),
        ("docker.io/library/busybox", "busybox:latest"),
        ("localhost:5000/app", "localhost:5000/app:latest"),
        ("docker.io/grafana/loki:3", "grafana/loki:3"),
        (f"nginx:1@{DIGEST}", "nginx:1"),
        (f"nginx@{DIGEST}", f"nginx@{DIGEST}"),
    ],
)
def test_image_is_displayed_with_its_effective_tag(image: str, shown: str) -> None:
    assert display_image(image) == shown
