"""Tests for the images that the leader lets a node with a full disk delete."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.manager.core.controlapi import images
from swarm.manager.core.controlapi.unused_images import NEW_IMAGE_NS, describe_item, release
from swarm.manager.core.store import Store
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
