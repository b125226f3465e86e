"""Tests for choosing a runtime, and for building the demo image without busybox."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.model.images.reference import is_demo
from swarm.worker.drivers.select import choose_runtime, driver_class
from swarm.worker.runtime.builtin_images import demo
from swarm.worker.runtime.driver import Identity, RuntimeConfig, RuntimeFailed, RuntimeRefused


def config(tmp_path: Path, **fields: str) -> RuntimeConfig:
    return RuntimeConfig(tmp_path, Identity("c", "n"), **fields)


async def test_auto_skips_runtimes_that_do_not_work(tmp_path: Path):
    nothing = {"docker_host": str(tmp_path / "none.sock"), "oci_runtime": "no-such-runtime"}
    choice = await choose_runtime("auto", config(tmp_path, **nothing))
    assert choice.runtime.name == "demo"
    assert list(choice.reason_by_skipped) == ["docker", "oci"]
    assert "none.sock" in choice.reason_by_skipped["docker"]
    reason = choice.reason_by_skipped["oci"]
    assert "no-such-runtime" in reason or "root" in reason
    await choice.runtime.close()


async def test_auto_prefers_docker(tmp_path: Path, dockerd: Path):
    choice = await choose_runtime("auto", config(tmp_path, docker_host=str(dockerd)))
    assert (choice.runtime.name, choice.reason_by_skipped) == ("docker", {})
    await choice.runtime.close()


async def test_auto_stays_with_the_runtime_that_has_tasks(tmp_path: Path):
    """A different runtime would report the running tasks as lost."""
    engineless = config(tmp_path, docker_host=str(tmp_path / "none.sock"))
    choice = await choose_runtime("auto", engineless, kept="demo")
    assert (choice.runtime.name, choice.stays) == ("demo", True)
    await choice.runtime.close()
    with pytest.raises(RuntimeFailed, match=r"docker: .*none\.sock.* This node keeps its tasks"):
        await choose_runtime("auto", engineless, kept="docker")
    with pytest.raises(RuntimeFailed, match="Start it with `--runtime process`"):
        await choose_runtime("auto", engineless, kept="process")


async def test_full_disk_keeps_the_runtime_that_has_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    async def probe(_: object) -> str:
        raise RuntimeFailed("cannot create the container: No space left on device")

    monkeypatch.setattr(driver_class("oci"), "probe", probe)
    choice = await choose_runtime("auto", config(tmp_path), kept="oci")
    assert choice.runtime.name == "oci"
    await choice.runtime.close()


async def test_chosen_runtime_that_does_not_work_is_an_error(tmp_path: Path):
    with pytest.raises(RuntimeFailed, match=r"docker: .*none\.sock") as failed:
        await choose_runtime("docker", config(tmp_path, docker_host=str(tmp_path / "none.sock")))
    assert "\n" not in str(failed.value)


async def test_unknown_runtime_error_lists_known_runtimes(tmp_path: Path):
    with pytest.raises(RuntimeFailed, match="auto, docker, oci, demo, process"):
        await choose_runtime("rocket", config(tmp_path))


async def test_process_runtime_rejects_image_load(tmp_path: Path):
    choice = await choose_runtime("process", config(tmp_path))
    images = choice.runtime.images
    assert await images.has("swarm/demo:latest")
    with pytest.raises(RuntimeRefused, match="can't be loaded"):
        await images.load(tmp_path / "x.tar")
    await choice.runtime.close()


async def test_missing_static_busybox_gets_an_install_hint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    (tmp_path / "busybox").write_bytes(b"#!/bin/sh\n")
    monkeypatch.setattr(demo, "BUSYBOX_PATHS", (str(tmp_path / "busybox"), "/no/such/busybox"))
    with pytest.raises(RuntimeFailed, match="busybox-static"):
        await demo.write_demo_image(tmp_path / "demo.tar")


@pytest.mark.parametrize(
    ("reference", "expected"),
    [
        ("swarm/demo", True),
        ("swarm/demo:2", True),
        ("docker.io/swarm/demo@sha256:ab", True),
        ("swarm/demos", False),
        ("other/swarm/demo", False),
    ],
)
def test_demo_image_references_are_recognized(reference: str, expected: bool):
    assert is_demo(reference) is expected
