"""Compare the cluster before and after a drilled loss, and say how to mend what broke."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from swarm import api
from swarm.manager.core.cluster.quorum import advise_on_managers, count_voters
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.coverage import (
    advise_on_backup,
    advise_on_missed,
    is_missed,
    judge_volumes,
)
from swarm.manager.core.datasets.sole_writers import describe_wait
from swarm.manager.core.datasets.standbys import has_living_copy, policy_of
from swarm.manager.core.dispatcher.image_peers import can_get_pulled
from swarm.manager.core.orchestrator.images.image_placement import find_holders, serves_images
from swarm.manager.core.orchestrator.images.pulled_images import find_kept
from swarm.manager.core.scheduler import explain
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import Reason, first_rejection, why_unfit
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet, count_nodes
from swarm.manager.core.scheduler.scheduler import needs_node
from swarm.manager.core.scheduler.volume_affinity import VolumeAffinity, affinity_of
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.image_names import find_image_of
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.failovers import (
    find_takeover_obstacle,
    is_being_copied,
    judge_standby,
)
from swarm.model.failover import MANUAL, describe_seconds
from swarm.model.images.reference import display_image, is_demo
from swarm.model.messages import copy_with
from swarm.model.networks.networks import fixed_addresses_of
from swarm.model.quoting import quote_word
from swarm.model.services.containers import is_container, is_one_off
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.settings import DRILL, SHARED_VOLUMES
from swarm.model.services.tasks import data_of, is_desired_running
from swarm.model.text import join_names
from swarm.model.transfers import describe_backup
from swarm.model.volumes import describe_volume, is_folder

# Every node has these paths, so a task that mounts one can start anywhere.
_SYSTEM_PATHS = (
    *("/dev/", "/proc/", "/sys/", "/run/", "/var/run/"),
    *("/etc/localtime/", "/etc/timezone/", "/etc/ssl/certs/"),
)
_ACCEPT = f"accept this with the label {DRILL.label}=accept"


def running_tasks(view: View, tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return the tasks that run on a node that is up, and are meant to."""
    return [
        task
        for task in tasks
        if task.status.state == api.TASK_STATE_RUNNING
        and is_desired_running(task)
        and not is_down(view.node(task.node_id))
    ]


@dataclass(frozen=True)
class Aftermath:
    """The cluster at rest before and after the nodes in `lost_ids` went down."""

    before: View
    after: View
    lost_ids: frozenset[str]
    now_ns: int
    # Maps a dataset's id to the age of its standby's copy, if the standby has told it.
    copy_ages_ns: Mapping[str, int]

    def list_findings(self, service_ids: Collection[str]) -> list[api.DrillFinding]:
        """Return the findings about the quorum, and about the services that have lost tasks."""
        services = list(filter(None, map(self.before.service, sorted(service_ids))))
        findings = list(filter(None, map(self._examine_service, services)))
        voters = count_voters(self.before, self.lost_ids)
        if voters.spare >= 0:
            return findings
        # The other findings would remain after the user has added managers, so they are kept.
        passing = (api.DRILL_RESULT_SURVIVES, api.DRILL_RESULT_GAP)
        findings = [each for each in findings if each.result not in passing]
        replicated = (s.name for s in services if not is_per_node(self._spec_of(s)))
        names = join_names(sorted(replicated))
        quorum = _stays_down(
            f"The managers lose their majority, because {voters.up} of {voters.total} "
            f"{'is' if voters.up == 1 else 'are'} left. Nothing can be changed"
            + (f", and the lost tasks of {names} aren't replaced." if names else "."),
            advise_on_managers(self.before)
            or "Place the managers so that fewer than half of them can fail together.",
        )
        return [quorum, *findings]

    def _spec_of(self, service: api.Service) -> api.ServiceSpec:
        return self.before.current_spec(service.id)

    def _examine_service(self, service: api.Service) -> api.DrillFinding | None:
        spec = self._spec_of(service)
        old = running_tasks(self.before, self.before.tasks_of_service(service.id))
        new = running_tasks(self.after, self.after.tasks_of_service(service.id))
        if is_one_off(spec):
            finding = _stays_down("it has no restart policy, so it isn't started again.", "")
        elif is_per_node(spec):
            finding = None if new or is_job(spec) else _lost_last_task()
        elif service.HasField("quarantine"):
            # A dry run retries the service as a new leader does, but a node's loss is no retry.
            remedy = f"See `swarmctl explain service {service.name}`."
            finding = _stays_down("it is in quarantine, so its tasks aren't replaced.", remedy)
        else:
            finding = self._examine_replicas(spec, old, new)
        if finding is not None:
            finding.service_id, finding.service_name = service.id, service.name
            is_fault = finding.result != api.DRILL_RESULT_SURVIVES
            finding.accepted = is_fault and (is_one_off(spec) or DRILL.value_in(spec) == "accept")
        return finding

    def _examine_replicas(
        self, spec: api.ServiceSpec, old: Sequence[api.Task], new: Sequence[api.Task]
    ) -> api.DrillFinding | None:
        slots = {task.slot for task in old}
        if missing := slots - {task.slot for task in new}:
            finding = _worst(self._explain_missing(old, slot) for slot in sorted(missing))
            if len(slots) > 1:
                finding.problem = f"{len(missing)} of {len(slots)} tasks: {finding.problem}"
            return finding
        moved = [task for task in new if self.before.task(task.id) is None]
        if not moved:
            return None
        kept = [task for task in old if task.node_id not in self.lost_ids]
        task_by_node = {task.node_id: task for task in moved}
        findings = (self._check_image(task, kept) for task in task_by_node.values())
        finding = next(filter(None, findings), None)
        if finding is None and (failover := self._describe_failover(moved)):
            if finding := self._check_folders(moved, old):
                finding.problem = f"{failover.problem} Also, {finding.problem}"
            return finding or failover
        if finding is None and not kept and not is_job(spec):
            finding = self._describe_gap(spec, moved)
        return finding or self._check_folders(moved, old)

    def _describe_failover(self, moved: Iterable[api.Task]) -> api.DrillFinding | None:
        for task in moved:
            for row in (r for r in rows.of_task(self.before, task) if r.node_id in self.lost_ids):
                policy = policy_of(self.before, row)
                when = f"after {describe_seconds(policy.wait_ns)}"
                if policy.mode == MANUAL:
                    move = f"swarmctl volume move {rows.reference_to(self.before, row)}"
                    when = f"once you confirm with `{move}`"
                lost = "the writes since its last copy"
                if row.id in self.copy_ages_ns:
                    lost = f"the last {describe_seconds(self.copy_ages_ns[row.id])} of writes"
                return api.DrillFinding(
                    problem=f"its data fails over to {self.after.node_name(task.node_id)} {when}. "
                    f"That would lose {lost}.",
                    needs_confirmation=policy.mode == MANUAL,
                )
        return None

    def _explain_missing(self, old: Sequence[api.Task], slot: int) -> api.DrillFinding:
        """Say why the replica has no running task after the loss. `old` ran before the loss."""
        view, nodes, service_id = self.after, self._nodes, old[0].service_id
        tasks = list(view.tasks_of_slot(service_id, slot))
        task = next(filter(needs_node, tasks), None)
        if task is None and tasks and (wait := describe_wait(view, tasks[-1])):
            return copy_with(_gap(f"it {wait}", ""), needs_confirmation=True)
        if task is None:
            advice = f"See `swarmctl explain service {old[0].service_name}`."
            return _stays_down("its task isn't replaced while the node is down.", advice)
        demand = nodes.demand(view, service_id, task.revision)
        if shortage := explain.address_shortage(view, nodes, task):
            is_fixed = bool(fixed_addresses_of(demand.networks))
            remedy = "Give up the fixed address" if is_fixed else "Free an address"
            return _stays_down(f"{shortage.rstrip('.')}.", f"{remedy}, or {_ACCEPT}.")
        candidates = [info for info in nodes if not is_down(info.node)]
        affinity = affinity_of(view, nodes, task)
        if affinity is None or not affinity.restricts:
            return _explain_placement(task, demand, candidates)
        allowed = set(affinity.select_nodes(nodes.walk(demand)))
        if holders := [info for info in candidates if info.node.id in allowed]:
            return _explain_placement(task, demand, holders)
        finding = self._explain_data(task, affinity)
        if finding.result == api.DRILL_RESULT_STAYS_DOWN:
            return finding
        # A backup helps only if another node can run the task.
        if all(first_rejection(info, service_id, demand) is not None for info in candidates):
            return _explain_placement(task, demand, candidates)
        kept = [one for one in old if one.node_id not in self.lost_ids]
        return self._check_image(task, kept) or finding

    def _explain_data(self, task: api.Task, affinity: VolumeAffinity) -> api.DrillFinding:
        findings = [
            self._explain_lost_data(need.name, datasets[0])
            for need, datasets in affinity.location.found
            if all(row.node_id and is_down(self.after.node(row.node_id)) for row in datasets)
        ]
        if findings:
            return _worst(findings)
        advice = explain.advice_for(self.after, self._nodes, task, ())
        return _stays_down("its data ties it to the lost node.", advice)

    def _explain_lost_data(self, name: str, dataset: api.Dataset) -> api.DrillFinding:
        view, what = self.after, describe_volume(name)
        nodes = count_nodes(self.before, filter(None, [self.before.node(dataset.standby_node_id)]))
        obstacle = find_takeover_obstacle(self.before, nodes, dataset)
        obstacle = obstacle or find_takeover_obstacle(view, self._nodes, dataset)
        why = obstacle.text if obstacle else ""
        if has_living_copy(view, dataset):
            finding = api.DrillFinding(
                result=api.DRILL_RESULT_NEEDS_RESTORE,
                problem=f"its {what} doesn't fail over as planned. {why}",
                remedy=f"`swarmctl volume move {rows.reference_to(view, dataset)}` would continue "
                f"with the copy on {view.node_name(dataset.standby_node_id)}.",
            )
        else:
            problem = f"its {what} is only on {dataset.hostname}."
            finding = self._explain_backup(name, dataset, problem)
            # A replica's own data and a folder are expected to stay on their node.
            if not (dataset.owner.service or is_folder(name)):
                finding.remedy += f" It can't fail over. {why}"
        # A backup doesn't make up for a failover that the user counts on.
        if judge_standby(self.before, dataset).problem:
            finding.result = api.DRILL_RESULT_STAYS_DOWN
        finding.is_temporary = is_being_copied(self.before, nodes, dataset)
        return finding

    def _explain_backup(self, name: str, dataset: api.Dataset, problem: str) -> api.DrillFinding:
        coverage = judge_volumes(self.before, dataset, self.now_ns)[name]
        if is_missed(self.before, dataset, coverage):
            return _stays_down(problem, f"The last backup lacks it. {advise_on_missed(dataset)}")
        if not coverage.last_target:
            return _stays_down(problem, _advise_on_loss(coverage))
        target = self.before.get_by_name(api.BackupTarget, coverage.last_target)
        if target is not None and target.node_id in self.lost_ids:
            remedy = f"Its backups in {target.name} are lost too. Use a target elsewhere."
            return _stays_down(problem, remedy)
        backup = describe_backup(coverage.last, self.now_ns)
        reference = rows.reference_to(self.before, dataset)
        if not coverage.is_recent:
            remedy = f"It has only {backup}, which is too old or can't be reached."
            return _stays_down(
                problem, f"{remedy} Run `swarmctl backup create {coverage.owner.name}`."
            )
        return api.DrillFinding(
            result=api.DRILL_RESULT_NEEDS_RESTORE,
            problem=f"{problem} It has {backup}.",
            remedy=f"`swarmctl backup restore {reference}` would bring that back.",
        )

    def _check_image(self, task: api.Task, kept: Collection[api.Task]) -> api.DrillFinding | None:
        """Return a finding if no node is left with the task's image."""
        container = self._container_of(task)
        image = find_image_of(self.before, container)
        if image is None:
            return self._check_pulled_image(task, kept)
        if any(other.revision == task.revision for other in kept):
            return None
        left = [n for n in self.before.nodes() if serves_images(n) and n.id not in self.lost_ids]
        if any(node.id not in self.lost_ids for node in find_holders(self.before, image)):
            return None
        is_copied = any(node.id in image.keeper_node_ids for node in left)
        return _stays_down(
            f"no other node has its image {display_image(container.image)}.",
            "The cluster is copying it. Try again in a minute."
            if is_copied
            else "Run a replica on another node.",
            is_temporary=is_copied,
        )

    def _check_pulled_image(
        self, task: api.Task, kept: Collection[api.Task]
    ) -> api.DrillFinding | None:
        """Return a finding if the task needs a registry, which may refuse the image by then."""
        view, image = self.before, self._container_of(task).image
        keeper_ids = (view.service(task.service_id) or api.Service()).image_keeper_ids
        runs_there = any((t.node_id, t.revision) == (task.node_id, task.revision) for t in kept)
        if not keeper_ids or runs_there or is_demo(image):
            return None
        left = [key for key in keeper_ids if key not in self.lost_ids]
        # A task that waits for a restore has no node yet.
        takers = [task.node_id] if task.node_id else left
        if any(can_get_pulled(view, key, image, self.lost_ids) for key in takers):
            return None
        lacking = [n for n in filter(None, map(view.node, left)) if find_kept(n, image) is None]
        pull = f"`swarmctl pull {quote_word(display_image(image))}`"
        remedy = f"Run a replica on another node, or add the image with {pull}."
        if lacking:
            remedy = (
                f"{hostname_of(lacking[0])} is fetching it. If this lasts, see that node's log, or "
                "deploy again with --with-registry-auth."
            )
        return _stays_down(
            f"its image {display_image(image)} would have to come from the registry, because no "
            "other node can supply it.",
            remedy,
            is_temporary=bool(lacking),
        )

    def _describe_gap(self, spec: api.ServiceSpec, moved: Sequence[api.Task]) -> api.DrillFinding:
        if is_container(spec):
            problem = "the container starts again elsewhere, without the files that it has written."
            return _gap(problem, "Run it as a service with two replicas.")
        if len(moved) == 1:
            return _gap("its only replica starts again on another node.", "Add a replica.")
        update = f"`swarmctl service update --force {moved[0].service_name}`"
        remedy = f"If other nodes can run them, spread them with {update}."
        if len(self.lost_ids) > 1:
            # A new preference alone moves no task.
            remedy = "Spread them with --placement-pref-add spread=LABEL and --force."
        return _gap("all its tasks are lost together, and start again elsewhere.", remedy)

    def _check_folders(
        self, moved: Iterable[api.Task], old: Iterable[api.Task]
    ) -> api.DrillFinding | None:
        """Return a finding if a task moves to a node that may lack a path that it mounts."""
        proven = {task.node_id for task in old}
        for task in (task for task in moved if task.node_id not in proven):
            shared = SHARED_VOLUMES.value_in(self.before.current_spec(task.service_id))
            for mount in self._container_of(task).mounts:
                path = mount.source.rstrip("/")
                is_known = path in ("", *shared, *data_of(task)) or f"{path}/".startswith(
                    _SYSTEM_PATHS
                )
                if mount.type == api.MOUNT_TYPE_BIND and not is_known:
                    label = quote_word(f"{SHARED_VOLUMES.label}={path}")
                    return _gap(
                        f"a task moves to {self.after.node_name(task.node_id)}, and needs "
                        f"{path} there.",
                        f"If every node has it, set the label {label}.",
                    )
        return None

    def _container_of(self, task: api.Task) -> api.ContainerSpec:
        return (self.after.spec(task.service_id, task.revision) or api.ServiceSpec()).task.container

    @cached_property
    def _nodes(self) -> NodeSet:
        return count_nodes(self.after)


def _worst(findings: Iterable[api.DrillFinding]) -> api.DrillFinding:
    """Return the first finding with the worst result, without computing more than that needs."""
    seen: list[api.DrillFinding] = []
    for finding in findings:
        if finding.result == api.DRILL_RESULT_STAYS_DOWN:
            return finding
        seen.append(finding)
    return seen[0]


def _advise_on_loss(coverage: api.Coverage) -> str:
    advice = f"It has no backup. {advise_on_backup(coverage)}"
    if is_folder(coverage.name) and not coverage.is_excluded and not coverage.planned_target:
        return f"{advice} Or keep it on a file server, or {_ACCEPT}."
    return f"{advice} Or {_ACCEPT}." if coverage.is_excluded else advice


def _explain_placement(
    task: api.Task, demand: Demand, candidates: Sequence[NodeInfo]
) -> api.DrillFinding:
    """Say why none of the nodes takes the task, using the node that comes closest."""
    allowed = [info for info in candidates if demand.meets_constraints(info.node)]
    if not candidates:
        return _stays_down("no node is left.", "Add a node.")
    if not allowed:
        constraints = " and ".join(map(str, demand.constraints))
        remedy = f"Let another node meet it, or {_ACCEPT}."
        return _stays_down(f"no other node meets {constraints}.", remedy)

    def closeness(info: NodeInfo) -> tuple[bool, bool, float]:
        shares = [info.free_memory_bytes / demand.memory_bytes] if demand.memory_bytes else []
        shares += [info.free_nano_cpus / demand.nano_cpus] if demand.nano_cpus else []
        return why_unfit(info.node, demand) is None, info.available, min(shares, default=0)

    closest = max(allowed, key=closeness)
    name = hostname_of(closest.node)
    match first_rejection(closest, task.service_id, demand):
        case Reason.RESOURCES:
            return _stays_down(
                f"no node has room. A task reserves {explain.format_reservations(demand)}, and "
                f"{name} has the most left, {_format_free(closest, demand)}.",
                "Add a node, or reserve less.",
            )
        case Reason.MAX_REPLICAS | Reason.HOST_PORT:
            remedy = f"Add a node, run fewer replicas, or {_ACCEPT}."
        case _:
            remedy = f"Change that on {name}, or add a node."
    reason = explain.explain_rejection(closest, task.service_id, demand)
    return _stays_down(f"no other node can take it. {name} {reason or 'is busy'}.", remedy)


def _format_free(info: NodeInfo, demand: Demand) -> str:
    """Format how much the node has left of the resources that the task reserves."""
    free = Demand(
        nano_cpus=max(0, info.free_nano_cpus) if demand.nano_cpus else 0,
        memory_bytes=max(0, info.free_memory_bytes) if demand.memory_bytes else 0,
        generic=tuple((kind, info.free_generic.get(kind, 0)) for kind, _ in demand.generic),
    )
    return explain.format_reservations(free) or "nothing"


def _lost_last_task() -> api.DrillFinding:
    remedy = f"Let another node meet its constraints, or {_ACCEPT}."
    return _stays_down("it is a global service, and runs on no other node.", remedy)


def _stays_down(problem: str, remedy: str, *, is_temporary: bool = False) -> api.DrillFinding:
    result = api.DRILL_RESULT_STAYS_DOWN
    return api.DrillFinding(
        result=result, problem=problem, remedy=remedy, is_temporary=is_temporary
    )


def _gap(problem: str, remedy: str) -> api.DrillFinding:
    return api.DrillFinding(result=api.DRILL_RESULT_GAP, problem=problem, remedy=remedy)
