"""Tests for looking up, tagging, registering, removing and pruning images."""

from __future__ import annotations

from itertools import permutations
from random import Random

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds, Store
from swarm.manager.core.store.objects import wrap
from swarm.model.images.manifests import INDEX_TYPES, MANIFEST_TYPE
from swarm.model.limits import BUILD_DIGESTS_MAX, IMAGE_NAMES_MAX
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from tests.support.cores.store import commit, try_commit

A, B = "sha256:" + "a" * 64, "sha256:" + "b" * 64
CONFIG = "sha256:" + "c" * 64
IDS = RandomIds(Random(1).getrandbits)


def image(digest: str, *names: str) -> api.Image:
    return api.Image(
        id=digest,
        names=names,
        config_digest=CONFIG,
        blobs=[
            api.ImageBlob(digest=digest, size_bytes=10),
            api.ImageBlob(digest=CONFIG, size_bytes=5),
        ],
    )


def names(store: Store) -> dict[str, list[str]]:
    return {row.id: list(row.names) for row in store.images()}


def test_name_moves_to_the_latest_build(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    commit(store, images.register(store, [image(B, "web:1", "web:2")], "me"))
    assert names(store) == {A: [], B: ["web:1", "web:2"]}
    assert images.resolve(store, "docker.io/library/web:1").id == B
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    assert names(store) == {A: ["web:1"], B: ["web:2"]}


def test_only_tagging_stores_build_digests(store: Store) -> None:
    forged = image(A, "web:1")
    forged.build_digests.append("forged")
    commit(store, images.register(store, [forged], "me"))
    assert images.resolve(store, A).build_digests == []
    digests = [str(number) for number in range(BUILD_DIGESTS_MAX + 1)]
    commit(store, images.tag(store, A, "web:1", "me", digests))
    assert images.resolve(store, A).build_digests == digests[1:]


@pytest.mark.parametrize("name", ["\x1b[31m:1", "-x:1", "a b:1", "", "web@" + A])
def test_invalid_image_name_is_not_registered(store: Store, name: str) -> None:
    with pytest.raises(InvalidRequest):
        images.register(store, [image(A, name)], "me")


@pytest.mark.parametrize("text", ["", "-x", "UPPER", "a b", "x@md5:00", "../../etc/passwd"])
def test_invalid_image_reference_is_rejected(text: str) -> None:
    with pytest.raises(InvalidRequest, match="invalid image reference: "):
        images.parse_reference(text)


def test_same_image_is_registered_once(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    commit(store, images.register(store, [image(A, "web:2")], "you"))
    assert names(store) == {A: ["web:1", "web:2"]}
    assert images.resolve(store, A[:12]).id == A
    assert images.resolve(store, "cccccc").id == A
    assert images.resolve(store, f"anything@{A}").id == A


def test_two_clients_can_not_both_have_a_name(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    conflicting = api.Transaction(changes=[api.Change(create=wrap(image(B, "web:1")))])
    applied = store.apply(store.store_version + 1, 1, api.LogPayload(transactions=[conflicting]))
    assert applied.results[0].code == api.RESULT_NAME_TAKEN
    store.check()


def test_tag_moves_from_its_previous_image(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1"), image(B, "other:latest")], "me"))
    commit(store, images.tag(store, "other", "web:1", "me"))
    assert names(store) == {A: [], B: ["other:latest", "web:1"]}
    with pytest.raises(InvalidRequest, match="must be lowercase"):
        images.tag(store, "other", "Web", "me")
    with pytest.raises(InvalidRequest, match="image nope not found"):
        images.tag(store, "nope", "web", "me")


def test_removal_untags_first_and_rejects_image_in_use(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1", "web:2")], "me"))
    with pytest.raises(InvalidRequest, match="must be forced"):
        images.remove(store, A, False, "me")
    removal = images.remove(store, "web:1", False, "me")
    assert (removal.untagged, removal.deleted) == (["web:1"], [])
    commit(store, removal.transaction)
    container = api.ContainerSpec(image="web:2")
    images.pin_digest(store, container)
    assert container.image == f"web:2@{A}"
    use(store, container)
    with pytest.raises(InvalidRequest, match=r"web:2.*used by the following service: front"):
        images.remove(store, "web:2", True, "me")
    assert images.prune(store, True, "me").deleted == []


def test_first_of_service_create_and_image_removal_wins(store: Store) -> None:
    """Both transactions are built from the same store state, so they race."""
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    create = service.create(store, a_spec("front", "web:1"), IDS, "me")
    removal = images.remove(store, "web:1", False, "me").transaction
    pruning = images.prune(store, True, "me").transaction
    first, second = Store(), Store()
    for store_ in (first, second):
        commit(store_, images.register(store_, [image(A, "web:1")], "me"))
    assert try_commit(first, create, removal, pruning) == [
        api.RESULT_OK,
        api.RESULT_IN_USE,
        api.RESULT_IN_USE,
    ]
    assert try_commit(second, removal, create) == [api.RESULT_OK, api.RESULT_NOT_FOUND]
    assert not second.services()


def test_image_is_kept_only_for_the_next_rollback(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1"), image(B, "web:2")], "me"))
    spec = a_spec("front", "web:1")
    commit(store, service.create(store, spec, IDS, "me"))
    (front,) = store.services()
    for wanted in ("web:2", "web:2"):
        spec.task.container.image = wanted
        spec.task.container.env.append("X=1")
        commit(store, service.update(store, front.id, 0, spec, "me"))
        (now,) = store.services()
        if now.previous_revision == 1:
            with pytest.raises(InvalidRequest, match="used by the following service: front"):
                images.remove(store, "web:1", False, "me")
    commit(store, images.remove(store, "web:1", False, "me").transaction)
    with pytest.raises(InvalidRequest, match=r"Image web:1 of revision 1 .* was removed"):
        service.rollback(store, front.id, 0, 0, "me", to=1)
    commit(store, images.register(store, [image(A, "web:1")], "me"))
    commit(store, service.rollback(store, front.id, 0, 0, "me", to=1))
    restored = Store.restore(store.snapshot(0, 0, api.ConfState()).pieces())
    assert restored.services_using(api.TABLE_IMAGE, A) == ["front"]


def test_rollback_to_registry_image_needs_no_local_copy(store: Store) -> None:
    spec = a_spec("front", f"nginx:1@{A}")
    commit(store, service.create(store, spec, IDS, "me"))
    (front,) = store.services()
    spec.task.container.image = f"nginx:2@{B}"
    commit(store, service.update(store, front.id, 0, spec, "me"))
    commit(store, service.rollback(store, front.id, 0, 0, "me"))


def a_spec(name: str, image_: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = image_
    return spec


def use(store: Store, container: api.ContainerSpec) -> None:
    row = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    row.spec.task.container.CopyFrom(container)
    front = api.Service(id="s", name="front", revision=1)
    changes = [api.Change(create=wrap(front)), api.Change(create=wrap(row))]
    commit(store, api.Transaction(changes=changes))


def test_prune_removes_dangling_or_unused_images(store: Store) -> None:
    commit(store, images.register(store, [image(A), image(B, "web:1")], "me"))
    dangling = images.prune(store, False, "me")
    assert dangling.deleted == [A]
    assert images.prune(store, False, "me", among={B}).deleted == []
    assert images.prune(store, True, "me", among={B}).deleted == [B]
    commit(store, dangling.transaction)
    commit(store, images.prune(store, True, "me").transaction)
    assert names(store) == {}


def test_names_of_non_cluster_images_are_unchanged(store: Store) -> None:
    for text in ("nginx", "nginx@" + B, "NOT A NAME"):
        container = api.ContainerSpec(image=text)
        images.pin_digest(store, container)
        assert container.image == text


def test_an_archive_that_gives_a_name_twice(store: Store) -> None:
    """Duplicate image names are removed before they reach the log."""
    commit(store, images.register(store, [image(A, "web:1", "web:1")], "me"))
    assert names(store) == {A: ["web:1"]}
    commit(store, images.remove(store, "web:1", False, "me").transaction)

    twice = api.Transaction(changes=[api.Change(create=wrap(image(B, "db:1", "db:1")))])
    commit(store, twice)
    commit(store, images.remove(store, B, True, "me").transaction)
    assert names(store) == {}


def test_pulled_tag_follows_its_registry_but_not_its_alias(store: Store) -> None:
    assert images.prefer_pulled(store, "app", api.ResolvedImage(digest=B)).digest == B
    commit(store, images.register(store, [image(A)], ""))
    pulled = image(A, "app:latest", "alias:1")
    pulled.registry_digests["app:latest"] = B
    commit(store, images.register(store, [pulled], ""))
    assert images.resolve_locally(store, "alias:1", "n").digest == A
    assert images.resolve_locally(store, "app", "n") is None

    def chosen(**answer: object) -> str:
        return images.prefer_pulled(store, "app", api.ResolvedImage(**answer)).digest

    assert chosen(digest=B) == chosen(failure=api.RESOLVE_FAILURE_DENIED) == A
    assert chosen(digest=CONFIG) == CONFIG
    assert chosen(failure=api.RESOLVE_FAILURE_UNREACHABLE) == ""


def test_committed_image_must_be_new(store: Store) -> None:
    images.check_committed(store, image(A))
    with pytest.raises(InvalidRequest, match="invalid image"):
        images.check_committed(store, api.Image(id=A, config_digest=CONFIG))
    commit(store, images.register(store, [image(A)], "me"))
    for forged in (image(A), image(B)):  # The second has the first one's configuration.
        with pytest.raises(InvalidRequest, match="invalid image"):
            images.check_committed(store, forged)


def test_commit_cannot_claim_a_digest_that_is_in_use(store: Store) -> None:
    commit(store, images.register(store, [api.Image(id=A)], "me"))
    use(store, api.ContainerSpec(image=f"nginx@{B}"))
    for digest in (A, B):
        with pytest.raises(InvalidRequest, match="invalid image"):
            images.check_committed(store, image(digest))


def test_number_of_names_in_one_request_is_limited(store: Store) -> None:
    most = image(A, *["web:1"] * IMAGE_NAMES_MAX)
    images.register(store, [most], "me")
    with pytest.raises(InvalidRequest, match="at most 1000 names"):
        images.register(store, [most, image(B, "web:2")], "me")


@pytest.mark.parametrize(
    ("text", "name"),
    [("web", "web:latest"), (f"web:1@{A}", "web:1"), (f"web@{A}", ""), ("aaaa", "")],
)
def test_image_is_saved_under_the_tag_that_was_typed(store: Store, text: str, name: str) -> None:
    commit(store, images.register(store, [image(A, "web", "web:1")], "me"))
    assert images.saved_name(store, text) == name


@pytest.mark.parametrize(
    ("text", "why"),
    [("aaa", "not found"), ("dddd", "not found"), (B, "not found"), ("Web", "lowercase")],
)
def test_short_or_unknown_id_finds_no_image(store: Store, text: str, why: str) -> None:
    commit(store, images.register(store, [image(A)], "me"))
    with pytest.raises(InvalidRequest, match=why):
        images.resolve(store, text)


def test_digest_of_a_cluster_image_needs_no_registry(store: Store) -> None:
    index = image(B)
    index.platforms.add()
    commit(store, images.register(store, [image(A), index], "me"))
    for digest, media_type in ((A, MANIFEST_TYPE), (B, INDEX_TYPES[0])):
        found = images.resolve_locally(store, f"web@{digest}", "n")
        assert (found.digest, found.media_type, found.size_bytes) == (digest, media_type, 10)


def test_node_that_runs_processes_asks_no_registry(store: Store) -> None:
    node = api.Node(id="n", description={"engine": {"runtime": PROCESS_RUNTIME}})
    commit(store, objects.create(node, ""))
    assert images.resolve_locally(store, "nginx", "n") == api.ResolvedImage()


@pytest.mark.parametrize(
    ("name", "image", "given", "used"),
    [
        ("web", "a.test/x", "", "stored"),
        ("web", "a.test/x", "own", "own"),
        ("web", "b.test/x", "", ""),
        ("db", "a.test/x", "", ""),
        ("shop_new", "a.test/x", "", "shop's"),
    ],
)
def test_query_without_a_login_uses_the_stored_one(store: Store, name, image, given, used) -> None:
    commit(store, objects.create(api.Service(id="s", name="web"), ""))
    for key, header in (("s@a.test", "stored"), ("stack/shop@a.test", "shop's")):
        commit(store, objects.create(api.RegistryLogin(id=key, registry_auth=header), ""))
    query = api.ImageQuery(service_name=name, reference=image, registry_auth=given)
    assert images.with_stored_login(store, query).registry_auth == used


@pytest.mark.parametrize(
    "loaded", list(permutations([image(A, "web:2"), image(B, "web:3"), image(CONFIG, "web:4")]))
)
def test_archive_passes_names_along_in_any_order(store: Store, loaded) -> None:
    stored = [image(A, "web:1"), image(B, "web:2"), image(CONFIG, "web:3")]
    commit(store, images.register(store, stored, "me"))
    commit(store, images.register(store, loaded, "me"))
    assert names(store) == {A: ["web:1", "web:2"], B: ["web:3"], CONFIG: ["web:4"]}


def test_archive_that_swaps_names_is_rejected_with_a_remedy(store: Store) -> None:
    commit(store, images.register(store, [image(A, "web:1"), image(B, "web:2")], "me"))
    swapped = [image(A, "web:2"), image(B, "web:1")]
    with pytest.raises(InvalidRequest, match=f"`swarmctl image tag {A[7:19]} web:2`"):
        images.register(store, swapped, "me")
    commit(store, images.tag(store, A[7:19], "web:2", "me"))
    commit(store, images.register(store, swapped, "me"))
    assert names(store) == {A: ["web:2"], B: ["web:1"]}


def test_pinned_digest_is_kept_when_its_tag_has_moved(store: Store) -> None:
    commit(store, images.register(store, [image(B, "web:1")], "me"))
    container = api.ContainerSpec(image=f"web:1@{A}")
    images.pin_digest(store, container)
    assert container.image == f"web:1@{A}"
