"""Tests for the oci runtime's networks, volumes, monitors and cleanup."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.monitored.power_failure import kill_node
from swarm.worker.drivers.oci import bundle
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.builtin_images.probe import PROGRAMS, build_elf
from swarm.worker.runtime.driver import (
    ContainerState,
    ExecOptions,
    HealthStatus,
    Identity,
    LogQuery,
    Port,
    RuntimeFailed,
    RuntimeRefused,
    TaskRun,
)
from swarm.worker.runtime.processes import ProcessId, wait_gone
from swarm.worker.runtime.rootfs import mount_file_system, unmount
from tests.support.agent.runtimes import first_line, make_run
from tests.support.needs import OCI, needs, require
from tests.support.waiting import WAIT_S

pytestmark = needs(*OCI)


def sh(task_id: str, script: str, **fields: object) -> TaskRun:
    return make_run(task_id, task_id, DEMO_REFERENCE, args=("sh", "-c", script), **fields)  # type: ignore[arg-type]


@pytest.fixture
def identity() -> Identity:
    return Identity(f"c{os.getpid()}-{os.urandom(4).hex()}", "n1")


@pytest.fixture
async def runtime(tmp_path: Path, identity: Identity):
    runtime = OciRuntime(identity, tmp_path / "oci")
    yield runtime
    for found in await runtime.list():
        await runtime.remove(found.task_id)
    await runtime.close()
    assert await asyncio.to_thread(traces, identity, tmp_path) == []


def traces(identity: Identity, folder: Path) -> list[str]:
    """List this node's namespaces, cgroups, mounts and secrets to detect leaks."""
    mark = router_mark(identity.cluster_id, identity.node_id)
    secrets = f"swarm-{mark}*"
    mounts = Path("/proc/self/mountinfo").read_text()
    lines = [line for line in mounts.splitlines() if str(folder) in line]
    # Other tests remove cgroups meanwhile. os.walk skips a folder that is gone, but glob raises.
    lines += [group for group, _, _ in os.walk("/sys/fs/cgroup") if mark in group]
    places = {"/run/netns": f"task-{mark}*", "/run": secrets, "/dev/shm": secrets}
    for place, pattern in places.items():
        lines += map(str, Path(place).glob(pattern))
    return lines


async def output(runtime: OciRuntime, task_id: str) -> str:
    lines = runtime.logs(task_id, LogQuery(streams=("stdout",)))
    return b"".join([line.data async for line in lines]).decode()


async def test_task_without_networks_has_only_loopback(runtime: OciRuntime):
    await runtime.prepare(sh("t", "ip -o link | wc -l", ports=(Port(80),)))
    started = await runtime.start("t")
    await runtime.wait("t")
    assert await output(runtime, "t") == "1\n"
    assert not started.endpoints


async def test_volumes_are_kept_filled_and_shared(runtime: OciRuntime):
    mounts = (
        api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/www", source="site"),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/new"),
    )
    await runtime.prepare(sh("a", "cat /www/healthz; echo a > /www/a; ls /new", mounts=mounts))
    await runtime.start("a")
    await runtime.wait("a")
    assert await output(runtime, "a") == "ok\n"
    await runtime.remove("a")
    await runtime.prepare(sh("b", "cat /www/a", mounts=mounts))
    await runtime.start("b")
    await runtime.wait("b")
    assert await output(runtime, "b") == "a\n"


async def test_isolation(runtime: OciRuntime):
    script = (
        "ps | wc -l; mount -t tmpfs x /tmp 2>/dev/null || echo nomount; "
        "echo 1 > /proc/sys/kernel/hostname 2>/dev/null || echo noproc; "
        "cat /proc/kcore | head -c 1 | wc -c; unshare -U true 2>/dev/null || echo nouser; "
        "ls /dev | grep -c sd; grep CapEff /proc/self/status"
    )
    await runtime.prepare(sh("t", script))
    await runtime.start("t")
    await runtime.wait("t")
    lines = (await output(runtime, "t")).splitlines()
    assert lines[1:6] == ["nomount", "noproc", "0", "nouser", "0"]
    assert lines[6].split()[1] == "00000000a80425fb"  # These are Docker's default capabilities.


async def test_terminal_and_exec(runtime: OciRuntime):
    await runtime.prepare(sh("t", "test -t 1 && echo tty; sleep 600", tty=True))
    await runtime.start("t")
    assert await first_line(runtime, "t") == b"tty\r\n"
    process = await runtime.exec(
        "t", ExecOptions(("sh", "-c", "id -u; tty"), tty=True, user="nobody")
    )
    said = b"".join([line.data async for line in process.output()])
    # runc may translate newlines twice just after it starts.
    assert said.replace(b"\r\r\n", b"\r\n").startswith(b"65534\r\n/dev/pts/")
    assert await process.wait() == 0
    await process.close()


async def test_container_dies_when_its_monitor_is_killed(runtime: OciRuntime):
    await runtime.prepare(sh("t", "sleep 600"))
    started = await runtime.start("t")
    monitor = runtime.task_dir("t").read_monitor()
    process = runtime.task_dir("t").read_started()
    assert monitor is not None
    assert process is not None
    os.kill(monitor.pid, signal.SIGKILL)
    ended = await asyncio.wait_for(runtime.wait("t"), WAIT_S)
    assert ended.exit_code is None
    assert started.pid == process.process.pid
    await asyncio.wait_for(wait_gone(process.process), WAIT_S)


async def test_container_is_listed_as_exited_after_power_loss(
    runtime: OciRuntime, tmp_path: Path, identity: Identity
):
    await runtime.prepare(sh("t", "sleep 600"))
    await runtime.start("t")
    process = runtime.task_dir("t").read_started()
    assert process is not None
    assert await asyncio.to_thread(kill_node, tmp_path) == 1
    await asyncio.wait_for(wait_gone(ProcessId(*process.process)), 10)
    again = OciRuntime(identity, tmp_path / "oci")
    (found,) = await again.list()
    assert found.state is ContainerState.EXITED
    await again.remove("t")
    await again.close()


async def test_half_prepared_task_is_prepared_again(runtime: OciRuntime):
    await runtime.prepare(sh("t", "echo hi"))
    (runtime.task_dir("t").path / "run.json").unlink()
    assert [found.state for found in await runtime.list()] == [ContainerState.CREATED]
    await runtime.prepare(sh("t", "echo hi"))
    await runtime.start("t")
    assert (await runtime.wait("t")).exit_code == 0


@pytest.mark.parametrize(
    ("run", "field"),
    [
        (make_run("t", "t", "not/here"), "image"),
        (make_run("t", "t", "not a name"), "image"),
        (sh("t", "x", user="nobodyhere"), "user"),
        (
            sh(
                "t",
                "x",
                mounts=(api.Mount(type=api.MOUNT_TYPE_BIND, target="/x", source="/no/such/place"),),
            ),
            "mounts",
        ),
        (
            sh(
                "t",
                "x",
                mounts=(api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/x", source="../../etc"),),
            ),
            "mounts",
        ),
        (
            sh(
                "t",
                "x",
                mounts=(
                    api.Mount(
                        type=api.MOUNT_TYPE_VOLUME, target="/x", source="v", volume_driver="nfs"
                    ),
                ),
            ),
            "mounts",
        ),
        (sh("t", "x", log_driver=api.LogDriver(name="gelf")), "log_driver"),
        (sh("t", "x", capability_add=("NOPE",)), "cap_add"),
    ],
)
async def test_refusals_name_the_field_and_leave_nothing(
    runtime: OciRuntime, run: TaskRun, field: str
):
    with pytest.raises(RuntimeRefused) as refused:
        await runtime.prepare(run)
    assert refused.value.field == field
    assert await runtime.list() == []


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"o": "password=hunter2"}, 'needs "type" and "device"'),
        ({"type": "nosuchfs", "device": "//server", "o": "password=hunter2"}, "No such device"),
        ({"type": "none", "device": "/no/such/place", "o": "bind"}, "No such file"),
    ],
)
async def test_volume_that_cannot_be_mounted_is_refused(
    runtime: OciRuntime, options: dict[str, str], reason: str
):
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME, target="/x", source="v", volume_options=options)
    with pytest.raises(RuntimeRefused, match=reason) as refused:
        await runtime.prepare(sh("t", "x", mounts=(mount,)))
    assert "hunter2" not in str(refused.value)
    assert await runtime.list() == []
    assert not runtime._volume_mounts._directory.exists()


def volume_at(target: str, **options: str) -> tuple[api.Mount]:
    kind = api.MOUNT_TYPE_VOLUME
    return (api.Mount(type=kind, source="v", target=target, volume_options=options),)


async def run_script(runtime: OciRuntime, task_id: str, script: str, mounts: tuple[api.Mount]):
    await runtime.prepare(sh(task_id, script, mounts=mounts))
    await runtime.start(task_id)
    assert (await runtime.wait(task_id)).exit_code == 0


async def test_new_options_never_hide_a_local_volume(runtime: OciRuntime):
    with pytest.raises(RuntimeRefused, match="No such device"):
        await runtime.prepare(sh("t1", "x", mounts=volume_at("/v", type="typo", device="tmpfs")))
    await run_script(runtime, "t2", "touch /v/rows", volume_at("/v"))
    with pytest.raises(RuntimeRefused, match="already has files"):
        await runtime.prepare(sh("t3", "x", mounts=volume_at("/v", type="tmpfs", device="tmpfs")))
    await run_script(runtime, "t4", "cat /v/rows", volume_at("/v"))


async def test_new_task_sees_a_replaced_host_folder(runtime: OciRuntime, tmp_path: Path):
    folder = tmp_path / "db"
    folder.mkdir()
    mounts = volume_at("/v", type="none", o="bind", device=str(folder))
    await run_script(runtime, "t1", "touch /v/old", mounts)
    folder.rename(tmp_path / "db.old")
    folder.mkdir()
    await run_script(runtime, "t2", "touch /v/new", mounts)
    assert [path.name for path in folder.iterdir()] == ["new"]


async def test_half_filled_volume_is_refused_until_emptied(runtime: OciRuntime, tmp_path: Path):
    folder = tmp_path / "small"
    folder.mkdir()
    mount_file_system("tmpfs", folder, "tmpfs", 0, "size=4k")
    try:
        run = sh("t", "x", mounts=volume_at("/bin", type="none", o="bind", device=str(folder)))
        for reason in ("No space left", "only partly"):
            with pytest.raises(RuntimeRefused, match=reason):
                await runtime.prepare(run)
    finally:
        unmount(folder)


async def test_removing_a_task_leaves_the_hosts_mounts(runtime: OciRuntime, tmp_path: Path):
    folder, shared = tmp_path / "mnt", 1 << 20  # systemd makes all mounts shared.
    folder.mkdir()
    mount_file_system("tmpfs", folder, "tmpfs", 0, "")
    try:
        mount_file_system("", folder, "", shared, "")
        (folder / "disk").mkdir()
        mount_file_system("tmpfs", folder / "disk", "tmpfs", 0, "")
        mounts = volume_at("/v", type="none", o="rbind", device=str(folder))
        await run_script(runtime, "t", "touch /v/disk/rows", mounts)
        await runtime.remove("t")
        assert (folder / "disk/rows").exists()
    finally:
        unmount(folder)


async def test_an_image_without_a_shell_or_passwd(runtime: OciRuntime, tmp_path: Path):
    require("x86-or-arm")
    program = PROGRAMS[os.uname().machine]
    archive = tmp_path / "tiny.tar"
    await asyncio.to_thread(
        write_archive,
        archive,
        "tiny:1",
        [Entry("run-me", build_elf(*program))],
        {"Cmd": ["/run-me"]},
    )
    assert await runtime.images.load(archive) == ["tiny:1"]
    await runtime.prepare(make_run("t", "t", "tiny:1", user="1000:1000"))
    await runtime.start("t")
    assert (await runtime.wait("t")).exit_code == 0


async def test_hung_health_checks_are_killed_in_the_container(runtime: OciRuntime):
    check = api.HealthCheck(
        test=("CMD", "sleep", "611"), interval_ns=10**7, timeout_ns=3 * 10**8, retries=2
    )
    await runtime.prepare(sh("t1", "sleep 600", health_check=check))
    await runtime.start("t1")
    async with asyncio.timeout(20), contextlib.aclosing(runtime.health("t1")) as changes:  # type: ignore[type-var]
        seen = [(await anext(changes)).status for _ in range(2)]
    assert seen == [HealthStatus.STARTING, HealthStatus.UNHEALTHY]
    look = ExecOptions(("sh", "-c", "cat /proc/[0-9]*/cmdline"))
    process = await runtime.exec("t1", look)
    running = b"".join([piece.data async for piece in process.output()])
    await process.close()
    assert b"600" in running
    assert b"611" not in running


async def test_task_cancelled_during_prepare_leaves_nothing(
    runtime: OciRuntime, monkeypatch: pytest.MonkeyPatch
):
    begun, go_on = threading.Event(), threading.Event()
    assemble = bundle.write_bundle

    def slow(run: TaskRun, around: bundle.BundleInputs) -> None:
        begun.set()
        go_on.wait()
        assemble(run, around)

    monkeypatch.setattr(bundle, "write_bundle", slow)
    preparing = asyncio.create_task(runtime.prepare(sh("t1", "true")))
    await asyncio.to_thread(begun.wait)
    preparing.cancel()
    done, _ = await asyncio.wait({preparing}, timeout=0.1)
    go_on.set()
    assert not done
    await asyncio.wait({preparing})
    await runtime.remove("t1")


async def test_deep_folders_of_a_task_are_removed(runtime: OciRuntime, tmp_path: Path):
    deep = "/d" * 1500
    volume = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="deep", target="/data")
    await runtime.prepare(sh("t1", f"busybox mkdir -p {deep} /data{deep}", mounts=[volume]))
    await runtime.start("t1")
    assert (await runtime.wait("t1")).exit_code == 0
    await runtime.remove("t1")
    assert await runtime.volumes.remove("deep") is not None
    assert not os.listdir(tmp_path / "oci/tasks") + os.listdir(tmp_path / "oci/volumes")  # noqa: PTH208
    # The node's other users can't reach the setuid programs and devices of layers and volumes.
    assert not (tmp_path / "oci").stat().st_mode & 0o077


async def test_start_that_hangs_is_ended(
    runtime: OciRuntime, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """A task can leave a FIFO in a volume, which runc then reads as the next task's users."""
    monkeypatch.setattr("swarm.worker.drivers.oci.runtime.CONTAINER_START_S_MAX", 1)
    (tmp_path / "etc").mkdir()
    for name in ("passwd", "group"):
        os.mkfifo(tmp_path / "etc" / name)
    etc = api.Mount(type=api.MOUNT_TYPE_BIND, source=str(tmp_path / "etc"), target="/etc")
    await runtime.prepare(sh("t1", "true", mounts=[etc]))
    with pytest.raises(RuntimeFailed, match="didn't start within"):
        await runtime.start("t1")
