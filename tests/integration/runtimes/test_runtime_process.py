"""Tests for the process runtime with real processes, including killed monitors."""

from __future__ import annotations

import asyncio
import json
import os
import pwd
import signal
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.drivers.monitored.power_failure import kill_node
from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.runtime.driver import (
    ContainerState,
    ExecOptions,
    HealthStatus,
    LogQuery,
    Port,
    RuntimeFailed,
    RuntimeRefused,
    TaskFile,
    TaskRun,
)
from swarm.worker.runtime.monitor.identity import process_identity
from swarm.worker.runtime.processes import ProcessId, is_alive, wait_gone
from tests.support.agent.runtimes import fetch, first_line, make_run
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import needs
from tests.support.waiting import WAIT_S


def sh(task_id: str, script: str, **fields: object) -> TaskRun:
    return make_run(task_id, f"web.1.{task_id}", "any", args=("sh", "-c", script), **fields)  # type: ignore[arg-type]


@pytest.fixture
async def runtime(tmp_path: Path):
    runtime = ProcessRuntime(tmp_path / "process")
    yield runtime
    for found in await runtime.list():
        await runtime.remove(found.task_id)
    await runtime.close()


def task_dir(tmp_path: Path, task_id: str) -> TaskDir:
    return TaskDir(tmp_path / "process" / "tasks" / task_id)


async def output(runtime: ProcessRuntime, task_id: str, **how: object) -> list[tuple[str, bytes]]:
    return [(line.stream, line.data) async for line in runtime.logs(task_id, LogQuery(**how))]  # type: ignore[arg-type]


async def test_probe_runs_a_process_and_leaves_nothing(runtime: ProcessRuntime, tmp_path: Path):
    await runtime.probe()
    assert list((tmp_path / "process" / "tasks").iterdir()) == []


async def test_finished_task_has_exit_code_and_output(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "echo out; echo err >&2; printf tail; exit 3"))
    started = await runtime.start("t1")
    assert started.started_at_ns > 0
    ended = await runtime.wait("t1")
    assert (ended.exit_code, ended.oom, ended.message) == (3, False, "")
    assert ended.finished_at_ns >= started.started_at_ns
    lines = await output(runtime, "t1")
    assert [data for stream, data in lines if stream == "stdout"] == [b"out\n", b"tail"]
    assert [data for stream, data in lines if stream == "stderr"] == [b"err\n"]
    assert await output(runtime, "t1", streams=("stderr",)) == [("stderr", b"err\n")]
    assert await output(runtime, "t1", since_ns=ended.finished_at_ns) == []


async def test_names_labels_and_states_in_the_list(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "sleep 600", labels={"a": "b"}))
    await runtime.prepare(sh("t1", "exit 9"))  # Preparing a task again keeps its original command.
    (created,) = await runtime.list()
    assert (created.task_id, created.name, created.state) == (
        "t1",
        "web.1.t1",
        ContainerState.CREATED,
    )
    assert created.labels == {"a": "b"}
    first = await runtime.start("t1")
    again = await runtime.start("t1")
    assert first == again
    assert [found.state for found in await runtime.list()] == [ContainerState.RUNNING]
    await runtime.kill("t1")
    (exited,) = await runtime.list()
    assert exited.state is ContainerState.EXITED
    assert exited.exit is not None
    assert exited.exit.exit_code == 128 + signal.SIGKILL


async def test_stop_sends_the_stop_signal_then_kills(runtime: ProcessRuntime):
    await runtime.prepare(sh("soft", "trap 'exit 7' INT; echo up; while :; do sleep 0.05; done"))
    await runtime.prepare(sh("hard", "trap '' TERM; echo up; while :; do sleep 0.05; done"))
    for task_id in ("soft", "hard"):
        await runtime.start(task_id)
        assert await first_line(runtime, task_id) == b"up\n"
    await runtime.stop("soft", "SIGINT", 10)
    assert (await runtime.wait("soft")).exit_code == 7
    await runtime.stop("hard", "", 0.2)
    assert (await runtime.wait("hard")).exit_code == 137
    await runtime.stop("hard")
    await runtime.stop("unknown")


async def test_leftover_processes_die_with_their_task(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "setsid sleep 600 & echo $!; exit 0"))
    await runtime.start("t1")
    assert (await asyncio.wait_for(runtime.wait("t1"), WAIT_S)).exit_code == 0
    orphan = int((await output(runtime, "t1"))[0][1])
    assert _start_time(orphan) == 0


async def test_a_port_is_given_and_reachable(runtime: ProcessRuntime):
    run = make_run(
        "t1", "web.1.t1", "swarm/demo:latest", env=("SWARM_SLOT=4",), ports=(Port(80), Port(443))
    )
    await runtime.prepare(run)
    started = await runtime.start("t1")
    assert set(started.endpoints) == {Port(80), Port(443)}
    assert b"demo listens" in await first_line(runtime, "t1")
    page = await fetch(*started.endpoints[Port(80)])
    assert b"200 OK" in page
    assert b"slot: 4" in page
    assert f"PORT_443={started.endpoints[Port(443)].port}".encode() in page


async def test_a_port_of_both_protocols_has_one_number(runtime: ProcessRuntime):
    """A port that is published for TCP and UDP, as for DNS, has only one $PORT_ variable."""
    ports = (Port(53), Port(53, "udp"), Port(80))
    await runtime.prepare(sh("t1", "echo $PORT $PORT_53 $PORT_80", ports=ports))
    dns, dns_udp, web = [(await runtime.start("t1")).endpoints[port].port for port in ports]
    assert dns == dns_udp
    assert await first_line(runtime, "t1") == f"{dns} {dns} {web}\n".encode()


async def test_given_ports_are_free_on_every_address(runtime: ProcessRuntime):
    with ExitStack() as held:
        listeners = [held.enter_context(socket.create_server(("127.0.0.2", 0))) for _ in range(200)]
        await runtime.prepare(sh("t1", "sleep 600", ports=tuple(Port(n) for n in range(1, 201))))
        given = {endpoint.port for endpoint in (await runtime.start("t1")).endpoints.values()}
        assert len(given) == 200
        assert not given & {listener.getsockname()[1] for listener in listeners}


async def test_a_command_that_cannot_be_started(runtime: ProcessRuntime, tmp_path: Path):
    await runtime.prepare(sh("t1", "true", dir=str(tmp_path / "nowhere")))
    with pytest.raises(RuntimeFailed, match="nowhere"):
        await runtime.start("t1")
    ended = await runtime.wait("t1")
    assert ended.exit_code is None
    assert "nowhere" in ended.message
    with pytest.raises(RuntimeFailed):
        await runtime.start("t1")


@pytest.mark.parametrize(
    ("run", "field"),
    [
        (make_run("t", "n", "nginx"), "image"),
        (make_run("t", "n", "", args=("no-such-program-here",)), "command"),
        (sh("t", "true", mounts=(api.Mount(type=api.MOUNT_TYPE_TMPFS, target="/x"),)), "mounts"),
        (sh("t", "true", hostname="h"), "hostname"),
        (sh("t", "true", files=(TaskFile("/etc/passwd", b""),)), "files"),
        (sh("t", "true", user="no-such-user-here"), "user"),
        (sh("t", "true", stop_signal="SIGNOPE"), "stop_signal"),
        (sh("t", "true", log_driver=api.LogDriver(name="syslog")), "log_driver"),
        (sh("../t", "true"), "task_id"),
    ],
)
async def test_unsupported_settings_are_rejected(runtime: ProcessRuntime, run: TaskRun, field: str):
    with pytest.raises(RuntimeRefused) as refused:
        await runtime.prepare(run)
    assert refused.value.field == field
    assert "\n" not in str(refused.value)


async def test_an_agent_that_was_killed_finds_its_tasks(tmp_path: Path, runtime: ProcessRuntime):
    script = f"""
import asyncio, os, signal
from pathlib import Path
from swarm import api
from swarm.worker.runtime.driver import TaskRun
from swarm.worker.drivers.process.runtime import ProcessRuntime
async def main():
    runtime = ProcessRuntime(Path({str(tmp_path / "process")!r}))
    for task_id, tail in (("short", "exit 5"), ("long", "read x")):
        spec = api.ContainerSpec(open_stdin=True, args=("sh", "-c", "echo up; " + tail))
        await runtime.prepare(TaskRun(task_id, task_id, spec))
        await runtime.start(task_id)
    os.kill(os.getpid(), signal.SIGKILL)
asyncio.run(main())
"""
    agent = await asyncio.create_subprocess_exec(sys.executable, "-c", script)
    assert await agent.wait() == -signal.SIGKILL
    assert (await asyncio.wait_for(runtime.wait("short"), WAIT_S)).exit_code == 5
    assert await output(runtime, "short", follow=True) == [("stdout", b"up\n")]
    started = await runtime.start("long")
    assert started.pid
    assert await first_line(runtime, "long") == b"up\n"
    await runtime.stop("long", grace_s=5)
    assert (await runtime.wait("long")).exit_code == 128 + signal.SIGTERM


async def test_killed_monitor_gives_an_unknown_exit_code(runtime: ProcessRuntime, tmp_path: Path):
    await runtime.prepare(sh("t1", "sleep 600 & echo $!; wait"))
    started = await runtime.start("t1")
    child = int(await first_line(runtime, "t1"))
    monitor = task_dir(tmp_path, "t1").read_monitor()
    assert monitor is not None
    os.kill(monitor.pid, signal.SIGKILL)
    ended = await asyncio.wait_for(runtime.wait("t1"), WAIT_S)
    assert ended.exit_code is None
    assert "monitor process was killed" in ended.message
    for pid in (started.pid, child):
        await wait_gone(ProcessId(pid, _start_time(pid)))
    assert (await runtime.list())[0].exit == ended


def _start_time(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
    except FileNotFoundError:
        return 0


async def test_a_killed_spawner_is_started_again(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "read x", open_stdin=True))
    await runtime.start("t1")
    spawner = runtime._spawner._process
    assert spawner is not None
    spawner.kill()
    await spawner.wait()
    await runtime.prepare(sh("t2", "exit 4"))
    await runtime.start("t2")
    assert (await runtime.wait("t2")).exit_code == 4
    assert [found.state for found in await runtime.list()] == [
        ContainerState.RUNNING,
        ContainerState.EXITED,
    ]


async def test_power_cut(runtime: ProcessRuntime, tmp_path: Path):
    await runtime.prepare(sh("t1", "setsid sh -c 'echo $$; sleep 600' & wait"))
    started = await runtime.start("t1")
    child = int(await first_line(runtime, "t1"))
    monitor = task_dir(tmp_path, "t1").read_monitor()
    assert monitor is not None
    assert await asyncio.to_thread(kill_node, tmp_path) == 1
    for pid in (started.pid, child):
        await wait_gone(ProcessId(pid, _start_time(pid)))
    assert not is_alive(monitor)
    assert (await runtime.wait("t1")).exit_code is None


async def test_tty_exec_and_stats(runtime: ProcessRuntime):
    await runtime.prepare(
        sh("t1", "test -t 1 && echo tty; read x; echo $x", tty=True, env=("A=b",))
    )
    await runtime.start("t1")
    assert await first_line(runtime, "t1") == b"tty\r\n"
    process = await runtime.exec(
        "t1", ExecOptions(("sh", "-c", "echo $A; cat; exit 6"), open_stdin=True)
    )
    await process.write(b"typed")
    await process.close_stdin()
    said = b"".join([line.data async for line in process.output()])
    assert said == b"b\ntyped"
    assert await process.wait() == 6
    await process.close()
    stats = (await runtime.stats(["t1"]))["t1"]
    assert stats.pids >= 1
    assert stats.memory_bytes > 0


async def test_task_and_exec_lose_the_oom_score_of_swarmd(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "cat /proc/self/oom_score_adj; read x", open_stdin=True))
    await runtime.start("t1")
    assert int(await first_line(runtime, "t1")) >= 900
    process = await runtime.exec("t1", ExecOptions(("cat", "/proc/self/oom_score_adj")))
    assert int(b"".join([line.data async for line in process.output()])) >= 900
    await process.close()


async def test_exec_with_a_terminal(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "read x", open_stdin=True))
    await runtime.start("t1")
    process = await runtime.exec(
        "t1", ExecOptions(("sh", "-c", "read x; stty size; echo got $x"), tty=True)
    )
    await process.resize(33, 77)
    await process.write(b"hello\n")
    said = b"".join([line.data async for line in process.output()])
    assert b"33 77" in said
    assert b"got hello" in said
    assert await process.wait() == 0
    await process.close()
    for run in (runtime.exec, runtime.exec_detached):
        with pytest.raises(RuntimeFailed, match="cannot run"):
            await run("t1", ExecOptions(("no-such-program-here",)))


async def test_detached_exec_runs_the_command(runtime: ProcessRuntime, tmp_path: Path):
    await runtime.prepare(sh("t1", "read x", open_stdin=True))
    await runtime.start("t1")
    os.mkfifo(tmp_path / "told")
    options = ExecOptions(("sh", "-c", f"echo $A$LANG > {tmp_path}/told"), env=("A=b", "LANG"))
    await runtime.exec_detached("t1", options)
    assert await asyncio.to_thread((tmp_path / "told").read_text) == "b\n"


async def test_health_stream_reports_changes_until_task_ends(
    runtime: ProcessRuntime, tmp_path: Path
):
    flag = tmp_path / "healthy"
    check = api.HealthCheck(
        test=("CMD-SHELL", f"test -e {flag}"), interval_ns=20_000_000, retries=2
    )
    await runtime.prepare(sh("t1", "read x", open_stdin=True, health_check=check))
    await runtime.start("t1")
    seen: list[HealthStatus] = []
    async for health in runtime.health("t1"):
        seen.append(health.status)
        if health.status is HealthStatus.UNHEALTHY:
            flag.touch()
        elif health.status is HealthStatus.HEALTHY:
            await runtime.kill("t1")
    assert seen == [HealthStatus.STARTING, HealthStatus.UNHEALTHY, HealthStatus.HEALTHY]


async def test_without_a_check_health_is_none(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "read x", open_stdin=True))
    await runtime.start("t1")
    assert [health.status async for health in runtime.health("t1")] == [HealthStatus.NONE]


async def test_concurrent_tasks_leave_no_files_behind(runtime: ProcessRuntime, tmp_path: Path):
    ids = [f"t{number}" for number in range(20)]

    async def live(task_id: str) -> int | None:
        await runtime.prepare(sh(task_id, "exit 2"))
        await runtime.start(task_id)
        ended = await runtime.wait(task_id)
        await runtime.remove(task_id)
        return ended.exit_code

    assert set(await asyncio.gather(*map(live, ids))) == {2}
    assert list((tmp_path / "process" / "tasks").iterdir()) == []


async def test_secrets_stay_in_memory_while_the_task_exists(runtime: ProcessRuntime):
    files = (
        TaskFile("/run/secrets/a/key", b"secret", mode=0o400),
        TaskFile("/motd", b"hello", mode=0o444),
    )
    script = "stat -c %a $SECRETS_DIR/a/key; cat $SECRETS_DIR/a/key $CONFIGS_DIR/motd; pwd"
    await runtime.prepare(sh("t1", f"{script}; echo $SECRETS_DIR", files=files))
    await runtime.start("t1")
    assert (await runtime.wait("t1")).exit_code == 0
    lines = [line.data.decode().strip() async for line in runtime.logs("t1", LogQuery())]
    assert lines[0] == "400"
    assert lines[1].startswith("secrethello")
    directory = Path(lines[-1])
    assert (directory / "a" / "key").exists()
    assert directory.parent.stat().st_mode & 0o777 == 0o700
    await runtime.remove("t1")
    assert not directory.parent.exists()


@needs("root")
async def test_a_task_of_another_user_reads_its_secrets(runtime: ProcessRuntime):
    before = os.umask(0o077)
    try:
        files = (TaskFile("/run/secrets/a/key", b"secret", mode=0o400, uid=65534),)
        script = "cat $SECRETS_DIR/a/key; id -u"
        await runtime.prepare(sh("t1", script, files=files, user="65534", dir="/"))
    finally:
        os.umask(before)
    await runtime.start("t1")
    assert (await runtime.wait("t1")).exit_code == 0
    assert b"".join(data for _, data in await output(runtime, "t1")) == b"secret65534\n"
    await runtime.remove("t1")


@needs("root")
async def test_task_gets_home_and_name_of_its_own_user(runtime: ProcessRuntime):
    """The task must not inherit swarmd's $HOME, which its user can't write to."""
    nobody = pwd.getpwuid(65534)
    for user, said in ("65534", f"{nobody.pw_dir} {nobody.pw_name}"), ("54321", "/ 54321"):
        await runtime.prepare(sh(user, "echo $HOME $USER", user=user))
        await runtime.start(user)
        assert (await runtime.wait(user)).exit_code == 0
        assert b"".join(data for _, data in await output(runtime, user)) == f"{said}\n".encode()
        await runtime.remove(user)


async def test_output_waits_for_first_attach_and_slow_reader(
    runtime: ProcessRuntime, tmp_path: Path
):
    size = 1_000_000
    script = f"head -c {size} /dev/zero; echo written >{tmp_path}/written; exit 4"
    await runtime.prepare(sh("t1", script, attach_first=True))
    await runtime.start("t1")
    attachment = await runtime.attach("t1")
    assert attachment is not None
    seen = 0
    async for piece in attachment.output():
        if not seen:
            assert not (tmp_path / "written").exists()
        seen += len(piece.data)
    await attachment.close()
    assert seen == size
    assert (await runtime.wait("t1")).exit_code == 4


async def test_stdin_once_closes_when_last_client_detaches(
    runtime: ProcessRuntime,
):
    await runtime.prepare(sh("t1", "cat; exit 5", open_stdin=True, attach_first=True))
    await runtime.start("t1")
    first, second = await runtime.attach("t1"), await runtime.attach("t1")
    assert first is not None
    assert second is not None
    await first.write(b"a\n")
    await first.close()  # Disconnect without closing stdin, as a killed client would.
    await second.write(b"b\n")
    said = b""
    async for piece in second.output():
        said += piece.data
        if said == b"a\nb\n":
            break
    await second.close()
    assert (await asyncio.wait_for(runtime.wait("t1"), WAIT_S)).exit_code == 5


async def test_task_emptied_by_power_loss_is_prepared_again(
    runtime: ProcessRuntime, tmp_path: Path
):
    await runtime.prepare(sh("t1", "exit 4"))
    (task_dir(tmp_path, "t1").path / "run.json").write_bytes(b"")
    (found,) = await runtime.list()
    assert found.state is ContainerState.CREATED
    await runtime.prepare(sh("t1", "exit 4"))
    await runtime.start("t1")
    assert (await runtime.wait("t1")).exit_code == 4


async def test_reused_pid_after_reboot_is_not_taken_for_a_task(
    runtime: ProcessRuntime, tmp_path: Path
):
    """After a reboot, another process may have the monitor's PID and start time."""
    await runtime.prepare(sh("t1", "exit 0"))
    await runtime.start("t1")
    await runtime.wait("t1")
    folder = task_dir(tmp_path, "t1").path
    (folder / "exit.json").unlink()
    somebody = {**process_identity(os.getpid()), "boot": "the one before", "started_at_ns": 1}
    for name in ("monitor.json", "started.json"):
        (folder / name).write_text(json.dumps(somebody))
    (found,) = await runtime.list()
    assert found.exit is not None
    assert found.exit.exit_code is None
    await runtime.kill("t1")


async def test_killed_spawner_does_not_fail_a_start(runtime: ProcessRuntime, tmp_path: Path):
    for task_id in ("t1", "t2"):
        await runtime.prepare(sh(task_id, "sleep 600"))
    await runtime.start("t1")
    monitor = task_dir(tmp_path, "t1").read_monitor()
    assert monitor is not None
    stat = await asyncio.to_thread(Path(f"/proc/{monitor.pid}/stat").read_text)
    spawner = int(stat.rpartition(")")[2].split()[1])
    os.kill(spawner, signal.SIGSTOP)
    starting = asyncio.create_task(runtime.start("t2"))
    while task_dir(tmp_path, "t2").read_launch() is None:  # noqa: ASYNC110 - then it is asked for
        await asyncio.sleep(0)
    os.kill(spawner, signal.SIGKILL)
    assert (await asyncio.wait_for(starting, WAIT_S)).pid


async def test_task_exit_does_not_wait_for_a_slow_reader(runtime: ProcessRuntime):
    size = 400_000
    await runtime.prepare(sh("t1", f"read x; head -c {size} /dev/zero", open_stdin=True))
    await runtime.start("t1")
    slow, quick = await runtime.attach("t1"), await runtime.attach("t1")
    assert slow is not None
    assert quick is not None
    await quick.write(b"go\n")
    ending = asyncio.create_task(runtime.wait("t1"))
    first = await anext(aiter(slow.output()))
    quickly = [len(piece.data) async for piece in quick.output()]
    assert (await ending).exit_code == 0
    slowly = [len(first.data)] + [len(piece.data) async for piece in slow.output()]
    assert (sum(quickly), sum(slowly)) == (size, size)
    await slow.close()
    await quick.close()


async def test_stdin_of_detached_task_stays_open(runtime: ProcessRuntime):
    await runtime.prepare(sh("t1", "read a; read b; exit 6", open_stdin=True))
    await runtime.start("t1")
    first = await runtime.attach("t1")
    assert first is not None
    await first.write(b"a\n")
    await first.close_stdin()
    await first.close()
    second = await runtime.attach("t1")
    assert second is not None
    await second.write(b"b\n")
    assert (await runtime.wait("t1")).exit_code == 6
    await second.close()


async def test_a_task_that_has_filled_the_disk_has_an_exit_code(tmp_path: Path):
    with mount_tmpfs(tmp_path / "disk", "1m") as disk:
        runtime = ProcessRuntime(disk)
        await runtime.prepare(sh("t1", "cat /dev/zero > zeros; echo full; exit 3"))
        await runtime.start("t1")
        assert (await runtime.wait("t1")).exit_code == 3
        await runtime.remove("t1")
        await runtime.close()
