"""The real SDK and the real Control API in front of a simulated cluster."""

from __future__ import annotations

import random
from dataclasses import fields
from unittest.mock import patch

from simulator.scenario import Scenario
from simulator.trace import Trace
from simulator.world.ca import FIRST_ROOT
from simulator.world.cluster import Cluster
from simulator.world.containers import DATA_PATH, Containers
from simulator.world.loop import spawn
from simulator.world.volumes import Volume
from swarm import api
from swarm.client import Client
from swarm.client.channel import CallError
from swarm.client.endpoints import Endpoint
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.interceptor import _STATUS
from swarm.manager.api.control import ControlApi
from swarm.manager.core import events
from swarm.manager.core.cluster import recovery
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import backup_targets
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Store
from swarm.model.calls.rejections import ErrorKind
from swarm.model.messages import copy_with
from swarm.worker.core.events import Deregister, VolumesRemoved, Wake
from tests.support.users import ROOT

MANAGER = "n1"
DAY_S = 24 * 3600


class StoryCluster(Cluster):
    """One manager and some workers. Nothing fails, and no time passes, unless a test says so."""

    def __init__(self, workers: int, seed: int = 0) -> None:
        # Late ticks halve the cost of an idle second.
        scenario = Scenario(
            seed,
            1,
            workers,
            fault_period_s=0,
            tick_late_s=0.09,
            election_ticks=3,
            snapshot_interval=1000,
        )
        super().__init__(scenario, Trace())
        self.observer = _Observer()
        self.start_machines()
        self.manager_machine = self.machines[MANAGER]
        self.channel = _Channel(self)
        self.client = Client([Endpoint(MANAGER, MANAGER, is_unix=True)])
        self.client._open_channel = lambda _: self.channel
        self.wait(2)

    def add_target(self, name: str, *, is_default: bool) -> None:
        # With one backup of each series, a wrong expiry shows at once.
        request = api.CreateBackupTargetRequest(
            name=name, location="s3:h/b", password="p" * 20, is_default=is_default, keep="last=1"
        )
        self.client.backup_targets.create(request)

    @property
    def store(self) -> Store:
        return self.manager_machine.manager.store

    @property
    def now(self) -> float:
        return self.manager_machine.clock.monotonic(self.loop.now)

    def wait(self, seconds: float) -> None:
        self.loop.run_until(self.loop.now + seconds)

    def wait_for_rest(self, timeout_s: float = 10) -> None:
        """Wait until the store has been unchanged for longer than a restart delay."""
        version, end = None, self.loop.now + timeout_s
        while version != self.store.store_version and self.loop.now < end:
            version = self.store.store_version
            self.wait(min(timeout_s, 1.2))

    def check_at_rest(self) -> None:
        """Wait until the transfers have ended, and have left no unfinished generation."""
        end = self.now + 30
        while leftovers := self._list_leftovers():
            assert self.now < end, f"The cluster doesn't come to rest: {leftovers}"
            self.wait(1)

    def _list_leftovers(self) -> list:
        found = [row for row in self.store.rows(api.Transfer) if not row.ended_at_ns]
        # A transfer waits for a job, and a story's jobs end only if a rule says so.
        if any("the job" in view.waits_for for view in self.client.transfers.list()):
            return []
        disks = map(self.disk_of, filter(self.is_reachable, self.machines))
        return found + [f for one in disks for f in one.store.folders.values() if not f.is_complete]

    def skip_time(self, seconds: float) -> None:
        """Set all clocks forward, as if the machines had been suspended."""
        for machine in self.machines.values():
            machine.clock.offset_s += seconds
            machine.clock.skew_s += seconds
        self.manager_machine.manager.submit(events.Tick())
        for machine in self.machines.values():
            machine.agent.submit(Wake())

    def commit(self, transaction: api.Transaction) -> api.Result:
        host = self.manager_machine.manager
        answer = host.submit_request(lambda token: events.Propose(token, transaction))
        while not answer.is_set:
            self.wait(0.005)
        return answer.value.result

    def is_reachable(self, node_id: str) -> bool:
        is_member = node_id in self.machines and self.store.node(node_id) is not None
        return is_member and self.machines[node_id].powered and not self.is_cut_off(node_id)

    def is_cut_off(self, node_id: str) -> bool:
        return self.network.is_cut(MANAGER, node_id)

    def disk_of(self, node_id: str) -> Containers:
        return self.machine_of(node_id).containers

    def open_data(self, task: api.Task) -> Volume | None:
        """Return the volume that `exec` finds at DATA_PATH in a task, if it finds one."""
        disk = self.disk_of(task.node_id)
        if not (self.is_reachable(task.node_id) and disk.is_running(task.id)):
            return None
        mounted = disk.by_task[task.id].mounts.get(DATA_PATH)
        return mounted and mounted.volume

    def repair_nodes(self) -> None:
        self.network.heal_links()
        for machine in self.machines.values():
            machine.power_on()

    def rejoin(self, node_id: str) -> None:
        """Let a worker leave, and join as a new node with the same disk."""
        old = self.machines[node_id]
        old.agent.submit(Deregister())
        self.wait(0.1)
        self.former_machines[node_id] = self.machines.pop(node_id)
        old.power_off()
        self.wait(10)
        new = self.new_machine(api.NODE_ROLE_WORKER)
        new.clock = old.clock
        new.containers.store = old.containers.store
        spawn(self.loop, new.join_cluster(random.Random(0)))

    def back_up(self) -> list:
        return list(self.store.snapshot(self.store.applied_index, 1, api.ConfState()).pieces())

    def restore_elsewhere(self, backup: list, *, is_test_restore: bool) -> StoryCluster:
        """Return a copy of the cluster on a spare machine, which reaches only the targets."""
        # The two clusters must make different ids.
        copy = StoryCluster(workers=0, seed=self.new_number())
        copy.repositories = self.repositories
        copy._number = 10**6 * copy.scenario.seed
        copy.skip_time(self.now)
        copy.restore(backup)
        cluster = copy_with(copy.store.cluster(), is_test_restore=is_test_restore)
        copy.commit(objects.replace(cluster, ""))
        return copy

    def restore(self, backup: list) -> None:
        """Replace the manager's state as `cluster restore` does."""
        machine, raft_id, store = self.manager_machine, self.new_raft_id(), Store.restore(backup)
        now_ns = machine.manager.now_ns()
        member, node = machine.as_member(raft_id), machine.as_node(machine.role, now_ns)
        machine.manager.stop("restored")
        # The older state doesn't know which tasks have run or ended since.
        self.starts.clear()
        for one in self.machines.values():
            one.containers.known_ended.clear()
        disk, index = self.new_disk(MANAGER), store.applied_index
        disk.format(
            recovery.new_cluster(
                store, index=index, term=1, member=member, node=node, now_ns=now_ns
            )
        )
        machine.begin_manager(raft_id, disk)
        self.wait(2)


class _Observer:
    """The simulator's own invariants stay switched off."""

    def on_applied(self, _host, entry) -> None:
        for row in (change.row for change in entry.changes):
            assert not getattr(row, "quarantine", api.Quarantine()).ByteSize(), row.quarantine

    def committed_roots(self) -> list[bytes]:
        return [FIRST_ROOT]

    def __getattr__(self, _name: str):
        return lambda *_: None


class _Channel:
    """Passes the SDK's calls to the API, and stands in for the I/O that the API needs."""

    def __init__(self, world: StoryCluster) -> None:
        self._world = world
        # The volumes that the nodes have deleted on request.
        self.removed: list[Volume] = []
        self._api = ControlApi(**{one.name: self for one in fields(ControlApi) if one.init})
        self._api._read_repository = self._read_repository

    def call(self, method, request, timeout=None):
        if hasattr(request, "request_id"):  # The ids of new objects must be the same in a replay.
            request.request_id = str(self._world.new_number())
        now_ns = self._world.manager_machine.manager.now_ns
        try:
            with (
                patch("time.time_ns", now_ns),
                patch.multiple("asyncio", to_thread=_call_here, gather=_gather),
                patch.object(backup_targets, "derive_key_seed", return_value=b""),
            ):
                return _run_coroutine(getattr(self._api, method.name)(request, CallContext(ROOT)))
        except InvalidRequest as error:
            raise CallError(_STATUS[error.code], error.message, error.kind, error.subject) from None

    # Manager and Forwarding

    @property
    def core(self):
        return self._world.manager_machine.manager.core

    @property
    def store(self) -> Store:
        return self.core.store

    def reachable_members(self):
        return self.core.reachable_members()

    async def read(self, _timeout_s: float) -> None:
        pass

    async def propose(self, transaction: api.Transaction) -> api.Result:
        return self._world.commit(transaction)

    async def on_leader(self, context, request, handler, *_, **__):
        return await handler(request, context.caller)

    # NodeVolumes

    async def list(self) -> dict[str, api.NodeVolumesResponse]:
        node_ids = filter(self._world.is_reachable, self._world.machines)
        return {key: api.NodeVolumesResponse(volumes=self._list_disk(key)) for key in node_ids}

    def _list_disk(self, node_id: str):
        disk, core = self._world.disk_of(node_id), self._world.machines[node_id].agent.core
        for key in ("", *core.datasets):
            for name, volume in disk.store.volumes_of(key).items():
                in_use = disk.is_mounted(volume)
                yield api.Volume(name=name, node_id=node_id, generation_id=key, in_use=in_use)

    async def measure(self, _generations) -> None:
        pass

    async def list_snapshots(self, _view, _datasets):
        return [], []  # These machines have no pools.

    async def remove(self, requests):
        reachable = filter(self._world.is_reachable, requests)
        return [self._remove(key, place) for key in reachable for place in requests[key].volumes]

    def _remove(self, node_id: str, place: api.VolumePlace) -> api.VolumeRemoval:
        machine, key = self._world.machines[node_id], place.generation_id
        disk, removal = machine.containers, api.VolumeRemoval(name=place.name, node_id=node_id)
        removal.generation_id, volumes = key, disk.store.volumes_of(key)
        going = [volume for name, volume in volumes.items() if place.name in ("", name)]
        is_in_force = not place.name and key in machine.agent.core.datasets
        if is_in_force or any(map(disk.is_mounted, going)):
            return copy_with(removal, refusal="volume is in use", error_kind=ErrorKind.IN_USE)
        self.removed += [volumes.pop(volume.name) for volume in going]
        if not place.name:
            disk.store.folders.pop(key, None)
        machine.agent.submit(VolumesRemoved())
        return removal

    async def _read_repository(self, target, name: str, *, create=False, forget_ids=()):
        listed = self._world.repositories.list_snapshots(target.name, name)
        listed[:] = [one for one in listed if one.backup.id not in forget_ids]
        return [copy_with(one.backup) for one in listed]


async def _gather(*coroutines):
    return [await one for one in coroutines]


async def _call_here(function, *arguments):
    return function(*arguments)


def _run_coroutine(coroutine):
    """Run a coroutine that never blocks. An event loop would cost more than the call."""
    try:
        while True:
            coroutine.send(None)
    except StopIteration as end:
        return end.value
