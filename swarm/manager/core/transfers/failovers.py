"""Say whether a dataset can fail over (docs/design/failover.md).

The lease, the leader's trigger, the drill, the problems and the warnings read the same obstacles.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.scheduler.destinations import Destinations, describe_tie
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers.outcomes import as_text
from swarm.model.failover import AUTO, MANUAL, OFF
from swarm.model.services.containers import is_one_off
from swarm.model.services.settings import FAILOVER
from swarm.model.services.tasks import is_terminal
from swarm.model.volumes import describe_volume, is_local_volume, list_created


class Reason(Enum):
    """The kinds of obstacles to a failover."""

    DECLINED = auto()
    # No standby has a current copy on which the services could start.
    NO_STANDBY = auto()
    UNWANTED = auto()
    TIED_TO_NODE = auto()
    RECOVERED = auto()
    STANDBY_DOWN = auto()
    STANDBY_REMOVED = auto()
    STANDBY_UNFIT = auto()
    NO_COPY = auto()
    COPY_DAMAGED = auto()
    COPIES_FAIL = auto()
    LINKED = auto()
    # A lease couldn't silence the tasks, or isn't wanted.
    MANUAL = auto()
    UNUSED = auto()
    HOST_NETWORK = auto()
    RESTARTING = auto()
    QUORUM = auto()
    # The copy is older than a volume, or than the lease.
    VOLUME_UNCOPIED = auto()
    LEASE_UNCOPIED = auto()
    # A spec has a mount that links or ties the data. That counts only once a task has mounted it.
    WILL_BE_LINKED = auto()
    WILL_BE_TIED = auto()


class Obstacle(NamedTuple):
    """A reason for the code, and sentences for the user."""

    reason: Reason
    text: str


_STANDBY_LOST = {Reason.NO_STANDBY, Reason.STANDBY_DOWN, Reason.STANDBY_REMOVED}
_COPY_USELESS = {Reason.COPY_DAMAGED, Reason.COPIES_FAIL}
_COPY_REASONS = {
    *_STANDBY_LOST,
    *_COPY_USELESS,
    *(Reason.UNWANTED, Reason.TIED_TO_NODE, Reason.RECOVERED),
    *(Reason.STANDBY_UNFIT, Reason.NO_COPY, Reason.LINKED),
}
_LEASE_REASONS = {
    Reason.MANUAL,
    Reason.UNUSED,
    Reason.HOST_NETWORK,
    Reason.RESTARTING,
    Reason.QUORUM,
}

# With one of these, a lease could only silence the dataset's tasks.
AGAINST_LEASE = frozenset(_COPY_REASONS | _LEASE_REASONS)
# The leader starts a failover only without these. The quorum counts through the lease.
AGAINST_FAILOVER = frozenset(Reason) - {Reason.QUORUM, Reason.WILL_BE_LINKED, Reason.WILL_BE_TIED}
# A takeover that a user confirms needs a current copy, but no lease.
_AGAINST_MOVE = frozenset({*_COPY_REASONS, Reason.VOLUME_UNCOPIED})


def list_obstacles(view: View, nodes: NodeSet, dataset: api.Dataset) -> Iterator[Obstacle]:
    """Yield all obstacles to the dataset's failover. Users are told about the first one."""
    if any(standbys.is_declined(view, row) for row in generations.transfers_of(view, dataset.id)):
        move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
        text = f"A user has cancelled the failover. To take the copy after all, run {move}."
        yield Obstacle(Reason.DECLINED, text)
    places = Destinations(view, nodes, dataset)
    yield from _list_standby_obstacles(places)
    yield from _list_copy_obstacles(places)
    yield from _list_lease_obstacles(view, dataset)
    yield from _list_uncopied(view, dataset)
    if text := _why_no_quorum(view, dataset):
        yield Obstacle(Reason.QUORUM, text)


def find_obstacle(
    view: View, nodes: NodeSet, dataset: api.Dataset, reasons: Container[Reason]
) -> Obstacle | None:
    """Return the dataset's first obstacle that has one of these reasons."""
    return _first(list_obstacles(view, nodes, dataset), reasons)


def find_takeover_obstacle(view: View, nodes: NodeSet, dataset: api.Dataset) -> Obstacle | None:
    """Return why the standby couldn't take over as the dataset's setting promises."""
    reasons = _AGAINST_MOVE if _is_manual(view, dataset) else AGAINST_FAILOVER
    return find_obstacle(view, nodes, dataset, reasons)


def list_service_obstacles(view: View, owner: str, spec: api.ServiceSpec) -> Iterator[Obstacle]:
    """Yield why a service couldn't follow the data of `owner`. The spec needn't be stored yet."""
    sources = [mount.source for mount in filter(is_local_volume, spec.task.container.mounts)]
    owners = {row.owner.name for source in sources for row in rows.with_volume(view, source)}
    if (other := min(owners - {owner}, default="")) and (
        owner in owners or has_new_volume(view, spec)
    ):
        text = f"Service {spec.annotations.name} also mounts the data of {other}."
        yield Obstacle(Reason.WILL_BE_LINKED, text)
    if text := describe_tie(spec):
        yield Obstacle(Reason.WILL_BE_TIED, text)
    if text := standbys.why_unrouted(spec):
        yield Obstacle(Reason.HOST_NETWORK, text)


def has_new_volume(view: View, spec: api.ServiceSpec) -> bool:
    mounts = (one for one in spec.task.container.mounts if one.type == api.MOUNT_TYPE_VOLUME)
    return any(not rows.with_volume(view, mount.source) for mount in mounts)


def is_being_copied(view: View, nodes: NodeSet, dataset: api.Dataset) -> bool:
    """Return True if the dataset only needs its standby's next copy to be able to fail over."""
    reasons = {obstacle.reason for obstacle in list_obstacles(view, nodes, dataset)}
    is_manual = _is_manual(view, dataset)
    lacks_lease = reasons & _LEASE_REASONS and not is_manual
    if lacks_lease or reasons & {*_STANDBY_LOST, Reason.COPIES_FAIL}:
        return False
    if Reason.NO_COPY in reasons:
        return Reason.STANDBY_UNFIT not in reasons
    awaited = reasons & (_AGAINST_MOVE if is_manual else AGAINST_FAILOVER)
    return bool(awaited) and not awaited & _COPY_REASONS


def judge_standby(view: View, dataset: api.Dataset) -> api.StandbyView:
    """Return what a user sees of a dataset's standby, without its copy's age."""
    standby, mode = view.node(dataset.standby_node_id), standbys.policy_of(view, dataset).mode
    shown = api.StandbyView(mode=mode, hostname=rows.unique_name(view, standby) if standby else "")
    what, details = f"The {rows.describe_dataset(dataset)}", ""
    if standbys.is_failing_over(view, dataset):
        shown.is_failing_over = True
    elif _should_have_standby(view, dataset):
        shown.needs_confirmation = standbys.needs_confirmation(view, dataset)
        nodes = count_nodes(view, [standby] if standby else [])
        obstacles = list(list_obstacles(view, nodes, dataset))
        obstacle = _first(obstacles, _COPY_REASONS)
        # The quorum has its own problem. A cluster with one manager would have this one for good.
        if not obstacle and (mode == MANUAL or not _first(obstacles, {Reason.QUORUM})):
            obstacle = _first(obstacles, _AGAINST_MOVE if mode == MANUAL else AGAINST_FAILOVER)
        shown.is_missing = bool(_first(obstacles, _STANDBY_LOST | _COPY_USELESS))
        if obstacle:
            start = "has no current standby" if shown.is_missing else "can't fail over"
            shown.summary, details = f"{what} {start}.", obstacle.text
    if shown.is_failing_over or shown.needs_confirmation:
        state, remedy = standbys.explain_takeover(view, dataset)
        shown.summary = f"The {rows.describe_in_full(dataset)} {state}"
        details = f"{remedy} {details}"
    shown.problem = f"{shown.summary} {details}".strip()
    return shown


def warn_of_quorum(view: View, dataset: api.Dataset) -> str:
    """Return sentences that say that too few managers are up for a failover, or ""."""
    is_automatic = dataset.standby_node_id and standbys.policy_of(view, dataset).mode == AUTO
    if not (is_automatic and (reason := _why_no_quorum(view, dataset))):
        return ""
    return f"The {rows.describe_dataset(dataset)} can't fail over. {reason} Keep three managers up."


def _should_have_standby(view: View, dataset: api.Dataset) -> bool:
    """Return False for data that no service uses, and in a cluster that is only one machine."""
    if not dataset.node_id or len(view.nodes()) <= 1 or standbys.why_unwanted(view, dataset):
        return False
    is_used = dataset.standby_node_id or rows.list_lasting(view, dataset)
    return bool(is_used) and not standbys.has_unknown_settings(view, dataset)


def _is_manual(view: View, dataset: api.Dataset) -> bool:
    return standbys.policy_of(view, dataset).mode == MANUAL


def _first(obstacles: Iterable[Obstacle], reasons: Container[Reason]) -> Obstacle | None:
    return next((obstacle for obstacle in obstacles if obstacle.reason in reasons), None)


def _list_standby_obstacles(places: Destinations) -> Iterator[Obstacle]:
    view, dataset = places.view, places.dataset
    if text := standbys.why_unwanted(view, dataset):
        yield Obstacle(Reason.UNWANTED, text)
    opt_out = f"To do without a standby, add the label {FAILOVER.label}={OFF}."
    if text := standbys.why_no_standby(view, dataset):
        # The remedies for a node's path would give no standby while a constraint remains.
        if any(rows.list_fixed(view, dataset)):
            text = f"{places.why_no_node_suits()} {text}".lstrip()
        yield Obstacle(Reason.TIED_TO_NODE, f"{text} {opt_out}")
    if dataset.standby_node_id:
        return
    if text := places.why_no_candidate():
        yield Obstacle(Reason.NO_STANDBY, f"{text} {opt_out}")
    elif not dataset.generation.is_in_pool:
        move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
        yield Obstacle(Reason.NO_STANDBY, f"It began without one. Give it a standby with {move}.")
    elif standbys.has_unknown_settings(view, dataset):
        yield Obstacle(Reason.NO_STANDBY, "The data gets a standby once a service uses it.")
    else:
        yield Obstacle(Reason.NO_STANDBY, "No node can be the standby now.")


def _list_copy_obstacles(places: Destinations) -> Iterator[Obstacle]:
    view, dataset = places.view, places.dataset
    node, standby = view.node(dataset.standby_node_id), view.node_name(dataset.standby_node_id)
    if dataset.forks or not generations.is_confirmed(view, dataset):
        text = "The cluster was recovered, so the standby's copy may not be the newest."
        yield Obstacle(Reason.RECOVERED, text)
    if node and is_down(node):
        yield Obstacle(Reason.STANDBY_DOWN, f"Its standby {standby} is down.")
    error = _find_copy_error(view, dataset)
    if standbys.find_copy(view, dataset) is None:
        yield Obstacle(Reason.NO_COPY, f"{standby} has no complete copy yet. {error}".rstrip())
    if standbys.has_damaged_copy(view, dataset):
        text = f"The copy on {standby} is damaged, so check that node's disk. {error}"
        yield Obstacle(Reason.COPY_DAMAGED, text.rstrip())
    if error:
        yield Obstacle(Reason.COPIES_FAIL, f"The copy on {standby} is behind. {error}")
    if text := places.why_not_standby(dataset.standby_node_id):
        yield Obstacle(Reason.STANDBY_UNFIT if node else Reason.STANDBY_REMOVED, text)
    for other in rows.find_linked(view, dataset):
        text = f"A service also mounts the {rows.describe_dataset(other)}, so it can't follow."
        yield Obstacle(Reason.LINKED, text)


def _find_copy_error(view: View, dataset: api.Dataset) -> str:
    errors = (view.node(dataset.node_id) or api.Node()).description.data.copy_errors
    return as_text(errors.get(dataset.id, ""))


def _list_lease_obstacles(view: View, dataset: api.Dataset) -> Iterator[Obstacle]:
    if standbys.policy_of(view, dataset).mode != AUTO:
        yield Obstacle(Reason.MANUAL, "Failover is manual.")
    if standbys.has_unknown_settings(view, dataset):
        yield Obstacle(Reason.UNUSED, "No service uses the data.")
    for service, spec, _ in rows.list_replicas(view, dataset):
        if not (is_one_off(spec) and all(map(is_terminal, view.tasks_of_service(service.id)))):
            yield from list_service_obstacles(view, dataset.owner.name, spec)
    if (view.node(dataset.node_id) or api.Node()).status.state == api.NODE_STATE_RESTARTING:
        text = f"swarmd is restarting on {rows.node_name(view, dataset)}."
        yield Obstacle(Reason.RESTARTING, text)


def _list_uncopied(view: View, dataset: api.Dataset) -> Iterator[Obstacle]:
    copy = standbys.find_copy(view, dataset) or api.StandbyCopy()
    standby = view.node_name(dataset.standby_node_id)
    for name in (name for name in list_created(dataset) if name not in copy.volumes):
        text = f"The copy on {standby} lacks {describe_volume(name)}."
        yield Obstacle(Reason.VOLUME_UNCOPIED, text)
    if dataset.lease_id and copy.label.lease_id == dataset.lease_id:
        return
    name = rows.node_name(view, dataset)
    if is_down(view.node(dataset.node_id)):
        text = f"The tasks on {name} may still answer. If only swarmd has stopped there, start it."
    else:
        text = _why_no_quorum(view, dataset) or f"{name} isn't ready for a failover yet."
    yield Obstacle(Reason.LEASE_UNCOPIED, text)


def _why_no_quorum(view: View, dataset: api.Dataset) -> str:
    """Say if the quorum needs one of the two nodes, or return "".

    Without the dataset's node, no leader would start a failover. Without the standby, nobody would
    grant the lease. A node that is down has shown that the quorum can do without it.
    """
    pair = (dataset.node_id, dataset.standby_node_id)
    for key in () if is_down(view.node(dataset.node_id)) else pair:
        if standbys.holds_quorum(view, key):
            return f"Without {view.node_name(key)}, too few managers would be up."
    return ""
