"""Carries out the steps of transfers on a simulated disk. Copies take time, and can be torn."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from simulator.violation import Violation
from simulator.world.containers import Volume
from simulator.world.repositories import Snapshot
from swarm import api
from swarm.model.transfers import kept_id_of
from swarm.model.units import NS_PER_SECOND
from swarm.worker.core import effects, events
from swarm.worker.runtime.volumes import node_volume

if TYPE_CHECKING:
    from simulator.world.agent_host import AgentHost


class _Barrier(NamedTuple):
    """A step waits for ContinueStep, which it is sent. After `timeout_s`, it is sent None."""

    awaited: api.BackupBarrier
    timeout_s: float | None = None


# A step yields the seconds that its next part takes, or a barrier.
_Work = Generator[float | _Barrier, effects.ContinueStep | None, None]
# While faults are injected, a share of a step's parts meets a full disk or a failing target. Each
# machine draws its share. If all had the highest, half of the stacks' backups would fail.
_FAILURE_RATES = (0.0, 0.01, 0.03)
# Installs are rare and late, but their failure is the most dangerous one.
_FIRST_INSTALL_FAILURE_RATE = 0.2
_CONNECT_ATTEMPTS = 10


class _StepFailed(Exception):  # noqa: N818
    pass


class StepRunner:
    """One machine's steps. They end with its agent, but their files stay."""

    def __init__(self, agent: AgentHost) -> None:
        self._agent = agent
        self._cluster = agent.cluster
        self._disk = agent.containers
        self._rng = agent.cluster.streams.of(f"steps/{agent.name}")
        self._failure_rate = self._rng.choice(_FAILURE_RATES)
        self._fails_next_install = self._rng.random() < _FIRST_INSTALL_FAILURE_RATE
        self.running: dict[str, api.VolumeStep] = {}
        # Maps a transfer's id to its staging folders.
        self.staged: dict[str, dict[str, Volume]] = {}
        # Maps the id of a kept folder to the volumes that an install has replaced.
        self.replaced: dict[str, dict[str, Volume]] = {}
        # The ids of the transfers whose volumes are installed, and weren't reverted.
        self.installed_ids: set[str] = set()
        self._opener_by_barrier: dict[
            tuple[str, int], Callable[[effects.ContinueStep | None], None]
        ] = {}

    def perform_effect(self, effect: effects.StepEffect) -> None:
        match effect:
            case effects.RunStep(step):
                self.running[step.id] = step
                result = api.StepResult(step_id=step.id)
                self._continue(step, self._carry_out(step, result), result)
            case effects.ContinueStep(step_id, stage):
                if opener := self._opener_by_barrier.get((step_id, stage)):
                    self._agent.call_later(0.001, opener, effect)
            case effects.CancelStep(step_id):
                # The step goes on for a moment, and may even reach its end.
                cancelled = api.StepResult(step_id=step_id, error="cancelled")
                self._agent.call_later(self._rng.uniform(0.0, 0.3), self._end, cancelled)
            case effects.KeepTransferFiles(transfer_ids):
                self.staged = {key: self.staged[key] for key in transfer_ids if key in self.staged}

    def _continue(
        self,
        step: api.VolumeStep,
        work: _Work,
        result: api.StepResult,
        opened: effects.ContinueStep | None = None,
    ) -> None:
        if self.running.get(step.id) is not step:
            return
        has_faults = self._cluster.loop.now < self._cluster.scenario.fault_period_s
        try:
            if has_faults and self._rng.random() < self._failure_rate:
                raise _StepFailed("no space left on device")
            awaited = work.send(opened)
        except StopIteration:
            if step.WhichOneof("action") not in ("receive", "serve_repository"):
                self._end(result)
        except _StepFailed as error:
            self._end(api.StepResult(step_id=step.id, error=str(error)))
        else:
            resume = partial(self._continue, step, work, result)
            if isinstance(awaited, _Barrier):
                self._wait_at_barrier(step.id, awaited, resume)
            else:
                self._agent.call_later(awaited, resume)

    def _wait_at_barrier(
        self, step_id: str, barrier: _Barrier, resume: Callable[[effects.ContinueStep | None], None]
    ) -> None:
        key = step_id, barrier.awaited.stage

        def open_barrier(opened: effects.ContinueStep | None) -> None:
            if self._opener_by_barrier.get(key) is open_barrier:
                del self._opener_by_barrier[key]
                resume(opened)

        self._opener_by_barrier[key] = open_barrier
        if barrier.timeout_s is not None:
            self._agent.call_later(barrier.timeout_s, open_barrier, None)
        self._agent.submit(events.StepWaits(step_id, barrier.awaited))

    def _end(self, result: api.StepResult) -> None:
        if self.running.pop(result.step_id, None) is not None:
            self._agent.submit(events.StepEnded(result))

    def _carry_out(self, step: api.VolumeStep, result: api.StepResult) -> _Work:
        yield self._rng.uniform(0.01, 0.2)
        repositories = self._cluster.repositories
        match step.WhichOneof("action"):
            case "prepare_repository" if (prepare := step.prepare_repository).last_backup_id:
                found = repositories.find(prepare.repository, prepare.last_backup_id)
                result.is_last_missing = found is None
            case "back_up":
                yield from self._back_up(step, result.backup)
                result.checked = step.back_up.check
            case "download":
                asked = step.download
                if (found := repositories.find(asked.repository, asked.backup.id)) is None:
                    raise _StepFailed("the repository has no such backup")
                backup, pairs = found.volume_by_name, zip(step.volumes, asked.sources, strict=True)
                yield from self._stage(self, step, {name: backup[old] for name, old in pairs})
            case "send":
                yield from self._send(step)
            case "copy":
                source, name = step.volumes
                copy = self._copy_volumes([source])[source]
                copy.is_torn = self._disk.volumes[source] in self._disk.written_now()
                yield from self._stage(self, step, {name: copy})
            case "install":
                self._install(step)
            case "revert":
                self._revert(step)
            case "retire":
                for name in self._check_unused(step):
                    self._disk.volumes.pop(name, None)
                self._agent.submit(events.VolumesRemoved())
            case "discard":
                self._discard(step)
            case _:
                pass
        yield self._rng.uniform(0.01, 0.1)

    def _copy_volumes(self, names: Sequence[str]) -> dict[str, Volume]:
        if missing := [name for name in names if name not in self._disk.volumes]:
            raise _StepFailed(f"volume {missing[0]} is missing")
        found = {name: self._disk.volumes[name] for name in names}
        return {name: replace(volume, rows={*volume.rows}) for name, volume in found.items()}

    def _back_up(self, step: api.VolumeStep, backup: api.VolumeBackup) -> _Work:
        asked, loop = step.back_up, self._cluster.loop
        has_barrier, is_together = asked.HasField("barrier"), True
        if has_barrier:
            yield self._rng.uniform(0.0, 0.5)  # The first pass.
            yield _Barrier(api.BackupBarrier(stage=api.BACKUP_STAGE_PAUSE))
            yield self._rng.uniform(0.01, 0.3)  # The tasks freeze.
        snapshot = Snapshot(backup, self._copy_volumes(step.volumes), paused_at=loop.now)
        backup.taken_at_ns = self._agent.machine.clock.unix_ns(loop.now)
        if has_barrier:
            pause_id = str(self._cluster.new_number())
            awaited = api.BackupBarrier(stage=api.BACKUP_STAGE_RESUME, pause_id=pause_id)
            opened = yield _Barrier(awaited, asked.max_pause_ns / NS_PER_SECOND)
            # The pauser keeps the limit, even if the agent's process is stopped.
            limit_at = snapshot.paused_at + asked.max_pause_ns / NS_PER_SECOND
            snapshot.resumed_at = min(loop.now, limit_at)
            is_together = opened is not None and opened.is_together and loop.now < limit_at
            yield _Barrier(api.BackupBarrier(stage=api.BACKUP_STAGE_UPLOAD))
        yield self._rng.uniform(0.05, 1.0)
        backup.series, backup.hostname = asked.series, self._agent.name
        backup.volumes.extend(step.volumes)
        if asked.HasField("part"):
            backup.part.CopyFrom(asked.part)
            backup.part.is_together = is_together
        self._cluster.repositories.upload(asked, snapshot)

    def _send(self, step: api.VolumeStep) -> _Work:
        for _ in range(_CONNECT_ATTEMPTS):
            if self._is_received(step):
                break
            yield 0.3
        copies = self._copy_volumes(step.volumes)
        written = self._disk.written_now()
        for name, copy in copies.items():
            copy.is_torn = self._disk.volumes[name] in written
        receiver = self._cluster.machine_of(step.send.to.node_id).agent.steps
        for seconds in self._stage(receiver, step, copies):
            yield seconds
            if not self._is_received(step):
                raise _StepFailed("the receiver doesn't answer")

    def _is_received(self, step: api.VolumeStep) -> bool:
        name, peer = self._agent.name, self._cluster.machine_of(step.send.to.node_id)
        return not self._cluster.network.is_cut(name, peer.name) and any(
            other.transfer_id == step.transfer_id and other.receive.peer_node_id == name
            for other in peer.agent.steps.running.values()
        )

    def _stage(self, to: StepRunner, step: api.VolumeStep, copies: dict[str, Volume]) -> _Work:
        """Write the copies to the staging folders. They are torn until the last byte is there."""
        yield 0.001
        to.staged[step.transfer_id] = {n: replace(v, is_torn=True) for n, v in copies.items()}
        yield self._rng.uniform(0.05, 0.6)
        to.staged[step.transfer_id] = {n: replace(v, rows={*v.rows}) for n, v in copies.items()}

    def _install(self, step: api.VolumeStep) -> None:
        if step.transfer_id in self.installed_ids:
            return
        if self._fails_next_install:
            self._fails_next_install = False
            raise _StepFailed("input/output error")
        staged = self.staged.get(step.transfer_id)
        if kept := self.replaced.get(step.install.kept_id):
            pairs = zip(step.volumes, step.install.sources, strict=True)
            staged = {name: replace(kept[old], rows={*kept[old].rows}) for name, old in pairs}
        if staged is None:
            raise _StepFailed("the staging folders are missing")
        disk, names = self._disk, self._check_unused(step)
        old = {name: disk.volumes[name] for name in names if name in disk.volumes}
        self.replaced[kept_id_of(step.transfer_id, self._agent.name)] = old
        disk.kept += old.values()
        for name, labels in zip(names, step.install.labels, strict=True):
            disk.volumes[name] = replace(staged[name], description=node_volume(name, labels.labels))
        self.installed_ids.add(step.transfer_id)
        self._agent.submit(events.VolumesRemoved())

    def _revert(self, step: api.VolumeStep) -> None:
        if step.transfer_id in self.installed_ids:
            self.installed_ids.remove(step.transfer_id)
            for name in self._check_unused(step):
                self._disk.volumes.pop(name, None)
            self._disk.volumes |= self.replaced.pop(kept_id_of(step.transfer_id, self._agent.name))
            self._agent.submit(events.VolumesRemoved())

    def _discard(self, step: api.VolumeStep) -> None:
        for name in step.volumes:
            volume = self._disk.volumes.get(name)
            if volume is not None and not (step.discard.only_if_empty and volume.rows):
                self._cluster.observer.on_discard(self._disk, volume)
                self._disk.remove_volumes([name])
            if name in self._disk.volumes:
                raise _StepFailed("the volume has files, or is in use")
        self._agent.submit(events.VolumesRemoved())

    def _check_unused(self, step: api.VolumeStep) -> list[str]:
        for volume in self._disk.written_now():
            if volume.description.name in step.volumes:
                raise Violation(
                    "no volume is replaced under a running task",
                    f"step {step.id} replaces {volume.description.name} on {self._agent.name}",
                )
        return list(step.volumes)
