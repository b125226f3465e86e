"""Say whether a dataset can fail over (docs/design/failover.md).

The lease, the leader's trigger, the drill and the problems all use the same lists of obstacles.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers.outcomes import as_text
from swarm.model.failover import AUTO, MANUAL, OFF
from swarm.model.services.containers import is_one_off
from swarm.model.services.settings import FAILOVER
from swarm.model.services.tasks import is_terminal
from swarm.model.volumes import describe_volume, list_created


def why_no_lease(places: Destinations) -> str:
    """Return sentences that say why a lease could only silence the dataset's tasks, or ""."""
    view, dataset = places.view, places.dataset
    obstacles = chain(_list_copy_obstacles(places), _list_lease_obstacles(view, dataset))
    return _first(obstacles) or _why_no_quorum(view, dataset)


def why_no_failover(view: View, nodes: NodeSet, dataset: api.Dataset) -> str:
    """Return sentences that say why the dataset wouldn't fail over by itself now, or ""."""
    if any(standbys.is_declined(view, row) for row in generations.transfers_of(view, dataset.id)):
        move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
        return f"A user has cancelled the failover. To take the copy after all, run {move}."
    obstacles = chain(
        _list_copy_obstacles(Destinations(view, nodes, dataset)),
        _list_lease_obstacles(view, dataset),
        _list_uncopied(view, dataset),
    )
    if obstacle := _first(obstacles):
        return obstacle
    copy = standbys.find_copy(view, dataset) or api.StandbyCopy()
    if copy.label.lease_id == dataset.lease_id != "":
        return ""
    name = rows.node_name(view, dataset)
    if is_down(view.node(dataset.node_id)):
        return f"The tasks on {name} may still answer. If only swarmd has stopped there, start it."
    return _why_no_quorum(view, dataset) or f"{name} isn't ready for a failover yet."


def why_no_takeover(view: View, nodes: NodeSet, dataset: api.Dataset) -> str:
    """Say why the standby couldn't take over as the dataset's setting promises, or return "".

    With `manual`, it takes over once a user confirms. That needs a current copy, but no lease.
    """
    if not _is_manual(view, dataset):
        return why_no_failover(view, nodes, dataset)
    obstacles = _list_copy_obstacles(Destinations(view, nodes, dataset))
    return _first(chain(obstacles, _list_uncopied(view, dataset)))


def is_being_copied(view: View, nodes: NodeSet, dataset: api.Dataset) -> bool:
    """Return True if the dataset only needs its standby's next copy to be able to fail over."""
    if is_down(view.node(dataset.standby_node_id)) or _find_copy_error(view, dataset):
        return False
    no_lease = _first(_list_lease_obstacles(view, dataset)) or _why_no_quorum(view, dataset)
    if no_lease and not _is_manual(view, dataset):
        return False
    places = Destinations(view, nodes, dataset)
    if standbys.find_copy(view, dataset) is None:
        return not places.why_not_standby(dataset.standby_node_id)
    return not _first(_list_copy_obstacles(places)) and bool(why_no_takeover(view, nodes, dataset))


def judge_standby(view: View, dataset: api.Dataset) -> api.StandbyView:
    """Return what a user sees of a dataset's standby, without its copy's age."""
    standby, mode = view.node(dataset.standby_node_id), standbys.policy_of(view, dataset).mode
    shown = api.StandbyView(mode=mode, hostname=rows.unique_name(view, standby) if standby else "")
    what = f"The {rows.describe_dataset(dataset)}"
    if standbys.is_failing_over(view, dataset):
        shown.is_failing_over = True
    elif _should_have_standby(view, dataset):
        shown.needs_confirmation = standbys.needs_confirmation(view, dataset)
        nodes = count_nodes(view, [standby] if standby else [])
        obstacle = _first(_list_copy_obstacles(Destinations(view, nodes, dataset)))
        # The quorum has its own problem. A cluster with one manager would have this one for good.
        if not obstacle and (mode == MANUAL or not _why_no_quorum(view, dataset)):
            obstacle = why_no_takeover(view, nodes, dataset)
        is_useless = _find_copy_error(view, dataset) or standbys.has_damaged_copy(view, dataset)
        shown.is_missing = is_down(standby) or bool(is_useless)
        if obstacle:
            start = "has no current standby" if shown.is_missing else "can't fail over"
            shown.problem = obstacle if shown.needs_confirmation else f"{what} {start}. {obstacle}"
    if shown.is_failing_over or shown.needs_confirmation:
        takeover = standbys.describe_takeover(view, dataset)
        shown.problem = f"{what} {takeover} {shown.problem}".rstrip()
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


def _first(obstacles: Iterable[str]) -> str:
    return next(filter(None, obstacles), "")


def _list_copy_obstacles(places: Destinations) -> Iterator[str]:
    """Yield why no standby has a current copy on which the services could start."""
    view, dataset = places.view, places.dataset
    yield standbys.why_unwanted(view, dataset)
    reason = standbys.why_no_standby(view, dataset)
    # The remedies for a node's path would give no standby while a constraint remains.
    if any(rows.list_fixed(view, dataset)):
        reason = f"{places.why_no_node_suits()} {reason}".lstrip()
    if reason := reason or ("" if dataset.standby_node_id else places.why_no_candidate()):
        yield f"{reason} To do without a standby, add the label {FAILOVER.label}={OFF}."
    if not dataset.standby_node_id:
        if not dataset.generation.is_in_pool:
            move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
            yield f"It began without one. Give it a standby with {move}."
        if standbys.has_unknown_settings(view, dataset):
            yield "The data gets a standby once a service uses it."
        yield "No node can be the standby now."
    standby = view.node_name(dataset.standby_node_id)
    if dataset.forks or not generations.is_confirmed(view, dataset):
        yield "The cluster was recovered, so the standby's copy may not be the newest."
    if (node := view.node(dataset.standby_node_id)) and is_down(node):
        yield f"Its standby {standby} is down."
    error = _find_copy_error(view, dataset)
    if standbys.find_copy(view, dataset) is None:
        yield f"{standby} has no complete copy yet. {error}".rstrip()
    if standbys.has_damaged_copy(view, dataset):
        yield f"The copy on {standby} is damaged, so check that node's disk. {error}".rstrip()
    yield error and f"The copy on {standby} is behind. {error}"
    yield places.why_not_standby(dataset.standby_node_id)
    for other in rows.find_linked(view, dataset):
        yield f"A service also mounts the {rows.describe_dataset(other)}, so it can't follow."


def _list_uncopied(view: View, dataset: api.Dataset) -> Iterator[str]:
    copy = standbys.find_copy(view, dataset) or api.StandbyCopy()
    standby = view.node_name(dataset.standby_node_id)
    for name in (name for name in list_created(dataset) if name not in copy.volumes):
        yield f"The copy on {standby} lacks {describe_volume(name)}."


def _find_copy_error(view: View, dataset: api.Dataset) -> str:
    errors = (view.node(dataset.node_id) or api.Node()).description.data.copy_errors
    return as_text(errors.get(dataset.id, ""))


def _list_lease_obstacles(view: View, dataset: api.Dataset) -> Iterator[str]:
    if standbys.policy_of(view, dataset).mode != AUTO:
        yield "Failover is manual."
    if standbys.has_unknown_settings(view, dataset):
        yield "No service uses the data."
    for service, spec, _ in rows.list_replicas(view, dataset):
        if not (is_one_off(spec) and all(map(is_terminal, view.tasks_of_service(service.id)))):
            yield standbys.why_unrouted(spec)
    if (view.node(dataset.node_id) or api.Node()).status.state == api.NODE_STATE_RESTARTING:
        yield f"swarmd is restarting on {rows.node_name(view, dataset)}."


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
