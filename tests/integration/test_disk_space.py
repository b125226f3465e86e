"""A real node on a small disk measures what uses it, and frees space."""

from __future__ import annotations

import json

import pytest

from swarm import api
from tests.support.docker.cli import DockerCli
from tests.support.loopback.small_node import MIB, small_node
from tests.support.waiting import until

WRITE = "head -c 3000000 /dev/zero >/scratch; head -c 2000000 /dev/zero >/data/orders"


def test_full_disk_loses_only_what_nothing_needs(
    request: pytest.FixtureRequest, runtime_name: str
) -> None:
    with small_node(request, runtime_name) as node:

        def large_containers() -> list[str]:
            items = node.measure(api.DISK_ITEM_KIND_CONTAINER)
            return sorted(
                i.name.partition(".")[0] for i in items if i.size_bytes > 2 * MIB and not i.in_use
            )

        def image_bytes() -> int:
            return sum(item.size_bytes for item in node.measure(api.DISK_ITEM_KIND_IMAGE))

        node.load_image("app:1", 1)
        node.load_image("named:1", 2)
        node.do(
            "service", "create", "-d", "--name=once", "--restart-condition=none",
            "--label=com.docker.stack.namespace=shop", "--mount=src=orders,dst=/data",
            "app:1", "sh", "-c", WRITE,
        )  # fmt: skip
        node.do("run", "--name=kept", "-v=notes:/data", "app:1", "sh", "-c", WRITE)
        until(lambda: large_containers() == ["kept", "once"])

        node.fill_disk()
        until(lambda: "Removed the files of task once.1." in node.daemon.log())
        assert large_containers() == ["kept"]
        assert not node.do("service", "logs", "once")
        volumes = {item.name: item for item in node.measure(api.DISK_ITEM_KIND_VOLUME)}
        assert min(volumes[name].size_bytes for name in ("orders", "notes")) >= 2_000_000
        assert "shop" in node.do("system", "df")

        before = image_bytes()
        docker = DockerCli(node.daemon.docker_socket, request.getfixturevalue("tmp_path"))
        assert json.loads(docker.get("/system/df").read())["LayersSize"] == before
        pruned = node.daemon.control.PruneImages(api.PruneImagesRequest(all=True))
        assert list(pruned.untagged) == ["named:1"]
        assert pruned.reclaimed_bytes == pytest.approx(before - image_bytes(), abs=MIB / 10)
        assert pruned.reclaimed_bytes > 4 * MIB
