"""Tests for the images that the leader lets a node with a full disk delete."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.images.unused_images import NEW_IMAGE_NS, describe_item, release
from swarm.manager.core.store import Store
from swarm.manager.core.store.image_names import addresses
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.cores.store import create_rows

A = "sha256:" + "a" * 64
LATER_NS = 2**62


def create_image(store: Store, *, is_stored: bool = True, **fields) -> None:
    keeper = api.Node(id="keeper", status=api.NodeStatus(state=api.NODE_STATE_READY))
    keeper.description.images.address = "keeper:1"
    keeper.description.images.digests.extend([A] if is_stored else [])
    create_rows(store, keeper, api.Image(id=A, keeper_node_ids=["keeper"], **fields))


def create_service(store: Store, *references: str) -> None:
    """Create a service that has had these images, oldest first."""
    for number, reference in enumerate(references, 1):
        row = api.ServiceRevision(id=f"web.{number}", service_id="web", revision=number)
        row.spec.task.container.image = reference
        row.spec.annotations.labels[STACK_LABEL] = "shop"
        create_rows(store, row)
    last = len(references)
    create_rows(store, api.Service(id="web", name="web", revision=last, previous_revision=last - 1))


def outcome(store: Store, node_id: str, now_ns: int = LATER_NS) -> str:
    transaction, answer = release(store, node_id, [A], now_ns)
    if transaction.changes:
        return "removed"
    return "spare" if answer.spare else "kept" if answer.unneeded else "needed"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "removed"),
        ({"names": ["web:1"]}, "kept"),
        ({"names": ["web:1"], "registry_digests": {"web:1": A}}, "removed"),
        ({"names": ["web:1", "mine:1"], "registry_digests": {"web:1": A}}, "kept"),
    ],
)
def test_keeper_removes_an_image_unless_a_user_named_it(store: Store, fields, expected) -> None:
    create_image(store, **fields)
    assert (outcome(store, "keeper"), outcome(store, "other")) == (expected, "spare")


def add_images(store: Store, *names: str, user_id: str = "") -> None:
    """Add an image for each name, a second after the previous one. Its id is its name."""
    for name in names:
        image = api.Image(id=name, names=[name], keeper_node_ids=["keeper"], user_id=user_id)
        transaction = api.Transaction(changes=[api.Change(create=api.Object(image=image))])
        at_ns = len(store.images()) * 10**9
        payload = api.LogPayload(proposed_at_ns=at_ns, transactions=[transaction])
        store.apply(store.applied_index + 1, 1, payload)


def list_removed(store: Store, *, is_urgent: bool = False, now_s: int = 30) -> list[str]:
    keys = [image.id for image in store.images()]
    transaction, answer = release(store, "keeper", keys, now_s * 10**9, is_urgent=is_urgent)
    assert len(transaction.changes) == len(answer.spare)
    return [image.id for image in answer.spare]


def test_oldest_unneeded_tags_go_five_at_a_time(store: Store) -> None:
    add_images(store, "tools:1", *(f"web:{number}" for number in range(10)))
    create_service(store, "web:1")
    assert list_removed(store) == ["web:0", "web:2", "web:3", "web:4", "web:5"]


def test_three_newest_tags_stay(store: Store) -> None:
    add_images(store, "web:1", "web:2", "web:3", "web:4")
    assert list_removed(store, is_urgent=True) == ["web:1"]


def test_repositories_behind_one_port_stay_apart(store: Store) -> None:
    add_images(store, "hub:5000/db:1", *(f"hub:5000/web:{number}" for number in range(4)))
    assert list_removed(store) == ["hub:5000/web:0"]


def test_tags_without_a_version_go_last(store: Store) -> None:
    add_images(store, "app:web", "app:worker", "app:api", "app:cron")
    assert list_removed(store) == []
    assert list_removed(store, is_urgent=True) == ["app:web"]
    add_images(store, "app:v1.9", "app:v1.10", "app:v2.0", "app:v2.1")
    assert list_removed(store, is_urgent=True) == ["app:v1.9"]


def test_tags_of_one_numbered_name_count_once(store: Store) -> None:
    add_images(store, "shop-1:1", *(f"shop-{name}:{tag}" for name in (2, 3) for tag in range(3)))
    assert list_removed(store, is_urgent=True) == []


def test_name_with_the_registrys_address_is_needed(store: Store) -> None:
    member = api.Member(id="1", raft_id=1, node_id="keeper", join_address="10.0.0.1:2377")
    create_image(store, names=["web:1"])
    create_rows(store, api.Cluster(id="c"), member)
    create_service(store, f"{addresses(store)[0]}/web:1")
    assert outcome(store, "keeper") == "needed"


def test_old_image_with_a_new_tag_stays(store: Store) -> None:
    add_images(store, "web:1", "web:2", "web:3", "web:4")
    tagging = images.tag(store, "web:1", "web:5", "me")
    payload = api.LogPayload(proposed_at_ns=10_000 * 10**9, transactions=[tagging])
    store.apply(store.applied_index + 1, 1, payload)
    assert list_removed(store, now_s=13_000) == []
    assert list_removed(store, now_s=14_000) == ["web:1"]


def test_numbered_names_go_only_if_an_image_does_not_fit(store: Store) -> None:
    add_images(store, "shop-99:1", *(f"{letter}:1" for letter in "abcdefg"), user_id="admin")
    add_images(store, *(f"shop-{number}:1" for number in range(7)), user_id="shop")
    assert list_removed(store) == []
    assert list_removed(store, is_urgent=True) == ["shop-0:1", "shop-1:1"]


def test_unused_sent_files_go_after_an_hour(store: Store) -> None:
    names = [f"swarm/files:{stack}-abc" for stack in "abcd"]
    add_images(store, *names)
    assert list_removed(store, now_s=3_000) == []
    assert list_removed(store, now_s=4_000) == names


def test_new_image_is_not_removed(store: Store) -> None:
    create_image(store)
    assert outcome(store, "keeper", store.image(A).meta.created_at_ns + NEW_IMAGE_NS - 1) == "kept"


def test_copy_stays_until_the_keepers_have_the_image(store: Store) -> None:
    create_image(store, is_stored=False)
    assert outcome(store, "other") == "kept"


@pytest.mark.parametrize(
    ("references", "expected"),
    [
        ([f"web@{A}"], "needed"),
        (["docker.io/library/web"], "needed"),
        ([f"web@{A}", "web:2"], "needed"),
        ([f"web@{A}", "web:2", "web:3"], "spare"),
    ],
)
def test_image_of_a_service_or_its_rollback_is_needed(store: Store, references, expected) -> None:
    create_image(store, names=["web:latest"])
    create_service(store, *references)
    assert outcome(store, "other") == expected
    assert bool(images.prune(store, True, "me").deleted) == (expected == "spare")


def test_image_of_an_old_release_is_needed(store: Store) -> None:
    create_image(store)
    create_service(store, f"web@{A}", "web:2", "web:3")
    old = api.Release(id="shop.1", stack="shop", number=1)
    old.services.add(service_id="web", revision=1)
    create_rows(store, old)
    assert outcome(store, "keeper") == "needed"
    item = api.DiskItem(id=A)
    describe_item(store, item)
    assert (item.name, list(item.stacks), item.in_use) == (f"web@{A}", ["shop"], True)


def test_registry_image_is_unneeded_once_no_service_has_it(store: Store) -> None:
    create_service(store, "redis:6", "redis:7", f"redis:8@{A}")
    _, answer = release(store, "other", ["redis:6", "redis:7", A], LATER_NS)
    assert (list(answer.unneeded), list(answer.spare)) == (["redis:6"], [])


@pytest.mark.parametrize("keepers", [[], ["removed"], ["down"]])
def test_last_reachable_copy_stays(store: Store, keepers) -> None:
    down = api.Node(id="down", status={"state": api.NODE_STATE_DOWN})
    down.description.images.address = "down:1"
    down.description.images.digests.append(A)
    create_rows(store, down, api.Image(id=A, keeper_node_ids=keepers))
    assert outcome(store, "other") == "kept"


def test_pulled_image_is_shown_with_the_stack_that_uses_it(store: Store) -> None:
    create_service(store, "nginx:1")
    item = api.DiskItem(id=A, name="nginx:1")
    describe_item(store, item)
    assert (item.in_use, item.stacks) == (True, ["shop"])
