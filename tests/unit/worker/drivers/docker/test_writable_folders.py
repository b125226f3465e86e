"""Tests for finding a container's writable folder, with a stand-in for Docker's containerd."""

import tempfile
from pathlib import Path
from unittest.mock import AsyncMock

import grpc
import pytest

from swarm.api.v1 import containerd_pb2 as messages
from swarm.worker.drivers.docker import writable_folders
from swarm.worker.drivers.docker.writable_folders import WritableFolders

IN_CONTAINERD = {"Id": "c1", "Driver": "overlayfs", "GraphDriver": {"Data": None}}


async def list_mounts(request, context):
    namespace = dict(context.invocation_metadata())["containerd-namespace"]
    if (namespace, request.snapshotter, request.key) != ("moby-7.7", "overlayfs", "c1"):
        await context.abort(grpc.StatusCode.NOT_FOUND, "snapshot does not exist")
    options = ["workdir=/a=b/3/work", "upperdir=/a=b/3/fs", "lowerdir=/a=b/2/fs", "index=off"]
    return messages.ContainerdMountsResponse(mounts=[messages.ContainerdMount(options=options)])


def open_folders(info):
    docker = AsyncMock(**{"read_newest_info.return_value": info})
    return WritableFolders(lambda: docker)


def describe(socket):
    return {"Containerd": {"Address": str(socket), "Namespaces": {"Containers": "moby-7.7"}}}


@pytest.fixture
async def containerd():
    handler = grpc.unary_unary_rpc_method_handler(
        list_mounts,
        messages.ContainerdMountsRequest.FromString,
        messages.ContainerdMountsResponse.SerializeToString,
    )
    name = "containerd.services.snapshots.v1.Snapshots"
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler(name, {"Mounts": handler})]
    )
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "socket")
        server.add_insecure_port(f"unix:{socket}")
        await server.start()
        yield server, open_folders(describe(socket))
        await server.stop(None)


async def test_containerd_names_the_folder(containerd):
    _, folders = containerd
    assert await folders.find(IN_CONTAINERD) == "/a=b/3/fs"
    assert await folders.find(IN_CONTAINERD | {"Id": "removed"}) is None


async def test_stopped_containerd_does_not_hide_the_folder(containerd, monkeypatch):
    server, folders = containerd
    await folders.find(IN_CONTAINERD)
    await server.stop(None)
    monkeypatch.setattr(writable_folders, "_TIMEOUT_S", 0.05)
    with pytest.raises(OSError, match="containerd at /"):
        await folders.find(IN_CONTAINERD)


async def test_containerd_that_is_unnamed_or_elsewhere_has_no_folder(tmp_path):
    for info in ({}, describe(tmp_path / "missing")):
        assert await open_folders(info).find(IN_CONTAINERD) is None


@pytest.mark.parametrize(("data", "folder"), [({"UpperDir": "/diff"}, "/diff"), (None, None)])
async def test_classic_store_names_the_folder_itself(data, folder):
    shown = {"Id": "c1", "Driver": "overlay2", "GraphDriver": {"Data": data}}
    assert await open_folders({}).find(shown) == folder
