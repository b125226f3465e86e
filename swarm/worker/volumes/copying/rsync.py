"""Sends volumes to another node with rsync, and names the commands that receive them."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.security.node_keys import NodeBundle
from swarm.worker.volumes import places, stalls
from swarm.worker.volumes.copying.passes import RSYNC_FLAGS, finish_pass, list_changes
from swarm.worker.volumes.copying.pipe import Pipes, open_pipes
from swarm.worker.volumes.inventory import Inventory
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.sandbox import OnLine, Sandbox
from swarm.worker.volumes.sandboxed import changes

# Both sandboxes have each volume in this folder, under its name.
VOLUMES = "/volumes"
# rsync exits with these codes if it has skipped files, for example because they have vanished.
PARTIAL_CODES = (23, 24)
HUNG_UP_CODE = 12
_TIMEOUT_CODE = 30

_PASSES_MAX = 3
# Another pass is worth its time only if the latest one took at most this share of the previous one.
_SHORTER = 0.5
_IN_PLACE_FLAGS = ("--ignore-times", "--inplace", "--existing", "--force", "-B8192")
# The client's flags must agree with these. The letters after "e." are the features of rsync 3.2.
_SERVER_IN_PLACE = ("-tRe.LsfxCIv", *_IN_PLACE_FLAGS)
_SERVER_MIRROR = ("-lHogDtpAXrSe.LsfxCIv", "--numeric-ids", "--delete", "--modify-window=-1")
# Writing in place would change all names of a file. The mirror links the names again.
_UNLINK_FIRST = f'find {VOLUMES} ! -type d -links +1 -delete && exec "$@"'
_PROGRESS = re.compile(rb" *([0-9,]+) +[0-9]+%")


def server_command(*, in_place: bool) -> list[str]:
    """Return the receiver's command. No part of it comes from the sender."""
    flags = _SERVER_IN_PLACE if in_place else _SERVER_MIRROR
    arguments = ["--server", _timeout_flag(), *flags, ".", f"{VOLUMES}/"]
    if in_place:
        return ["sh", "-c", _UNLINK_FIRST, "sh", find_program("rsync"), *arguments]
    return ["rsync", *arguments]


def _timeout_flag() -> str:
    """Make rsync notice a stall itself. Only it knows if the other side is still at work."""
    return f"--timeout={math.ceil(stalls.STALL_S)}"


def mount_volumes(folders: Mapping[str, Path]) -> dict[str, Path]:
    """Mount each volume by itself, so that a peer can't replace its folder with a link."""
    return {f"{VOLUMES}/{name}": folder for name, folder in folders.items()}


async def send(
    step: api.VolumeStep, inventory: Inventory, bundle: NodeBundle, progress: ReportProgress
) -> None:
    """Copy the step's volumes into the next generation on another node."""
    for volume in filter(places.path_of, step.volumes):
        raise StepFailed(
            f"The files at {places.path_of(volume)} can't be moved. Copy them yourself."
        )
    store, volumes = inventory.store, await inventory.find_data(step.generation_id, step.volumes)
    if not volumes:
        return
    await inventory.check_no_outside_writer(volumes)
    pipe = api.RsyncPipe(transfer_id=step.transfer_id, is_last=step.send.is_last)
    requests = {"mirror": api.PipeRequest(rsync=pipe), "in-place": api.PipeRequest(rsync=pipe)}
    requests["in-place"].rsync.in_place = True
    work = {name: store.make_memory_folder(step.transfer_id, name) for name in volumes}
    with store.use_socket_folder() as sockets:
        async with open_pipes(bundle, step.send.to, sockets, requests) as pipes:
            await _Sender(volumes, work, pipes, progress, step.send.is_last).make_passes()


@dataclass(frozen=True, slots=True)
class _Sender:
    volumes: Mapping[str, Path]
    work: Mapping[str, Path]
    pipes: Pipes
    progress: ReportProgress
    is_last: bool

    async def make_passes(self) -> None:
        previous_s = float("inf")
        for number in range(1, _PASSES_MAX + 1):
            began = time.monotonic()
            await self._make_pass("last pass" if self.is_last else f"pass {number}")
            took_s = time.monotonic() - began
            if self.is_last or took_s > _SHORTER * previous_s:
                return
            previous_s = took_s

    async def _make_pass(self, activity: str) -> None:
        """Rewrite the copies of changed files, and then mirror everything else."""
        self.progress(activity, 0, 0)
        total_bytes, listed = 0, b""
        for name, folder in self.volumes.items():
            total_bytes += await list_changes(folder, self.work[name], is_last=self.is_last)
            prefix = f"{name}/".encode()
            if paths := (self.work[name] / changes.CHANGED).read_bytes():
                listed += prefix + paths[:-1].replace(b"\0", b"\0" + prefix) + b"\0"
        done_bytes = earlier_bytes = 0

        def show_progress(line: bytes) -> None:
            nonlocal done_bytes
            if found := _PROGRESS.match(line):
                done_bytes = earlier_bytes + int(found[1].replace(b",", b""))
                self.progress(activity, done_bytes, max(done_bytes, total_bytes))

        files = ["--files-from=-", "--from0", "--ignore-missing-args", f"{VOLUMES}/"]
        in_place = ["-t", *_IN_PLACE_FLAGS, *files]
        is_rewritten = await self._run_rsync("in-place", in_place, show_progress, listed)
        earlier_bytes = done_bytes
        await self._run_rsync("mirror", [*RSYNC_FLAGS, *mount_volumes(self.volumes)], show_progress)
        if is_rewritten:
            for folder in self.work.values():
                finish_pass(folder)

    async def _run_rsync(
        self, pipe: str, arguments: Sequence[str], on_output: OnLine, stdin: bytes = b""
    ) -> bool:
        """Run rsync, and return False if it has skipped files. The last pass may skip none."""
        sandbox = Sandbox(
            read_only=mount_volumes(self.volumes) | self.pipes.read_only,
            is_urgent=self.is_last,
            may_idle=True,
        )
        # rsync splits this command at spaces, and knows no backslashes.
        shell = " ".join('"' + word.replace('"', '""') + '"' for word in self.pipes.command(pipe))
        flags = ["--no-inc-recursive", "--info=progress2", "--outbuf=N", f"--rsh={shell}"]
        command = ["rsync", _timeout_flag(), *flags, *arguments, f"node:{VOLUMES}/"]
        exit_code, errors = await sandbox.run(
            command, stdin=stdin, on_output=on_output, line_end=b"\r"
        )
        if exit_code == _TIMEOUT_CODE:
            raise stalls.stalled("rsync")
        is_whole = await self.pipes.wait() and not exit_code
        if not is_whole and (self.is_last or exit_code not in (0, *PARTIAL_CODES)):
            reason = errors[0] if errors else f"exit code {exit_code}"
            raise StepFailed(f"rsync can't copy the volumes: {reason}")
        return is_whole
