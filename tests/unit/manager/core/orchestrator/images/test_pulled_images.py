"""Tests for choosing the nodes that keep the images of other registries."""

import pytest

from swarm import api
from swarm.manager.core.dispatcher.image_peers import (
    can_get_pulled,
    images_for_services,
    may_copy_pulled,
)
from swarm.model.services.containers import new_container_spec
from tests.support.cores.small_cluster import SmallCluster

DIGEST = "sha256:" + "a" * 64
PINNED = f"anna/web:1@{DIGEST}"


def add_node(cluster, name: str, architecture: str = "x86_64", *, is_manager=False) -> None:
    def describe(node: api.Node) -> None:
        node.description.images.address = name
        node.description.platform.CopyFrom(api.Platform(os="linux", architecture=architecture))
        node.role = node.spec.role = api.NODE_ROLE_MANAGER if is_manager else api.NODE_ROLE_WORKER

    if cluster.store.node(name) is None:
        cluster.add_node(name)
    cluster.change_node(name, describe)


@pytest.fixture
def cluster(cluster):
    for name in "abcd":
        add_node(cluster, name)
    return cluster


def run(cluster, spec: api.ServiceSpec) -> list[str]:
    cluster.create_service("web", spec)
    cluster.obey()
    return keepers(cluster)


def keepers(cluster) -> list[str]:
    return list(cluster.store.service("web").image_keeper_ids)


def only_on(name: str, image: str = PINNED) -> api.ServiceSpec:
    return SmallCluster.spec(1, image, placement={"constraints": [f"node.hostname=={name}"]})


def test_image_is_kept_by_its_tasks_node_and_one_more(cluster):
    own, other = run(cluster, cluster.spec(1, PINNED))
    assert cluster.spread("web") == {own: 1}
    assert [name for name in "abcd" if may_copy_pulled(cluster.store, name, PINNED)] == sorted(
        [own, other]
    )


@pytest.mark.parametrize("has_proof", [True, False])
def test_workers_replica_counts_only_with_proof(cluster, has_proof):
    own, other = run(cluster, cluster.spec(1, PINNED))
    kept = api.KeptImage(key=DIGEST, is_served=True, has_proof=has_proof)
    for name in (own, other):
        cluster.change_node(name, lambda node: node.description.images.kept.append(kept))
    third = min({*"abcd"} - {own, other})
    assert can_get_pulled(cluster.store, other, PINNED, [own])
    assert can_get_pulled(cluster.store, third, PINNED, [own]) == has_proof
    assert not can_get_pulled(cluster.store, third, PINNED, [own, other])


def test_two_replicas_need_no_third_download(cluster):
    assert sorted(run(cluster, cluster.spec(2, PINNED))) == sorted(cluster.spread("web"))


def test_lost_keeper_is_replaced_and_the_other_stays(cluster):
    own, other = run(cluster, cluster.spec(1, PINNED))
    cluster.say_goodbye(other)
    assert keepers(cluster)[0] == own
    assert keepers(cluster)[1] not in (own, other)


def test_keeper_with_a_full_disk_stays_only_with_the_image(cluster):
    own, other = run(cluster, cluster.spec(1, PINNED))
    full = api.NodeCondition(effect=api.CONDITION_EFFECT_BLOCK)
    cluster.change_node(own, lambda node: node.description.images.kept.add(key=DIGEST))
    for name in (other, own):
        cluster.change_node(name, lambda node: node.description.conditions.append(full))
    assert [name in keepers(cluster) for name in (own, other)] == [True, False]


def test_excluded_worker_gets_no_image_but_a_manager_does(cluster):
    assert run(cluster, only_on("a")) == ["a"]
    add_node(cluster, "c", is_manager=True)
    assert keepers(cluster) == ["a", "c"]
    cluster.say_goodbye("a")
    assert keepers(cluster) == ["c"]


def test_managers_keep_an_image_without_a_digest(cluster):
    for name in "cd":
        add_node(cluster, name, is_manager=True)
    assert run(cluster, only_on("a", "anna/web:1")) == ["c", "d"]


@pytest.mark.parametrize(("architectures", "added"), [(["amd64"], []), ([], ["x", "y"])])
def test_other_platform_gets_keepers_only_with_a_task(cluster, architectures, added):
    platforms = [{"os": "linux", "architecture": one} for one in architectures]
    before = run(cluster, cluster.spec(1, PINNED, placement={"platforms": platforms}))
    for name in "xy":
        add_node(cluster, name, "aarch64")
    assert keepers(cluster) == before
    for name in "abcd":
        cluster.set_availability(name, api.NODE_AVAILABILITY_DRAIN)
    cluster.obey()
    assert sorted({*keepers(cluster)} & {"x", "y"}) == added


def test_both_images_of_an_update_are_kept_until_it_ends(cluster):
    _, other = run(cluster, cluster.spec(1, PINNED))
    cluster.update_service("web", cluster.spec(1, f"new@{DIGEST}"))
    assert images_for_services(cluster.store, other).keys() == {PINNED, f"new@{DIGEST}"}
    cluster.obey()
    cluster.pass_time(60)
    assert images_for_services(cluster.store, other).keys() == {f"new@{DIGEST}"}


def test_image_is_released_when_no_task_needs_it(cluster):
    run(cluster, cluster.spec(1, PINNED))
    cluster.scale("web", 0)
    assert keepers(cluster) == []


def test_image_of_the_cluster_has_its_own_keepers(cluster):
    run(cluster, cluster.spec(1, PINNED))
    cluster.propose(lambda draft: draft.create(api.Image(id=DIGEST)))
    assert keepers(cluster) == []


def test_one_off_container_has_no_keepers(cluster):
    spec = new_container_spec()
    spec.task.container.image = PINNED
    assert run(cluster, spec) == []


def test_new_leader_gives_keepers_to_older_services(cluster):
    cluster.slow = True
    cluster.create_service("web", cluster.spec(1, PINNED))
    cluster.drop()
    cluster.slow = False
    cluster.fail_over()
    cluster.obey()
    assert len(keepers(cluster)) == 2
