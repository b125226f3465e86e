"""Images whose digests are unknown get one warning for each cause."""

from swarm import api
from swarm.client.operations.images.digests import fall_back


def spec(name: str, image: str) -> api.ServiceSpec:
    return api.ServiceSpec(annotations={"name": name}, task={"container": {"image": image}})


def test_images_of_one_registry_share_a_warning() -> None:
    down = api.ResolvedImage(error="The registry is down.")
    specs = [spec("web", "app"), spec("worker", "app"), spec("db", "db"), spec("old", "old")]
    pinned = spec("old", f"old:latest@sha256:{'0' * 64}")
    tags, kept = fall_back([(one, down) for one in specs], {"old": pinned})
    assert tags.startswith("No digest is known for images app, db. The registry is down.")
    assert kept.endswith("image old. The registry is down. Each service keeps its current image.")
    assert specs[-1].task.container == pinned.task.container
