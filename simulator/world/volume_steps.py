"""Changes the generations on a simulated disk, and carries out the steps of transfers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from simulator.violation import Violation
from simulator.world.repositories import Snapshot
from simulator.world.volumes import Folder, StepFailed, Volume, VolumeStore, Work
from swarm import api
from swarm.model.messages import copy_with
from swarm.model.transfers import writes_generation
from swarm.model.volumes import is_folder
from swarm.worker.core import effects, events

if TYPE_CHECKING:
    from simulator.world.agent_host import AgentHost

# While faults are injected, a share of a step's parts meets a full disk or a failing target. Each
# machine draws its share.
_FAILURE_RATES = (0.0, 0.01, 0.03)
_CONNECT_ATTEMPTS = 10
_NO_SPACE = "no space left on device"


class StepRunner:
    """One machine's work on its volumes. It ends with the agent, but its files stay."""

    def __init__(self, agent: AgentHost) -> None:
        self._agent = agent
        self._cluster = agent.cluster
        self._disk = agent.containers
        self._rng = agent.cluster.streams.of(f"steps/{agent.name}")
        self._failure_rate = self._rng.choice(_FAILURE_RATES)
        self.running: dict[str, api.VolumeStep] = {}

    def perform_effect(self, effect: effects.DataEffect) -> None:
        agent, delay_s = self._agent, self._rng.uniform(0.001, 0.03)
        match effect:
            case effects.ListGenerations():
                listed = events.GenerationsListed(self._disk.store.list_generations())
                agent.call_later(delay_s, agent.submit, listed)
            case effects.StoreManifest(manifest):
                agent.call_later(delay_s, self._write_manifest, copy_with(manifest))
            case effects.DeleteGeneration(generation_id):
                agent.call_later(delay_s, self._delete_generation, generation_id)
            case effects.RunStep(step):
                self.running[step.id] = step
                result = api.StepResult(step_id=step.id)
                self._continue(step, self._carry_out(step, result), result)
            case effects.CancelStep(step_id):
                # The step keeps running for a moment, and may even reach its end.
                cancelled = api.StepResult(step_id=step_id, error="cancelled")
                agent.call_later(10 * delay_s, self._end, cancelled)
            case effects.TakeSnapshot() | effects.DeleteSnapshots():
                agent.snapshots.perform_effect(effect)
            case _:
                agent.pool.perform_effect(effect)

    def report_full_volumes(self) -> None:
        self._agent.submit(events.VolumesFilled({**self._disk.store.full_volume_by_generation_id}))

    def is_failing(self) -> bool:
        has_faults = self._cluster.loop.now < self._cluster.scenario.fault_period_s
        return has_faults and self._rng.random() < self._failure_rate

    def _write_manifest(self, manifest: api.Dataset) -> None:
        if self.is_failing():
            self._agent.submit(events.GenerationChanged(manifest.generation.id, _NO_SPACE))
            return
        self._disk.store.write_manifest(manifest)
        # The agent may crash before it has taken over the older volumes.
        delay_s = self._rng.uniform(0.0, 0.3) if manifest.generation.takes else 0.001
        self._agent.call_later(delay_s, self._complete_generation, manifest.generation)

    def _complete_generation(self, generation: api.Generation) -> None:
        for volume in self._disk.store.complete_generation(generation):
            if volume in self._disk.written_now():
                raise Violation(
                    "no volume is replaced under a running task",
                    f"generation {generation.id} takes {volume.name} on {self._agent.name}",
                )
        self._agent.submit(events.GenerationChanged(generation.id))

    def _delete_generation(self, generation_id: str) -> None:
        folder = self._disk.store.folders.pop(generation_id, Folder())
        self._cluster.observer.on_deletion(generation_id, folder)
        self._agent.submit(events.GenerationChanged(generation_id))

    def _continue(self, step: api.VolumeStep, work: Work, result: api.StepResult) -> None:
        if self.running.get(step.id) is not step:
            work.close()
            return
        try:
            if self.is_failing():
                raise StepFailed(_NO_SPACE)
            self._agent.call_later(next(work), self._continue, step, work, result)
        except StopIteration:
            if step.WhichOneof("action") not in ("receive", "serve_repository"):
                self._end(result)
        except StepFailed as error:
            work.close()
            self._end(api.StepResult(step_id=step.id, error=str(error)))

    def _end(self, result: api.StepResult) -> None:
        if self.running.pop(result.step_id, None) is not None:
            self._agent.submit(events.StepEnded(result))

    def _carry_out(self, step: api.VolumeStep, result: api.StepResult) -> Work:
        yield self._rng.uniform(0.01, 0.2)
        repositories, store = self._cluster.repositories, self._disk.store
        if step.id in store.folders.get(step.transfer_id, Folder()).done_step_ids:
            self._add_copy_time(step, result)
            return
        if step.scrubbed_dataset_id:
            self._agent.pool.scrub()
        match step.WhichOneof("action"):
            case "prepare_repository" if (prepare := step.prepare_repository).last_backup_id:
                found = repositories.find(prepare.repository, prepare.last_backup_id)
                result.is_last_missing = found is None
            case "back_up":
                yield from self._back_up(step, result)
                result.checked = step.back_up.check
            case "download":
                asked = step.download
                if (found := repositories.find(asked.repository, asked.backup.id)) is None:
                    raise StepFailed("the repository has no such backup")
                pairs = zip(step.volumes, asked.sources, strict=True)
                copies = [found.volume_by_name[old].copy_as(new.name) for new, old in pairs]
                yield from self._build(store, step.next_id, copies)
            case "send":
                yield from self._send(step)
            case "copy":
                yield from self._agent.pool.send_copy(step.copy)
            case "take_over":
                yield from self._agent.pool.take_over(step)
                self._add_copy_time(step, result)
            case "clone":
                yield from self._agent.snapshots.clone(step)
            case "import_files":
                asked = step.import_files
                volumes = store.volumes_of(step.generation_id if asked.is_in_dataset else "")
                if (source := volumes.get(asked.source)) is None:
                    raise StepFailed(f"volume {asked.source} is missing")
                is_torn = source in self._disk.written_now()
                copy = source.copy_as(step.volumes[0].name, is_torn=is_torn)
                yield from self._build(store, step.next_id, [copy])
            case "check":
                if step.check.source_id:
                    self._find_volumes(step, step.check.source_id)
                store.folders.setdefault(step.next_id, Folder())
            case _:
                pass
        if writes_generation(step) or step.HasField("take_over"):
            store.folders.setdefault(step.transfer_id, Folder()).done_step_ids.add(step.id)
        yield self._rng.uniform(0.01, 0.1)

    def _add_copy_time(self, step: api.VolumeStep, result: api.StepResult) -> None:
        if source := self._disk.store.folders.get(step.next_id, Folder()).source:
            result.copied_at_ns = source.record.taken_at_ns

    def _find_volumes(self, step: api.VolumeStep, generation_id: str) -> list[Volume]:
        found = self._disk.store.volumes_of(generation_id)
        for volume in step.volumes:
            if volume.created and volume.name not in found and not is_folder(volume.name):
                raise StepFailed(f"volume {volume.name} is missing")
        return [found[volume.name] for volume in step.volumes if volume.name in found]

    def _back_up(self, step: api.VolumeStep, result: api.StepResult) -> Work:
        volumes, backup = self._find_volumes(step, step.generation_id), result.backup
        for path in (one.name for one in step.volumes if is_folder(one.name)):
            if self.is_failing():
                result.shortfall = f"It lacks {path}."
            else:
                volumes.append(Volume(path))
        snapshot = Snapshot(backup, {one.name: one.copy_as(one.name) for one in volumes})
        backup.CopyFrom(step.back_up.backup)
        backup.taken_at_ns = self._agent.machine.clock.unix_ns(self._cluster.loop.now)
        backup.hostname, backup.volumes[:] = self._agent.name, snapshot.volume_by_name
        yield self._rng.uniform(0.05, 1.0)
        self._cluster.repositories.upload(step.back_up, snapshot)

    def _send(self, step: api.VolumeStep) -> Work:
        for _ in range(_CONNECT_ATTEMPTS):
            if self._find_next_id(step):
                break
            yield 0.3
        volumes, written = self._find_volumes(step, step.generation_id), self._disk.written_now()
        copies = [one.copy_as(one.name, is_torn=one in written) for one in volumes]
        store = self._cluster.machine_of(step.send.to.node_id).containers.store
        next_id = self._find_next_id(step)
        for seconds in self._build(store, next_id, copies):
            yield seconds
            if not next_id or self._find_next_id(step) != next_id:
                raise StepFailed("the receiver doesn't answer")

    def _find_next_id(self, step: api.VolumeStep) -> str:
        """Return the generation that the peer lets this node write to, or ""."""
        name, peer = self._agent.name, self._cluster.machine_of(step.send.to.node_id)
        for other in peer.agent.steps.running.values():
            if other.transfer_id == step.transfer_id and other.receive.peer_node_id == name:
                return "" if self._cluster.network.is_cut(name, peer.name) else other.next_id
        return ""

    def _build(self, store: VolumeStore, next_id: str, copies: list[Volume]) -> Work:
        """Write the copies to the next generation. They are torn until the last byte is there."""
        for is_torn, delay_s in ((True, 0.001), (False, self._rng.uniform(0.05, 0.6))):
            yield delay_s
            folder = store.begin_folder(next_id)
            folder.volumes = {one.name: one.copy_as(one.name, is_torn=is_torn) for one in copies}
