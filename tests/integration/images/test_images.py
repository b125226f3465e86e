"""Tests for loading, running, replicating and removing images on real daemons."""

from __future__ import annotations

import asyncio
import base64
import json
import shutil
from pathlib import Path

import pytest

from swarm.client.registry_logins import registry_auth
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from tests.support.images.registry import serve_registry
from tests.support.linux.leftovers import files_containing
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.needs import OCI, needs
from tests.support.waiting import until

pytestmark = needs(*OCI)


def test_an_image_that_one_node_has_runs_on_all(
    clusters: Clusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = tmp_path / "image.tar"
    asyncio.run(write_demo_image(archive, "mine/app:1"))
    cluster = clusters.up(1, 2, "oci")
    at_first = unpacked(cluster)
    assert cluster.do("load", "-i", str(archive)) == "Loaded image: mine/app:1\n"
    digest = cluster.do("image", "inspect", "-f", "{{.Descriptor.digest}}", "mine/app:1").strip()
    until(lambda: cluster.do("image", "inspect", "-f", "{{len .Nodes}}", "mine/app:1") == "2\n")

    # A service keeps its original image when the tag moves to another one.
    cluster.do(
        "service", "create", "--name", "all", "--mode", "global", "--entrypoint", "sleep",
        "--stop-grace-period", "1s", "mine/app:1", "1000",
    )  # fmt: skip
    assert digest in cluster.do("service", "inspect", "all")
    cluster.do("tag", "mine/app:1", "mine/app:2")
    assert cluster.do("rmi", "mine/app:1") == "Untagged: mine/app:1\n"
    refused = cluster.run("rmi", "mine/app:2")
    assert refused.returncode == 1
    assert "used by the following service: all" in refused.stderr
    assert len(having(cluster, digest)) == 3

    script = "seq 9; head -c 40000 /dev/zero | tr '\\0' x; echo err >&2; exit 7"
    ran = cluster.run("run", "--rm", "mine/app:2", "sh", "-c", script)
    written = "1\n2\n3\n4\n5\n6\n7\n8\n9\n" + "x" * 40_000
    assert (ran.returncode, ran.stdout, ran.stderr) == (7, written, "err\n")

    cluster.do("service", "rm", "all")
    (listed,) = cluster.do("image", "ls", "-q", "--no-trunc", "mine/app:2").split()
    assert f"Deleted: {listed}" in cluster.do("rmi", "mine/app:2")
    until(lambda: not having(cluster, digest))
    until(lambda: bool(cluster.do("image", "prune", "-f")) and unpacked(cluster) <= at_first)
    assert cluster.do("images", "-q") == ""

    if shutil.which("skopeo") is not None:
        the_image_of_a_registry_runs_with_a_login(cluster, tmp_path, monkeypatch)


def the_image_of_a_registry_runs_with_a_login(
    cluster: Cluster, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(folder))
    # A prune spares the tiny image with which each node tries its runtime.
    own_layers, own_blobs = unpacked(cluster), list_blobs(cluster)
    with serve_registry(folder / "served") as registry:
        image = f"{registry}/private/app:1"
        auth = base64.b64encode(b"me:secret").decode()
        login = json.dumps({"auths": {registry: {"auth": auth}}})
        (folder / "config.json").write_text(login)
        create = (
            "service", "create", "--detach", "--entrypoint", "sleep", "--restart-delay", "1m",
            "--stop-grace-period", "1s",
        )  # fmt: skip
        cluster.do(*create, "--name", "refused", image, "1000")
        words = "the registry refused the login"
        until(lambda: words in cluster.do("service", "ps", "--no-trunc", "refused"))
        cluster.do(*create, "--name", "pulled", "--with-registry-auth", image, "1000")
        until(lambda: cluster.running("pulled"))
    header = registry_auth({"DOCKER_CONFIG": str(folder)}, image)
    assert header
    shown = cluster.do("service", "inspect", "pulled") + cluster.do("history", "service", "pulled")
    assert header not in shown
    assert not files_containing(cluster.folder, header.encode())
    cluster.do("service", "rm", "refused", "pulled")
    assert unpacked(cluster) > own_layers
    until(lambda: bool(cluster.do("image", "prune", "-af")) and unpacked(cluster) == own_layers)
    until(lambda: list_blobs(cluster) <= own_blobs)


def list_blobs(cluster: Cluster) -> set[Path]:
    return set(cluster.folder.glob("*/worker/images/blobs/sha256/*"))


def unpacked(cluster: Cluster) -> set[Path]:
    """Return the unpacked layer directories of all nodes."""
    return set(cluster.folder.glob("*/worker/runtime/oci/layers/*"))


def having(cluster: Cluster, digest: str) -> list[Path]:
    """Return the path of the image's manifest on each node that has it."""
    return list(cluster.folder.glob(f"*/worker/images/blobs/sha256/{digest.partition(':')[2]}"))
