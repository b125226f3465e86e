"""Tests for the `swarmctl image` commands."""

import time

import pytest

from swarm import api
from tests.support.fakes.rejections import reject_as_missing

HOUR_NS = 3_600_000_000_000


@pytest.fixture
def images(manager_class, monkeypatch):
    """Give the fake manager a list of images. This must run before the manager starts."""
    found = [
        api.Image(
            config_digest="sha256:a1", names=["shop/web:1", "shop/web:latest"], created_at_ns=1
        ),
        api.Image(config_digest="sha256:b2", names=["shop/worker:1"], created_at_ns=2),
        api.Image(config_digest="sha256:d4", names=["[::1]:5000/a:1"], created_at_ns=0),
        api.Image(config_digest="sha256:c3", names=["nginx:latest"], created_at_ns=3),
    ]
    monkeypatch.setattr(
        manager_class,
        "ListImages",
        lambda _self, _request, _context: api.ListImagesResponse(images=found),
    )


@pytest.mark.parametrize(
    ("words", "names"),
    [
        (["nginx"], ["nginx:latest"]),
        (["shop/w*"], ["shop/worker:1", "shop/web:1", "shop/web:latest"]),
        (["shop/web:1"], ["shop/web:1"]),
        (["[::1]:5000/a"], ["[::1]:5000/a:1"]),
        (["*"], ["nginx:latest"]),
        (["-f", "reference=*:1"], []),
        (["-f", "reference=*/*:1"], ["shop/worker:1", "shop/web:1", "[::1]:5000/a:1"]),
        (["-f", "dangling=true"], []),
        (["-f", "before=b2"], ["shop/web:1", "shop/web:latest", "[::1]:5000/a:1"]),
        (["-f", "since=shop/web"], ["nginx:latest", "shop/worker:1"]),
        (["-f", "since=shop/web", "-f", "before=nginx"], ["shop/worker:1"]),
    ],
)
def test_which_images_are_listed(images, manager, swarmctl, words, names):
    shown = swarmctl("image", "ls", "--format", "{{.Repository}}:{{.Tag}}", *words)
    assert (shown.out.split(), shown.err) == (names, "")


def test_before_filter_with_unknown_image_is_an_error(images, manager, swarmctl):
    shown = swarmctl("images", "-f", "before=nosuch")
    assert (shown.code, shown.out, shown.err) == (1, "", "Error: no such image: nosuch\n")


def test_invalid_filter_value_is_rejected(images, manager, swarmctl):
    shown = swarmctl("images", "-f", "dangling=yes")
    assert (shown.code, shown.out, shown.err) == (
        1,
        "",
        "Invalid dangling filter: 'yes'. Choose from true, false, 1, 0.\n",
    )


@pytest.fixture
def pruned(manager_class, monkeypatch):
    """Record the candidate images of each prune request."""
    now_ns = time.time_ns()
    found = [
        api.Image(
            id="old", created_at_ns=now_ns - 48 * HOUR_NS, labels={"keep": "1", "env": "test"}
        ),
        api.Image(id="new", created_at_ns=now_ns - HOUR_NS, labels={"env": "prod"}),
        api.Image(id="plain", created_at_ns=now_ns - HOUR_NS),
    ]
    asked = []

    def prune(_self, request, _context):
        asked.append((request.all, list(request.image_ids)))
        return api.PruneImagesResponse(deleted=request.image_ids, reclaimed_bytes=1000)

    monkeypatch.setattr(
        manager_class, "ListImages", lambda *_: api.ListImagesResponse(images=found)
    )
    monkeypatch.setattr(manager_class, "PruneImages", prune)
    return asked


@pytest.mark.parametrize(
    ("filters", "among"),
    [
        ([], []),
        (["until=24h"], ["old"]),
        (["label=env"], ["old", "new"]),
        (["label=env=prod"], ["new"]),
        (["label!=env=prod"], ["old", "plain"]),
        (["label!=env=prod", "label!=keep"], ["plain"]),
        (["until=10m", "label=env", "label!=keep"], ["new"]),
    ],
)
def test_prune_applies_filters(pruned, manager, swarmctl, filters, among):
    words = [word for text in filters for word in ("--filter", text)]
    shown = swarmctl("image", "prune", "-af", *words)
    assert (shown.code, shown.err, pruned) == (0, "", [(True, among)])


def test_prune_with_no_match_removes_nothing(pruned, manager, swarmctl):
    shown = swarmctl("image", "prune", "-f", "--filter", "label=nosuch")
    assert (shown.out, pruned) == ("Total reclaimed space: 0B\n", [])


@pytest.mark.parametrize(
    ("filters", "message"),
    [
        (["until=soon"], 'invalid value for "until": failed to parse value as time or duration'),
        (["until="], 'invalid value for "until": it is empty'),
        (["until=1h", "until=2h"], "more than one until filter specified"),
        (["dangling=true"], "invalid filter 'dangling': choose from label, label!, until"),
    ],
)
def test_prune_with_invalid_filter_removes_nothing(pruned, manager, swarmctl, filters, message):
    words = [word for text in filters for word in ("--filter", text)]
    shown = swarmctl("image", "prune", "-f", *words)
    assert (shown.code, shown.out, pruned) == (1, "", [])
    assert message in shown.err


@pytest.fixture
def no_images(manager_class, monkeypatch):
    def refuse(_self, _request, context):
        reject_as_missing(context, "image nosuch")

    monkeypatch.setattr(manager_class, "RemoveImage", refuse)


def test_forced_removal_of_missing_image_only_warns(images, no_images, manager, swarmctl):
    shown = swarmctl("rmi", "-f", "nosuch")
    assert (shown.code, shown.out, shown.err) == (0, "", "Error: no such image: nosuch\n")


@pytest.mark.parametrize(
    ("words", "unsupported"),
    [
        (("image", "import", "a"), "'swarmctl image import'"),
        (("stack", "config", "--skip-interpolation"), "--skip-interpolation"),
    ],
)
def test_docker_only_features_are_reported_unsupported(swarmctl, words, unsupported):
    assert swarmctl(*words).err == f"{unsupported} is not supported yet\n"


def test_top_level_alias_uses_its_own_name_in_messages(swarmctl):
    """Errors must say `swarmctl rmi`, because `swarmctl rm` removes containers."""
    refused = swarmctl("rmi").err
    assert refused.startswith("swarmctl: 'swarmctl rmi' requires at least 1 argument\n")
    assert "Usage:  swarmctl rmi [OPTIONS] IMAGE" in refused
    shown = swarmctl("images", "--help").out
    assert shown.startswith("Usage:  swarmctl images [OPTIONS]")
    assert "swarmctl list" not in shown


def test_image_build_is_build(swarmctl):
    assert "Build an image from a Dockerfile" in swarmctl("image", "build", "--help").out


@pytest.mark.parametrize("words", [("rmi", "web"), ("image", "prune", "-f")])
def test_deleted_image_has_the_id_of_its_listing(
    manager_class, monkeypatch, request, swarmctl, words
):
    image = api.Image(id="sha256:manifest", config_digest="sha256:a1")
    for name, answer in (
        ("ListImages", api.ListImagesResponse(images=[image])),
        ("RemoveImage", api.RemoveImageResponse(deleted=[image.id])),
        ("PruneImages", api.PruneImagesResponse(deleted=[image.id])),
    ):
        monkeypatch.setattr(manager_class, name, lambda *_, answer=answer: answer, raising=False)
    request.getfixturevalue("manager")
    assert "Deleted: sha256:a1\n" in swarmctl(*words).out
