"""The runtime's network tests again, on Podman's version of Docker's API."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.runtime.driver import RuntimeRefused, RunVolume
from tests.support.agent.routed_runtime import RoutedRuntime, node, sh
from tests.support.conformance.links import (  # noqa: F401
    test_host_shares_the_network_and_none_has_loopback,
    test_task_prepared_before_a_restart_gets_its_links,
)
from tests.support.linux.leftovers import mounts_of, processes_of
from tests.support.needs import OCI, needs, require
from tests.support.waiting import until

__all__ = ["node"]

pytestmark = [needs(*OCI), pytest.mark.parametrize("node", ["podman"], indirect=True)]


@pytest.fixture(scope="module")
def podman() -> Iterator[Path]:
    """Serve Docker's API from a private Podman, and yield its socket."""
    require("podman")
    with tempfile.TemporaryDirectory(prefix="podman", ignore_cleanup_errors=True) as name:
        folder = Path(name)
        # Podman's default limits are higher than an unprivileged test machine may set.
        (folder / "conf").write_text(
            '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]\n'
        )
        command = ["podman", "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=file"]
        command += [f"--{part}={folder / part}" for part in ("root", "runroot", "tmpdir")]
        command += [
            "--storage-driver=vfs",
            "system",
            "service",
            "--time=0",
            f"unix://{folder}/sock",
        ]
        environment = {**os.environ, "CONTAINERS_CONF": f"{folder}/conf"}
        with subprocess.Popen(command, env=environment) as process:
            try:
                until((folder / "sock").exists)
                yield folder / "sock"
            finally:
                process.terminate()
        # The clean-up after a container's exit hangs if its folder is deleted meanwhile.
        until(lambda: not processes_of(folder))
        # Podman sometimes leaves the /dev/shm of a removed container mounted.
        for mount in mounts_of(folder):
            subprocess.run(["umount", mount.split()[4]], check=False)


async def test_subpath_is_refused(node: RoutedRuntime) -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/v", volume_subpath="a")
    with pytest.raises(RuntimeRefused, match="Podman's Docker API can't mount a subpath"):
        await node.runtime.prepare(sh("part", "true", mounts=[mount]))


async def test_new_volume_gets_its_options_and_labels(node: RoutedRuntime, tmp_path: Path) -> None:
    (folder := tmp_path / "disk").mkdir()
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="bound", target="/v")
    mount.volume_options.update(type="none", o="bind", device=str(folder))
    mount.volume_labels["tier"] = "db"
    for name in ("first", "second"):
        await node.run_task(sh(name, f"touch /v/{name}", mounts=[mount]))
        assert (folder / name).exists()
    assert [dict(one.labels) for one in await node.runtime.volumes.list()] == [{"tier": "db"}]


async def test_generation_keeps_its_files_but_no_volume(
    node: RoutedRuntime, tmp_path: Path
) -> None:
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/etc")
    volume = RunVolume("data", generation_id="g1", folder=str(tmp_path / "g1/_data"))
    await node.run_task(sh("own", "touch /etc/first", mounts=[mount], volumes=(volume,)))
    await node.runtime.remove("own")
    assert {"first", "passwd"} <= {path.name for path in (tmp_path / "g1/_data").iterdir()}
    assert not await node.runtime.volumes._list_matching({"label": ["swarm.binding"]})
    await node.runtime.volumes.delete_folder(tmp_path / "g1")
    assert not (tmp_path / "g1").exists()
