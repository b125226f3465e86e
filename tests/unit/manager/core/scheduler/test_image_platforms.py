"""The cluster's own images get only nodes of their platforms."""

import hashlib

import pytest

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.orchestrator.health.health_criteria import criteria_of


def linux(*architectures: str) -> list[api.Platform]:
    return [api.Platform(os="linux", architecture=name) for name in architectures]


@pytest.fixture(autouse=True)
def mixed_nodes(cluster):
    for name, platform in zip("abc", linux("x86_64", "aarch64", "armv7l"), strict=True):
        cluster.change_node(name, lambda node, to=platform: node.description.platform.CopyFrom(to))


def load(cluster, *architectures: str) -> str:
    """Register an image named "app", and return its pinned reference."""
    digest = f"sha256:{hashlib.sha256(str(architectures).encode()).hexdigest()}"
    image = api.Image(id=digest, names=["app"], os="linux", architecture=architectures[0])
    if len(architectures) > 1:
        image.platforms.extend(linux(*architectures))
    cluster.request(images.register(cluster.store, [image], "user"))
    return f"app:latest@{digest}"


@pytest.mark.parametrize("replicas", [3, None])
@pytest.mark.parametrize(
    ("built_for", "in_spec", "nodes"),
    [
        (["arm64"], [], "b"),
        (["amd64", "arm"], [], "ac"),
        (["386"], [], "a"),
        (["arm"], [], "bc"),
        ([""], [], "abc"),
        (["amd64", "arm64"], ["arm64"], "b"),
        (["arm64"], ["amd64", "arm64"], "b"),
        (["arm64"], ["amd64"], "a"),
        (["arm64"], [""], "abc"),
    ],
)
def test_image_and_spec_choose_the_nodes(cluster, replicas, built_for, in_spec, nodes):
    placement = api.Placement(platforms=linux(*in_spec))
    spec = cluster.spec(replicas, load(cluster, *built_for), placement=placement)
    cluster.create_service("web", spec)
    assert set(cluster.spread("web")) == set(nodes)


def test_reasons_name_the_platform(cluster):
    image = load(cluster, "riscv64")
    cluster.create_service("web", cluster.spec(1, image))
    cluster.create_service("agent", cluster.spec(None, image))
    reason = "no suitable node (unsupported platform on 3 nodes): the image is for linux/riscv64"
    assert cluster.pending("web") == reason
    assert criteria_of(cluster.store, cluster.store.service("agent"), 0).view.no_node == reason


def test_update_and_rollback_follow_their_images(cluster):
    cluster.create_service("web", cluster.spec(1, load(cluster, "amd64")))
    cluster.obey()
    cluster.update_service("web", cluster.spec(1, load(cluster, "arm64")))
    cluster.obey()
    assert cluster.spread("web") == {"b": 1}
    cluster.roll_back("web")
    cluster.obey()
    assert cluster.spread("web") == {"a": 1}


@pytest.mark.parametrize("replicas", [1, None])
def test_image_that_arrives_after_its_service_counts(cluster, replicas):
    cluster.create_service("web", cluster.spec(replicas, "app"))
    load(cluster, "riscv64")
    for task in cluster.live("web"):
        cluster.report(task, api.TASK_STATE_REJECTED)
    cluster.pass_time(6)
    assert not any(task.node_id for task in cluster.live("web"))
    load(cluster, "arm64")
    assert cluster.spread("web") == {"b": 1}


@pytest.mark.parametrize("replicas", [3, None])
def test_tasks_that_run_on_another_platform_stay(cluster, replicas):
    cluster.create_service("web", cluster.spec(replicas, "app"))
    cluster.obey()
    before = cluster.running("web")
    load(cluster, "arm64")
    cluster.fail_over()
    cluster.pass_time(6)
    cluster.obey()
    assert cluster.running("web") == before
