"""Sends a dataset's changes to its standby with `btrfs send` (docs/design/failover.md)."""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
import time
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import grpc.aio

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.host.trees import tree_bytes
from swarm.model.calls.rejections import ErrorKind
from swarm.model.failover import COPY_LAG_MAX_S, COPY_PERIOD_S
from swarm.model.snapshots import SNAPSHOT_ID_LENGTH
from swarm.model.volumes import describe_volume
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import node_channel
from swarm.worker.volumes import stalls
from swarm.worker.volumes.copying import pipe
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.places import check_name
from swarm.worker.volumes.pool import btrfs
from swarm.worker.volumes.pool.held_space import HeldSpace, SpaceNeeded
from swarm.worker.volumes.pool.pool_file import room_bytes
from swarm.worker.volumes.sandbox import Sandbox
from swarm.worker.volumes.standby.copies import RECEIVE_FAILURES_MAX, SNAPSHOTS, CopyStore
from swarm.worker.volumes.standby.stream_order import StreamOrder
from swarm.worker.volumes.store import DATA, check_no_nested

log = logging.getLogger(__name__)

# The standby may get its assignments a moment later. After this time, the next copy tries again.
ACCEPT_TIMEOUT_S = 5.0
# This many copies work at once. Each then waits for another turn, so a large one starves no other.
_TURNS_MAX = 2
_TURN_S = 1.0
_MEASURING_SHARE = 0.02  # A dataset may have millions of files, so it is rarely measured.
# After a copy, older snapshots begin for this long, and each may take this long. So the next copy
# still keeps up. One that takes longer rests for an hour.
_OLDER_S, _OLDER_STREAM_S, _GIVE_UP_S = COPY_PERIOD_S / 2, COPY_LAG_MAX_S / 3, 3600.0


class _Sent(NamedTuple):
    is_copy: bool
    # True if the standby may want further snapshots.
    has_more: bool


@dataclass(slots=True)
class _Outage:
    """A dataset's failed copies in a row."""

    # The pool had this room after the first of them.
    room_bytes: int
    measure_at: float = 0.0


class _Turn:
    """One copy's share of the node. A turn also ends while its copy waits for a slow standby."""

    def __init__(self, turns: asyncio.Semaphore) -> None:
        self._turns = turns
        self._timer: asyncio.TimerHandle | None = None

    async def wait(self) -> None:
        if self._timer is None:
            await self._turns.acquire()
            self._timer = asyncio.get_running_loop().call_later(_TURN_S, self.close)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._turns.release()


class CopySender:
    def __init__(self, copies: CopyStore, bundle: Callable[[], NodeBundle]) -> None:
        self._copies = copies
        self._pool = copies.pool
        self._bundle = bundle
        self._turns = asyncio.Semaphore(_TURNS_MAX)
        self._progress_by_dataset_id: dict[str, ReportProgress] = {}
        self._outage_by_dataset_id: dict[str, _Outage] = {}
        # Maps a snapshot's id to the standby that it hasn't reached, and the time of the next try.
        self._given_up_by_id: dict[str, tuple[str, float]] = {}

    async def send_for_step(self, copy: api.CopyStep, progress: ReportProgress) -> None:
        """Send a copy that a transfer waits for. Also report on a copy that it queues behind."""
        progress("copying", 0, 0)
        if copy.with_all_snapshots:
            self._given_up_by_id.clear()
        self._progress_by_dataset_id[copy.label.dataset_id] = progress
        try:
            for tries_left in range(RECEIVE_FAILURES_MAX, -1, -1):
                try:
                    return await self.send_copy(copy, pipe.ACCEPT_TIMEOUT_S)
                except StepFailed as error:
                    may_pass = error.kind == ErrorKind.RECEIVE_FAILED or isinstance(
                        error, SpaceNeeded
                    )
                    if not (tries_left and may_pass):
                        raise
        finally:
            self._progress_by_dataset_id.pop(copy.label.dataset_id, None)

    async def send_copy(self, copy: api.CopyStep, accept_timeout_s: float) -> None:
        """Return once the standby durably has every write from before this call."""
        key = copy.label.dataset_id
        async with self._copies.hold(key):
            await self._pool.open()
            await asyncio.to_thread(self._check_volumes, copy)
            outage = self._outage_by_dataset_id.pop(key, None)
            try:
                await self._send_changes(copy, accept_timeout_s)
            except SpaceNeeded as error:
                await self._give_way(key, all_snapshots=error.by_parent)
                raise
            except StepFailed:
                room = await asyncio.to_thread(room_bytes, self._pool.root)
                self._outage_by_dataset_id[key] = outage or _Outage(room)
                if outage and await self._keeps_too_much(copy.label, outage, room):
                    await self._copies.delete_snapshots(key)
                raise

    async def _give_way(self, dataset_id: str, *, all_snapshots: bool) -> None:
        """Delete the snapshot that was being sent. The standby keeps its last complete copy."""
        if all_snapshots:
            await self._copies.delete_snapshots(dataset_id)
            return
        await self._copies.keep_only(
            dataset_id, (await self._copies.list_snapshots(dataset_id))[1:]
        )
        await self._pool.reclaim_space()

    async def _keeps_too_much(self, label: api.CopyLabel, outage: _Outage, room: int) -> bool:
        """Return True if the sent snapshots may keep so many old blocks that they should go.

        Without them the next copy sends everything, so a standby's reboot is no reason.
        """
        folder, started_at = self._pool.copies_of(label.dataset_id), time.monotonic()
        if not folder.exists() or not (names := await self._copies.list_snapshots(folder.name)):
            return False
        # Only this shows the blocks that tasks have overwritten.
        if (is_short := room <= outage.room_bytes // 2) or started_at < outage.measure_at:
            return is_short
        live_bytes = await asyncio.to_thread(tree_bytes, self._pool.live_of(label.generation_id))
        deleted_bytes = await asyncio.to_thread(tree_bytes, folder / names[-1]) - live_bytes
        outage.measure_at = started_at + (time.monotonic() - started_at) / _MEASURING_SHARE
        return deleted_bytes > min(room, live_bytes)

    async def _send_changes(self, copy: api.CopyStep, accept_timeout_s: float) -> None:
        """Send the new snapshots, and then the copy. Then send older snapshots for a while."""
        async with node_channel(copy.to.address, copy.to.node_id, self._bundle()) as channel:
            send_next = partial(self._send_next, channel, copy, accept_timeout_s)
            while not (sent := await send_next(is_older=False)).is_copy:
                pass
            ends_at = math.inf if copy.with_all_snapshots else time.monotonic() + _OLDER_S
            with suppress(StepFailed, OSError):  # The copy counts, whatever becomes of these.
                while sent.has_more and time.monotonic() < ends_at:
                    sent = await send_next(is_older=True)

    async def _send_next(
        self,
        channel: grpc.aio.Channel,
        copy: api.CopyStep,
        accept_timeout_s: float,
        *,
        is_older: bool,
    ) -> _Sent:
        """Send one stream. If it is a snapshot's and fails, the copies continue without it."""
        key, first = copy.label.dataset_id, api.PipeRequest(copy=copy.label)
        call = await pipe.open_call(channel, copy.to, first, accept_timeout_s)
        with closing(_Turn(self._turns)) as turn, _cancel_at_exit(call):
            if not (answer := await _read_answer(call)).HasField("copy_offer"):
                raise _describe_refusal(copy, answer)
            await turn.wait()
            order = await self._read_order(copy, answer.copy_offer)
            wanted = order.list_wanted()
            kept = next(reversed(wanted), None) if is_older else order.find_new()
            if kept is not None:
                parent = order.find_parent_of(kept) if is_older else order.find_parent()
                header = api.CopyHeader(snapshot=kept.id, kept=kept)
                limit_s = _OLDER_STREAM_S if is_older and not copy.with_all_snapshots else None
                try:
                    async with asyncio.timeout(limit_s):
                        await self._send_stream(call, copy, header, parent, turn)
                except (StepFailed, TimeoutError) as error:
                    log.warning("The standby doesn't get the snapshot %s: %r", kept.id, error)
                    self._given_up_by_id[kept.id] = (copy.to.node_id, time.monotonic() + _GIVE_UP_S)
                return _Sent(is_copy=False, has_more=len(wanted) > 1)
            if not is_older:
                header = api.CopyHeader(snapshot=await self._take_snapshot(copy.label, order))
                if answer.copy_offer.wants_size:
                    path = self._pool.copies_of(key) / header.snapshot
                    header.size_bytes = await asyncio.to_thread(tree_bytes, path)
                await self._send_stream(call, copy, header, order.find_parent(), turn)
                await self._copies.keep_only(key, [header.snapshot])
            # A standby without a copy wants no snapshot yet.
            is_first = not answer.copy_offer.snapshots and bool(order.kept)
            return _Sent(is_copy=True, has_more=bool(wanted) or (is_first and not is_older))

    async def _send_stream(
        self, call: pipe.Call, copy: api.CopyStep, header: api.CopyHeader, parent: str, turn: _Turn
    ) -> None:
        exchange = self._exchange(call, copy, header, parent, turn)
        held = self._find_held_space(copy.label, header.snapshot, parent)
        answer = await held.run_until_needed(exchange)
        if not answer.HasField("end") or answer.end.error:
            raise _describe_refusal(copy, answer)

    def _find_held_space(self, label: api.CopyLabel, snapshot: str, parent: str) -> HeldSpace:
        folder, live = (
            self._pool.copies_of(label.dataset_id),
            self._pool.live_of(label.generation_id),
        )
        older = folder / parent if parent else None
        return HeldSpace(self._pool.root, live, folder / snapshot, older, is_repeated=True)

    def _check_volumes(self, copy: api.CopyStep) -> None:
        live = self._pool.live_of(copy.label.generation_id)
        for name in copy.created_volumes:
            if not (live / check_name(name) / DATA).is_dir():
                raise StepFailed(
                    f"The {describe_volume(name)} is missing on its node. To continue with the "
                    "standby's copy, switch the node off and run `swarmctl volume move`."
                )

    async def _read_order(self, copy: api.CopyStep, offer: api.CopyOffer) -> StreamOrder:
        dataset_id, live = copy.label.dataset_id, self._pool.live_of(copy.label.generation_id)
        if not live.exists():
            raise StepFailed(f"The node has no volumes at {live}.")
        folder = await self._pool.make_copies_folder(dataset_id)
        record = await asyncio.to_thread(self._copies.read_record, dataset_id)
        if record.copy.label.generation_id:
            # The node was a standby. Its copy is now only something to start from.
            record.copy.CopyFrom(api.StandbyCopy(label=api.CopyLabel(dataset_id=dataset_id)))
            record.ClearField("dataset")
            await self._copies.store_record(record)
        now = time.monotonic()
        self._given_up_by_id = {k: v for k, v in self._given_up_by_id.items() if now < v[1]}
        given_up = self._given_up_by_id.items()
        offer.unwanted_ids.extend(key for key, (to, _) in given_up if to == copy.to.node_id)
        copies = await self._copies.list_snapshots(dataset_id)
        async with self._copies.kept.hold(dataset_id) as kept_ids:
            kept = await self._copies.kept.list_snapshots(dataset_id)

            def read() -> StreamOrder:
                found = {k: btrfs.describe_subvolume(folder / k) for k in (*copies, *kept_ids)}
                return StreamOrder(btrfs.describe_subvolume(live), copies, kept, found, offer)

            return await asyncio.to_thread(read)

    async def _take_snapshot(self, label: api.CopyLabel, order: StreamOrder) -> str:
        """Return the name of a current copy. It is never a kept snapshot, as that may give way."""
        dataset_id, live = label.dataset_id, self._pool.live_of(label.generation_id)
        folder, common = self._pool.copies_of(dataset_id), order.find_common_copy()
        await self._copies.keep_only(dataset_id, {common} - {""})
        if common == order.find_parent() != "" and await self._is_unchanged(live, folder / common):
            return common
        snapshot = secrets.token_hex(SNAPSHOT_ID_LENGTH // 2)
        await self._pool.take_snapshot(live, folder / snapshot, read_only=True)
        await asyncio.to_thread(check_no_nested, live)
        return snapshot

    async def _is_unchanged(self, live: Path, snapshot: Path) -> bool:
        if not await asyncio.to_thread(btrfs.has_same_commit, live, snapshot):
            return False
        # This commits unsynced writes, also those through mmap. An idle pool writes nothing.
        await self._pool.sync()
        return await asyncio.to_thread(btrfs.has_same_commit, live, snapshot)

    async def _exchange(
        self, call: pipe.Call, copy: api.CopyStep, header: api.CopyHeader, parent: str, turn: _Turn
    ) -> api.PipeResponse:
        """Send a snapshot, and return the standby's answer. An error may come at any time."""
        sending = asyncio.create_task(self._write_stream(call, copy, header, parent, turn))
        reading = asyncio.create_task(_read_answer(call, may_idle=True))
        try:
            await asyncio.wait([sending, reading], return_when=asyncio.FIRST_COMPLETED)
            if sending.done():
                with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
                    sending.result()
            turn.close()
            if not (await asyncio.wait([reading], timeout=stalls.STALL_S))[0]:
                raise stalls.stalled("The standby")
            return reading.result()
        finally:
            await cancel_and_wait(sending, reading)

    async def _write_stream(
        self, call: pipe.Call, copy: api.CopyStep, header: api.CopyHeader, parent: str, turn: _Turn
    ) -> None:
        dataset_id, sent_bytes = copy.label.dataset_id, 0
        await call.write(api.PipeRequest(copy_header=header))
        if header.snapshot == parent:
            return

        async def write(data: bytes) -> None:
            nonlocal sent_bytes
            await turn.wait()
            await call.write(api.PipeRequest(data=data))
            sent_bytes += len(data)
            if progress := self._progress_by_dataset_id.get(dataset_id):
                progress("copying", sent_bytes, 0)

        sandbox = Sandbox(
            read_only={SNAPSHOTS: self._pool.copies_of(dataset_id)},
            # A busy node must not delay the changes, because a failover would lose more.
            is_urgent=bool(parent),
            admin_ioctls=btrfs.SEND_IOCTLS,
            has_proc=True,
        )
        since = ["-p", f"{SNAPSHOTS}/{parent}"] if parent else []
        command = ["btrfs", "-q", "send", *since, f"{SNAPSHOTS}/{header.snapshot}"]
        exit_code, errors = await sandbox.run(command, write=write)
        if exit_code:
            raise StepFailed(f"btrfs can't send the copy: {errors[-1]}")
        await call.write(api.PipeRequest(is_copy_complete=True))


@contextmanager
def _cancel_at_exit(call: pipe.Call) -> Generator[None]:
    """End a call that was given up, because the channel is used for further ones."""
    try:
        yield
    finally:
        call.cancel()


def _describe_refusal(copy: api.CopyStep, answer: api.PipeResponse) -> StepFailed:
    text = pipe.describe_end(copy.to, answer.end if answer.end.error else None)
    is_retriable = answer.end.error_kind == ErrorKind.RECEIVE_FAILED
    return StepFailed(text, kind=ErrorKind.RECEIVE_FAILED if is_retriable else ErrorKind.OTHER)


async def _read_answer(call: pipe.Call, *, may_idle: bool = False) -> api.PipeResponse:
    """Return the standby's next message, or an empty one if the call has ended."""
    try:
        async with asyncio.timeout(None if may_idle else stalls.STALL_S):
            answer = await call.read()
    except grpc.aio.AioRpcError:
        return api.PipeResponse()
    except TimeoutError:
        raise stalls.stalled("The standby") from None
    return answer if isinstance(answer, api.PipeResponse) else api.PipeResponse()
