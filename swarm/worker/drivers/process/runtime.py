"""The process runtime, which runs each task as a plain process without isolation.

It ignores a task's image and runs its command on the machine, so it is used only with
`--runtime process`. Settings that need isolation, such as mounts or limits, are rejected.

A task gets a free port in `$PORT_<target>` for each published port, and the first of them also in
`$PORT`. Its secrets and configs are in-memory files in `$SECRETS_DIR` and `$CONFIGS_DIR`.
"""

from __future__ import annotations

import asyncio
import contextlib
import grp
import os
import pwd
import resource
import shutil
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple, Self, TypedDict

from swarm import api
from swarm.host.priority import choose_oom_score
from swarm.model.containers.file_target import CONFIGS_FOLDER, SECRETS_FOLDER
from swarm.model.containers.isolation import find_isolation_setting
from swarm.model.images.reference import is_demo
from swarm.model.networks.networks import NONE
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.worker.drivers.monitored.contents import LocalContents
from swarm.worker.drivers.monitored.options import launch_options, run_options
from swarm.worker.drivers.monitored.runtime import MonitoredRuntime
from swarm.worker.drivers.monitored.subprocess_exec import SubprocessExec, start_detached
from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.drivers.oom_score import oom_score_of
from swarm.worker.drivers.process import demo_server
from swarm.worker.drivers.process.ports import PortClaims
from swarm.worker.drivers.task_files import TaskFiles
from swarm.worker.runtime.builtin_images.probe import run_probe
from swarm.worker.runtime.driver import (
    Contents,
    Endpoint,
    ExecOptions,
    ExecProcess,
    Images,
    Port,
    RuntimeConfig,
    RuntimeFailed,
    RuntimeRefused,
    Started,
    Stats,
    TaskFile,
    TaskRun,
    merge_env,
)
from swarm.worker.runtime.measured import measure_processes
from swarm.worker.runtime.processes import ProcessId, process_tree

INHERITED_ENV = ("PATH", "HOME", "USER", "LANG", "TZ", "TMPDIR")
HOST = "127.0.0.1"
FILE_VARIABLES = {"secrets": "SECRETS_DIR", "configs": "CONFIGS_DIR"}


class User(NamedTuple):
    uid: int
    gid: int
    groups: tuple[int, ...]


class _ExecContext(TypedDict):
    """A command that is run in a task, with its environment, working directory and user."""

    argv: tuple[str, ...]
    env: dict[str, str]
    cwd: str
    user: User | None


class ProcessRuntime(MonitoredRuntime):
    """A runtime driver that runs plain processes and keeps their state under `state_dir`."""

    name = PROCESS_RUNTIME

    def __init__(self, state_dir: Path) -> None:
        directory = state_dir / "tasks"
        super().__init__(directory)
        self._files = TaskFiles(str(directory.absolute()))
        self._ports = PortClaims()

    @classmethod
    def from_config(cls, config: RuntimeConfig) -> Self:
        return cls(config.state_dir / cls.name)

    @property
    def images(self) -> ProcessImages:
        return ProcessImages()

    async def probe(self) -> str:
        spec = api.ContainerSpec(command=(sys.executable, "-I", "-S", "-c", ""))
        try:
            await run_probe(self, f"probe{os.getpid()}", spec)
        except (RuntimeRefused, RuntimeFailed, OSError) as error:
            raise RuntimeFailed(f"cannot start a process: {error}") from None
        return ""

    async def prepare(self, run: TaskRun) -> Sequence[str]:
        task = self.task_dir(run.task_id)
        if task.read_run() is not None:
            return []
        content = _run_record(run)
        try:
            (task.path / "work").mkdir(parents=True, exist_ok=True)
            user = content["user"]
            if user:
                os.chown(task.path / "work", user[0], user[1])
            content["env"] += self._write_files(run, user)
            task.write_run(content)
        except OSError as error:
            raise RuntimeFailed(f"cannot write {error.filename}: {error.strerror}") from None
        return []

    def _write_files(self, run: TaskRun, user: User | None) -> list[str]:
        """Write the task's secrets and configs to files.

        Return the environment variables that tell the task where to find them.
        """
        if not run.files:
            return []
        files = {_file_name(file): file for file in run.files}
        owner = (user.uid, user.gid) if user else None
        directory = self._files.write_named(run.task_id, files, owner)
        folders = dict.fromkeys(name.partition("/")[0] for name in files)
        return [f"{FILE_VARIABLES[folder]}={directory / folder}" for folder in folders]

    async def start(self, task_id: str) -> Started:
        started = await self.start_monitor(task_id)
        ports: dict[str, int] = (self.task_dir(task_id).read_launch() or {})["ports"]
        return Started(
            container_id=task_id,
            pid=started.process.pid if self.is_running(task_id) else 0,
            started_at_ns=started.started_at_ns,
            endpoints={Port.parse(key): Endpoint(HOST, number) for key, number in ports.items()},
        )

    def _launch_record(self, task: TaskDir) -> dict[str, Any]:
        run = task.read_run() or {}
        targets = {key: key.partition("/")[0] for key in run["ports"]}
        # TCP and UDP share one `$PORT_<target>`.
        wanted = dict.fromkeys(targets.values() or [""])
        numbers = {target: self._ports.claim(task.task_id) for target in wanted}
        env = [item for item in run["env"] if not item.startswith("PORT=")]
        env.append(f"PORT={next(iter(numbers.values()))}")
        env += [f"PORT_{target}={number}" for target, number in numbers.items() if target]
        return {
            "kind": "process",
            "argv": run["argv"],
            "env": env,
            "working_dir": run["working_dir"] or str(task.path / "work"),
            "user": run["user"],
            "rlimits": run["rlimits"],
            "oom_score_adj": run["oom_score_adj"],
            **launch_options(run),
            "oom_files": [],
            "ports": {key: numbers[target] for key, target in targets.items()},
        }

    async def remove(self, task_id: str) -> None:
        await self.cancel_or_kill(task_id)
        self._ports.release(task_id)
        await asyncio.to_thread(self._files.remove, task_id)
        await self.remove_dir(task_id)

    async def _end_leftovers(self, task: TaskDir) -> None:
        """Kill any processes left in a task's session after its monitor process has died."""
        child = task.read_child()
        if child is None:
            return
        for process in await asyncio.to_thread(_session_pids, child):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)

    def _measure_tasks(self, pid_by_task: Mapping[str, int]) -> dict[str, Stats]:
        return measure_processes(pid_by_task)

    async def exec(self, task_id: str, options: ExecOptions) -> ExecProcess:
        return await SubprocessExec.start(
            **self._exec_context(task_id, options),
            tty=options.tty,
            open_stdin=options.open_stdin,
            size=options.size,
            control=True,
        )

    async def _start_check(self, task_id: str, command: tuple[str, ...]) -> ExecProcess:
        return await self.exec(task_id, ExecOptions(command))

    async def exec_detached(self, task_id: str, options: ExecOptions) -> None:
        start_detached(**self._exec_context(task_id, options))

    async def contents(self, task_id: str) -> Contents:
        """Return the task's `Contents`. Tasks aren't isolated, so paths refer to host files."""

        async def list_pids() -> list[int]:
            pid = self.running_process(task_id).process.pid
            return [found.pid for found in await asyncio.to_thread(process_tree, {pid}, {pid})]

        return LocalContents(list_pids)

    def _exec_context(self, task_id: str, options: ExecOptions) -> _ExecContext:
        """Return the task's environment, directory and user, overridden by `options`."""
        self.running_process(task_id)
        launch = self.task_dir(task_id).read_launch() or {}
        user = User(*launch["user"]) if launch["user"] else None
        if options.user:
            user = _resolve_user(options.user)
        env = merge_env(launch["env"], options.env)
        cwd = options.working_dir or launch["working_dir"]
        argv = _drop_oom_protection(options.command, env, cwd)
        return _ExecContext(argv=argv, env=env, cwd=cwd, user=user)


class ProcessImages(Images):
    """An image store that offers only the demo image, which is emulated by a Python script."""

    async def has(self, reference: str) -> bool:
        return is_demo(reference)

    async def load(self, archive: Path) -> list[str]:
        raise RuntimeRefused(
            f"{archive.name} can't be loaded, because this node runs plain processes only."
        )


def _drop_oom_protection(
    argv: tuple[str, ...], env: Mapping[str, str], cwd: str
) -> tuple[str, ...]:
    """Wrap a command so that it doesn't inherit swarmd's OOM score.

    A missing program isn't wrapped, so that its start still raises an error.
    """
    program = str(Path(cwd, argv[0])) if "/" in argv[0] else argv[0]
    choom = shutil.which("choom")
    if choom and shutil.which(program, path=env.get("PATH", os.defpath)):
        return (choom, "-n", str(choose_oom_score()), "--", *argv)
    return argv


def _run_record(run: TaskRun) -> dict[str, Any]:
    """Return the task settings to save on disk, or raise RuntimeRefused if one is unsupported."""
    _refuse_isolation(run)
    for file in run.files:
        _file_name(file)
    record = run_options(run)
    user = _resolve_user(run.container.user) if run.container.user else None
    env = _task_env(run, user)
    return {
        **record,
        "argv": _command_line(run, env),
        "env": env,
        "working_dir": run.container.dir,
        "user": user,
        "rlimits": [
            _parse_rlimit(limit.name, limit.soft, limit.hard) for limit in run.container.ulimits
        ],
        "oom_score_adj": oom_score_of(run),
        "ports": [f"{port.target}/{port.protocol}" for port in run.ports],
    }


def _refuse_isolation(run: TaskRun) -> None:
    has_networks = bool(run.networks) or run.predefined_network == NONE
    if setting := find_isolation_setting(run.container, run.resources, has_networks=has_networks):
        raise RuntimeRefused(
            f"This node can't set {setting}, because it runs plain processes only. Use a "
            "node with Docker or runc.",
            setting,
        )


def _file_name(file: TaskFile) -> str:
    """Map a secret's or config's target path to `secrets/NAME` or `configs/NAME`.

    Raise RuntimeRefused for other targets, because they would be paths on the host.
    """
    target = PurePosixPath(file.target)
    if target.is_relative_to(SECRETS_FOLDER):
        return f"secrets/{target.relative_to(SECRETS_FOLDER)}"
    if str(target.parent) == CONFIGS_FOLDER:
        return f"configs/{target.name}"
    raise RuntimeRefused(
        f"This node can't put a file at {file.target}, because it runs plain processes only. "
        "Give a name without a folder, or use a node with Docker or runc.",
        "files",
    )


def _command_line(run: TaskRun, env: list[str]) -> list[str]:
    argv = [*run.container.command, *run.container.args]
    if not argv and is_demo(run.container.image):
        return [sys.executable, "-I", "-S", demo_server.__file__]
    if not argv:
        raise RuntimeRefused(
            f'This node can\'t run image "{run.container.image}", because it runs plain '
            "processes only. Use a node with Docker or runc, or try the image swarm/demo.",
            "image",
        )
    path = dict(item.split("=", 1) for item in env).get("PATH", os.defpath)
    if shutil.which(argv[0], path=path) is None:
        raise RuntimeRefused(f'The program "{argv[0]}" is not on this machine.', "command")
    return argv


def _task_env(run: TaskRun, user: User | None) -> list[str]:
    merged = {name: os.environ[name] for name in INHERITED_ENV if name in os.environ}
    if user is not None:
        merged["HOME"], merged["USER"] = _home_and_name(user.uid)
    merged = merge_env(map("=".join, merged.items()), run.container.env)
    return [f"{name}={value}" for name, value in merged.items()]


def _parse_rlimit(name: str, soft: int, hard: int) -> tuple[int, int, int]:
    number = getattr(resource, f"RLIMIT_{name.upper()}", None)
    if number is None:
        raise RuntimeRefused(f'Unknown ulimit "{name}".', "ulimits")
    return number, soft, hard


def _resolve_user(text: str) -> User | None:
    """Look up `name|uid[:group|gid]` on the host.

    Return None if the task can run as the current user. Raise RuntimeRefused if the user doesn't
    exist or swarmd isn't allowed to switch to it.
    """
    name, _, group = text.partition(":")
    try:
        entry = pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
        uid, gid = entry.pw_uid, entry.pw_gid
        groups = tuple(os.getgrouplist(entry.pw_name, gid))
    except KeyError:
        if not name.isdigit():
            raise RuntimeRefused(f'This machine has no user "{name}".', "user") from None
        uid, gid, groups = int(name), 0, ()
    if group:
        try:
            gid = int(group) if group.isdigit() else grp.getgrnam(group).gr_gid
        except KeyError:
            raise RuntimeRefused(f'This machine has no group "{group}".', "user") from None
        groups = (gid,)
    if os.geteuid() == 0:
        return User(uid, gid, groups)
    if uid != os.geteuid():
        raise RuntimeRefused(
            f'The task can\'t run as user "{text}", because swarmd is not running as root.', "user"
        )
    return None


def _home_and_name(uid: int) -> tuple[str, str]:
    """Return a user's home directory and name, or "/" and the UID for an unknown user."""
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:
        return "/", str(uid)
    return entry.pw_dir, entry.pw_name


def _session_pids(child: ProcessId) -> list[int]:
    found = process_tree(set(), {child.pid})
    if any(other.pid == child.pid and other != child for other in found):
        return []  # The PID was reused, so none of the task's processes are left.
    return [process.pid for process in found]
