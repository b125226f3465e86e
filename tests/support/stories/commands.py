"""Everything that a user can do to stacks, services, containers, volumes and nodes, as rules.

Hypothesis prints a failing story as Python. Paste it into a test to replay it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import contextmanager, suppress
from functools import partial, wraps

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from simulator.world.containers import BROKEN_IMAGE, DATA_PATH, DATABASE_IMAGE
from simulator.world.volumes import Volume
from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.data import volumes
from swarm.model.services.containers import REMOVE_AFTER_NS, is_container, new_container_spec
from swarm.model.services.settings import CANARY, SCHEDULE
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.transfers import has_ended
from swarm.worker.core.events import VolumesRemoved
from tests.support.stories.backups import Backups
from tests.support.stories.cluster import DAY_S, MANAGER, StoryCluster
from tests.support.stories.memory import Memory

STACK = "app"
_STACK_OWNER = api.DatasetOwner(name=STACK, is_stack=True)
# An update of two replicas ends in this time, and a silent node is down.
_SETTLE_S = 7.0
_COPY_ADVICE = re.compile(r"`swarmctl volume create --from (\S+) (\S+)`")
_ABANDON_ADVICE = re.compile(r"`swarmctl volume abandon --service (\S+) (\S+)`")
_LEFT_WARNING = re.compile(r"wrote to (.*)\. This one doesn't")
# The Control methods that some rule sends.
RULED_METHODS: set[str] = set()


def new_spec(name: str, kind: str = "single", mount: str = "") -> api.ServiceSpec:
    """Return a database whose image declares a volume. See `_set_mount` for `mount`."""
    spec = new_container_spec() if kind.startswith("run") else api.ServiceSpec()
    spec.annotations.name, spec.task.container.image = name, f"{DATABASE_IMAGE}:1"
    spec.task.restart.delay_ns = NS_PER_SECOND
    _set_mount(spec, mount)
    if kind == "job":
        spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = 1
        spec.annotations.labels[SCHEDULE.label] = "@daily"
    elif kind == "global":
        spec.global_service.SetInParent()
    else:
        spec.replicated.replicas = 2 if kind in ("pair", "canary") else 1
    if kind == "run --rm":
        spec.remove_after_ns = REMOVE_AFTER_NS
    elif kind == "canary":
        spec.annotations.labels[CANARY.label] = "1"
    elif kind == "rolls back":
        spec.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    return spec


def _set_mount(spec: api.ServiceSpec, mount: str) -> None:
    """Mount the volume with this name at DATA_PATH, or an "anonymous" one, or nothing for ""."""
    del spec.task.container.mounts[:]
    if mount:
        source = "" if mount == "anonymous" else mount
        spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source=source, target=DATA_PATH)


class Listed:
    """An argument that the user picks from what exists now."""

    def __init__(self, find: Callable[[Story], object]) -> None:
        self.find = find
        self.strategy = st.runner().flatmap(lambda story: st.sampled_from(sorted(find(story))))


def _service(fits: Callable[[api.ServiceSpec], bool]) -> Listed:
    return Listed(lambda story: [key for key, view in story.services.items() if fits(view.spec)])


def _volume(fits: Callable[[api.Volume], bool]) -> Listed:
    return Listed(lambda story: [key for key, one in story.volumes.items() if fits(one)])


# There are few names, so that commands often meet the same data.
NAMES = st.sampled_from(["app_db", "app_new"])
VOLUME_NAMES = st.sampled_from(["a", "b"])
MOUNTS = st.sampled_from(["", "a", "b", "anonymous", "a{{.Task.Slot}}"])
KINDS = st.sampled_from(["single", "rolls back", "pair", "canary", "global", "job"])
FILES = st.dictionaries(NAMES, st.tuples(KINDS, MOUNTS), min_size=1)
IMAGES = st.sampled_from([f"{DATABASE_IMAGE}:1", f"{DATABASE_IMAGE}:2", "plain", BROKEN_IMAGE])
TARGETS = st.sampled_from(["offsite", "second"])
FLAG = st.booleans()
SERVICE = _service(lambda _: True)
VOLUME = _volume(lambda _: True)
JOB = _service(lambda spec: spec.HasField("replicated_job"))
WITH_CANARY = _service(lambda spec: CANARY.label in spec.annotations.labels)
BACKED_UP = _volume(lambda one: one.coverage.HasField("last"))
GENERATION = Listed(lambda story: [*story.generations] if len(story.generations) > 1 else [])
NODE = Listed(lambda story: [*story.world.machines])
WORKER = Listed(lambda story: story.world.machines.keys() - {MANAGER})


def command(methods: str = "", **arguments):
    """Declare a rule that sends these Control methods. A refusal is always a valid answer."""
    RULED_METHODS.update(methods.split())
    lists = {name: one for name, one in arguments.items() if isinstance(one, Listed)}

    def decorate(function):
        @precondition(lambda story: all(one.find(story) for one in lists.values()))
        @rule(**arguments | {name: one.strategy for name, one in lists.items()})
        @wraps(function)
        def run(story: Story, **values) -> None:
            try:
                function(story, **values)
            except SwarmError as error:
                print(f"{function.__name__}: {error}")
                story.refusal = str(error), partial(run, story, **values)
                story.look_around(0)
            else:
                story.look_around(story.pause_s)

        return run

    return decorate


class Story(RuleBasedStateMachine):
    @initialize(workers=st.integers(0, 2), file=FILES)
    def begin(self, workers, file):
        self.world = StoryCluster(workers)
        self.client, self.memory = self.world.client, Memory(self.world)
        self.world.add_target("offsite", is_default=True)
        self.backups = Backups(self.world)
        self.copy = None
        self.pause_s = _SETTLE_S
        self.cluster_backups = []
        # True until a command gives the stack a reason to have its data in several places.
        self.is_plain = True
        # The text of the latest refusal, and a function that repeats its command.
        self.refusal = "", None
        self.stack_deploy(file=file, prune=False)

    def look_around(self, wait_s: float) -> None:
        self.world.wait_for_rest(wait_s)
        self.memory.check_and_write()
        self.backups.check()
        self.services = {view.service.name: view for view in self.client.services.list()}
        listed = self.client.volumes.list().volumes
        self.volumes = {f"{one.name[:12]}@{one.node_id}": one for one in listed}
        shown = self.client.volumes.list_generations()
        self.generations = {f"{one.id[:6]}@{one.node_id}": one for one in shown}
        common = {one.dataset_id for one in listed if one.owner == _STACK_OWNER}
        assert len(common) <= 1 or not self.is_plain, "the stack's data is in several places"
        self.cluster_backups.append((self.world.back_up(), self.memory.list_mounted()))

    def _resolve(self, shown: str) -> set[str]:
        listed = [*self.volumes.values(), *self.client.volumes.list().volumes]
        return {one.name for one in volumes.select_volumes(listed, shown)}

    @precondition(lambda story: _ABANDON_ADVICE.search(story.refusal[0]))
    @command(takes_data=FLAG)
    def follow_advice(self, takes_data):
        """Type what the latest refusal has suggested, and repeat the refused command."""
        (text, repeat), self.refusal = self.refusal, ("", None)
        for words in (_COPY_ADVICE if takes_data else _ABANDON_ADVICE).findall(text):
            (self._import if takes_data else self._leave)(*words)
            self.look_around(_SETTLE_S)
        repeat()
        if self.refusal[0] not in ("", text):  # Each refusal has the commands for one volume.
            self.follow_advice(takes_data=takes_data)

    # Stacks

    @command("DeployStack", file=FILES, prune=FLAG)
    def stack_deploy(self, file, prune):
        specs = [new_spec(name, *options) for name, options in file.items()]
        self.client.stacks.deploy(api.DeployStackRequest(name=STACK, services=specs, prune=prune))

    @command("RollbackStack", to=st.integers(0, 3))
    def stack_rollback(self, to):
        self.client.stacks.rollback(api.RollbackStackRequest(name=STACK, to=to))

    @command("EndCanaries", service=WITH_CANARY, whole_stack=FLAG, promote=FLAG)
    def end_canaries(self, service, whole_stack, promote):
        target = {"stack": STACK} if whole_stack else {"service": service}
        self.client.cluster.end_canaries(api.EndCanariesRequest(promote=promote, **target))

    @command("RemoveStack")
    def stack_rm(self):
        self.client.stacks.remove(STACK)

    # Services and containers

    @command("CreateService", name=NAMES, kind=KINDS, mount=MOUNTS)
    def service_create(self, name, kind, mount):
        self.is_plain = False
        warnings = self.client.services.create(new_spec(name, kind, mount)).warnings
        for names in _LEFT_WARNING.findall("\n".join(warnings)):
            for volume in re.split(", | and ", names):
                self.memory.allow_leaving(name, volume)

    @command("CreateService", rm=FLAG, mount=MOUNTS)
    def container_run(self, rm, mount):
        self.is_plain &= not mount
        self.client.services.create(new_spec("box", "run --rm" if rm else "run", mount))

    @command("UpdateService", service=SERVICE, mount=st.none() | MOUNTS, image=IMAGES)
    def service_update(self, service, mount, image):
        def change(spec):
            spec.task.container.image = image
            if mount is not None:
                _set_mount(spec, mount)

        self.client.services.edit(service, change)

    @command("UpdateService", service=SERVICE, replicas=st.integers(0, 2))
    def service_scale(self, service, replicas):
        self.client.services.edit(service, lambda s: setattr(s.replicated, "replicas", replicas))

    @command("UpdateService", service=SERVICE, node=NODE)
    def service_constrain(self, service, node):
        self.is_plain = False
        placement = api.Placement(constraints=[f"node.id=={node}"])
        self.client.services.edit(service, lambda spec: spec.task.placement.CopyFrom(placement))

    @command("UpdateService", service=SERVICE)
    def service_rollback(self, service):
        row = self.services[service].service
        self.client.services.update(
            api.UpdateServiceRequest(service_id=row.id, version=row.meta.version, rollback=True)
        )

    @command("RunService", service=JOB)
    def service_run(self, service):
        self.client.services.run(service, replace=True)

    @command("RemoveService", service=SERVICE)
    def service_rm(self, service):
        self.client.services.remove(service)

    @command("StopContainer", service=SERVICE)
    def stop(self, service):
        self.client.containers.stop(self.services[service].service.id)

    @command("StartContainer", service=_service(is_container))
    def restart(self, service):
        self.client.containers.start(self.services[service].service.id, api.StopOptions())

    @command("KillContainer", service=SERVICE)
    def kill(self, service):
        for task in self._tasks_of(service):
            self.client.containers.kill(task.id, "SIGKILL")

    @command(service=SERVICE, code=st.integers(0, 1))
    def process_exits(self, service, code):
        for task in self._tasks_of(service):
            self.world.disk_of(task.node_id).end_container(task.id, code)

    def _tasks_of(self, service: str) -> list[api.Task]:
        views = self.client.tasks.list(service_ids=[self.services[service].service.id])
        return [view.task for view in views if view.task.status.state == api.TASK_STATE_RUNNING]

    # Volumes

    @command("CreateVolume", name=VOLUME_NAMES)
    def volume_create(self, name):
        volumes.create_volume(self.client, api.Volume(name=name))

    @command(node=NODE, name=VOLUME_NAMES)
    def docker_creates_volume(self, node, name):
        """Leave a volume with files in the node's runtime, as Docker Compose would."""
        outside = self.world.disk_of(node).store.outside
        outside.setdefault(name, Volume(name, {f"row of Docker {self.world.new_number()}"}))
        self.world.machines[node].agent.submit(VolumesRemoved())

    @command("CreateTransfer", volume=VOLUME, name=VOLUME_NAMES)
    def volume_create_from(self, volume, name):
        found = self.volumes[volume]
        self._import(f"{found.node_id}:{found.name}" if found.node_id else found.name, name)

    def _import(self, source: str, name: str) -> None:
        self.is_plain = False
        (row,) = self._transfer(api.TRANSFER_KIND_IMPORT, name=source, as_name=name)
        for service, _ in self.memory.list_mounted():
            self.memory.allow_leaving(service, row.sources[0])

    @command("LeaveVolumes", service=NAMES, volume=VOLUME)
    def volume_abandon_for_service(self, service, volume):
        self._leave(service, self.volumes[volume].name)

    def _leave(self, service: str, shown: str) -> None:
        self.client.volumes.leave(service, [shown])
        for name in self._resolve(shown):
            self.memory.allow_leaving(service, name)

    @command("RemoveVolumes RemoveVolumeDefinition", volume=VOLUME)
    def volume_rm(self, volume):
        found = self.volumes[volume]
        with self._deleting([found]):
            volumes.remove_volumes(self.client, [found])

    @command("RemoveVolumes", every=FLAG)
    def volume_prune(self, every):
        confirmed = []
        with self._deleting(confirmed):
            volumes.prune_volumes(
                self.client, every=every, confirm=lambda listed: not confirmed.extend(listed)
            )

    @contextmanager
    def _deleting(self, named: list[api.Volume]):
        """Give up the data of the volumes that the user has named or confirmed."""
        yield
        for one in named:
            self.memory.allow_deletion(v for v in self.world.channel.removed if v.name == one.name)
            self.memory.allow_hiding(
                lambda _, sight, one=one: (
                    (sight.dataset_id, sight.volume) == (one.dataset_id, one.name)
                )
            )

    @command("CreateTransfer", volume=VOLUME, force=FLAG)
    def volume_abandon(self, volume, force):
        found = self.volumes[volume]
        self._transfer(
            api.TRANSFER_KIND_RESET, volumes=[found.name], node=found.node_id, replace_silent=force
        )

    @command("CreateTransfer", generation=GENERATION, force=FLAG)
    def generation_use(self, generation, force):
        found = self.generations[generation]
        self._transfer(
            api.TRANSFER_KIND_RETURN, name=found.id, node=found.node_id, replace_silent=force
        )

    @command("RemoveVolumes", generation=GENERATION)
    def generation_rm(self, generation):
        found = self.generations[generation]
        going = [*self.world.disk_of(found.node_id).store.volumes_of(found.id).values()]
        volumes.remove_generation(self.client, found)
        self.memory.allow_deletion(going)

    @command("CreateTransfer", volume=VOLUME, to=NODE)
    def volume_move(self, volume, to):
        found = self.volumes[volume]
        self._transfer(api.TRANSFER_KIND_MOVE, name=found.name, node=found.node_id, to_node=to)

    @precondition(lambda story: story.world.store.rows(api.Transfer))
    @command("CancelTransfer")
    def cancel_transfers(self):
        for view in self.client.transfers.list():
            if not has_ended(view.transfer):
                self.client.transfers.cancel(view.transfer.id)

    def _transfer(self, kind, **fields) -> list[api.Transfer]:
        answer = self.client.transfers.create(api.CreateTransferRequest(kind=kind, **fields))
        return [view.transfer for view in answer.transfers]

    # Backups

    @command("CreateBackupTarget", name=TARGETS, is_default=FLAG)
    def target_add(self, name, is_default):
        self.world.add_target(name, is_default=is_default)

    @command("UpdateBackupTarget", name=TARGETS, is_default=FLAG)
    def target_update(self, name, is_default):
        request = api.UpdateBackupTargetRequest(reference=name, is_default=is_default)
        self.client.backup_targets.update(request)

    @command("RemoveBackupTarget", name=TARGETS)
    def target_rm(self, name):
        self.client.backup_targets.remove(name)

    @command("PruneBackups", name=st.just(STACK) | NAMES, place=TARGETS)
    def backup_prune(self, name, place):
        request = api.PruneBackupsRequest(name=name, target=place)
        self.backups.allow_pruning(one.id for one in self.client.backups.prune(request))

    @command("CreateTransfer", volume=VOLUME)
    def backup_create(self, volume):
        self._transfer(api.TRANSFER_KIND_BACKUP, name=self.volumes[volume].owner.name)

    @command(
        "CreateTransfer", volume=BACKED_UP, is_whole=FLAG, to=st.none() | NODE.strategy, force=FLAG
    )
    def backup_restore(self, volume, is_whole, to, force):
        found = self.volumes[volume]
        for row in self._transfer(
            api.TRANSFER_KIND_RESTORE,
            name=found.owner.name,
            volumes=[] if is_whole else [found.name],
            to_node=to,
            replace_silent=force,
        ):
            self.backups.check_own(row.backup.id, has_own=row.dataset_id == found.dataset_id)

    @precondition(lambda story: story.world.repositories.history)
    @command("CreateTransfer", name=st.just(STACK) | NAMES, only_lost=FLAG)
    def backup_restore_by_name(self, name, only_lost):
        """Restore data that the cluster may no longer know, or whose node is lost."""
        self.is_plain = False
        self._transfer(
            api.TRANSFER_KIND_RESTORE, name=name, only_lost=only_lost, replace_silent=True
        )

    @precondition(lambda story: story.world.repositories.history)
    @command("CopyStack")
    def backup_restore_as(self):
        rows = self._transfer(api.TRANSFER_KIND_RESTORE, name=STACK, as_name="other")
        self.look_around(_SETTLE_S)
        release = rows[0].backup.release
        self.client.stacks.copy(api.CopyStackRequest(stack=STACK, release=release, as_name="other"))

    @precondition(lambda story: story.world.repositories.history)
    @command(commands_ago=st.integers(0, 5), is_test_restore=FLAG)
    def restore_a_copy(self, commands_ago, is_test_restore):
        """Restore the cluster and its volumes on a spare machine."""
        backup, _ = self.cluster_backups[-1 - commands_ago :][0]
        self.copy = self.world.restore_elsewhere(backup, is_test_restore=is_test_restore)
        self.is_test_restore = is_test_restore
        self._transfer_in_copy(api.TRANSFER_KIND_RESTORE)

    @precondition(lambda story: story.copy)
    @command()
    def copy_backs_up(self):
        self._transfer_in_copy(api.TRANSFER_KIND_BACKUP)

    def _transfer_in_copy(self, kind) -> None:
        copy, history = self.copy, self.world.repositories.history
        before = len(history)
        copy.wait(_SETTLE_S)
        for one in copy.client.volumes.list().volumes:
            with suppress(SwarmError):
                asked = api.CreateTransferRequest(kind=kind, name=one.name, replace_silent=True)
                copy.client.transfers.create(asked)
        copy.wait(_SETTLE_S)
        assert not (self.is_test_restore and history[before:]), (
            "a test restore has written to a target"
        )
        self.backups.note_foreign(history[before:])

    # Nodes

    @command("UpdateNode", node=NODE, to=st.sampled_from(["ACTIVE", "DRAIN", "PAUSE"]), move=FLAG)
    def node_update(self, node, to, move):
        self.is_plain = False
        row = self.client.nodes.get(node).node
        row.spec.availability = api.NodeAvailability.Value(f"NODE_AVAILABILITY_{to}")
        if move and to == "DRAIN":
            row.spec.drain.CopyFrom(api.DrainInTurn(max_unavailable=1, move_volumes=True))
        self.client.nodes.update(
            api.UpdateNodeRequest(node_id=node, version=row.meta.version, spec=row.spec)
        )

    @command("RemoveNode", node=WORKER, abandon=FLAG)
    def node_rm(self, node, abandon):
        self.client.nodes.remove(node, force=True, abandon_volumes=abandon)
        here = [one for one in self.volumes.values() if one.node_id == node]
        ids = {one.dataset_id for one in here if abandon}
        self.memory.allow_hiding(lambda _, sight: sight.dataset_id in ids)

    @command(node=WORKER)
    def leave_and_join(self, node):
        self.memory.note_absences(leaving=node)
        self.world.rejoin(node)

    @command(node=NODE)
    def reboot(self, node):
        self.world.machines[node].power_off()
        self.world.machines[node].power_on()
        self.world.wait(2)

    @command(node=WORKER)
    def switch_off(self, node):
        self.world.machines[node].power_off()
        self.world.wait(self.pause_s)

    @command(node=WORKER)
    def cut_off(self, node):
        self.world.network.cut_link(MANAGER, node)
        self.world.network.cut_link(node, MANAGER)
        self.world.wait(self.pause_s)

    @precondition(lambda story: not all(map(story.world.is_reachable, story.world.machines)))
    @command()
    def repair_nodes(self):
        self.world.repair_nodes()
        self.world.wait(self.pause_s)

    # The cluster and time

    @command("UpdateCluster", history=st.integers(0, 1))
    def cluster_update(self, history):
        row = self.client.cluster.get().cluster
        row.spec.task_history_limit, row.spec.rebalance_after_ns = history, 60 * NS_PER_SECOND
        self.client.cluster.update(row.meta.version, row.spec)

    @command()
    def come_to_rest(self):
        """Repair all nodes. Then no transfer, and none of its files, may be left."""
        self.world.repair_nodes()
        self.look_around(_SETTLE_S)
        self.world.check_at_rest()

    @command(commands_ago=st.integers(0, 5) | st.integers(0, 40), late=st.sets(NODE.strategy))
    def cluster_restore(self, commands_ago, late):
        """Restore the state. The workers in `late` are switched off, and may never return."""
        backup, mounted = self.cluster_backups[-1 - commands_ago :][0]
        self.is_plain = False
        for node in sorted(late - {MANAGER}):
            self.world.machines[node].power_off()
        self.world.restore(backup)
        # The user has asked for the services of that time, which mount the volumes of that time.
        self.memory.allow_hiding(lambda name, sight: (name, sight.volume) not in mounted)

    @command(days=st.sampled_from([1, 400]))
    def wait_days(self, days):
        self.look_around(_SETTLE_S)
        self.world.skip_time(days * DAY_S)

    @command(pause_s=st.sampled_from([_SETTLE_S, 0.7, 0.1]))
    def set_pace(self, pause_s):
        """Wait this long after each command. A script doesn't wait until the cluster is at rest."""
        self.pause_s = pause_s
