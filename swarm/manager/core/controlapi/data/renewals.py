"""Give an unnamed volume's data another name, so that its service starts with an empty volume.

The data stays in its generation, so the stack's other tasks keep running.
"""

from itertools import count

from swarm import api
from swarm.manager.core.controlapi.data import data_references
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import replacement_of
from swarm.model.cluster.features import advise_upgrade, needs_upgrade
from swarm.model.limits import DATASET_VOLUMES_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import ANONYMOUS_LABEL

# With its suffix, the new name has at most the 200 characters of a volume's name.
_NAME_START_MAX = 190


def plan_renewal(view: View, asked: api.VolumePlace) -> api.RenameNodeVolumeRequest:
    """Return what the volume's node must do, or raise InvalidRequest.

    The name follows from the store, so a second attempt finishes an interrupted one.
    """
    place = data_references.locate_files(view, asked)
    dataset, volume = data_references.find_volume(view, place)
    if not volume.is_unnamed or volume.device:
        raise FailedPrecondition(f"Volume {volume.name} has a name, so it can't be renewed.")
    if needs_upgrade(view.node(place.node_id) or api.Node()):
        raise FailedPrecondition(
            f"This node can't keep the old data. {advise_upgrade(view.nodes(), view.cluster())}"
        )
    if len(dataset.volumes) >= DATASET_VOLUMES_MAX:
        raise FailedPrecondition(
            f"A stack can have at most {DATASET_VOLUMES_MAX} volumes on a node. Remove old ones "
            "with `swarmctl volume prune`."
        )
    names = (f"{volume.name[:_NAME_START_MAX]}-old{number}" for number in count(1))
    free = (one for one in names if not rows.with_volume(view, one, place.node_id))
    return api.RenameNodeVolumeRequest(volume=place, new_name=next(free))


def record_renewal(view: View, done: api.RenameNodeVolumeRequest, who: str) -> api.Transaction:
    """Build a transaction that gives the volume's row the name that its folder has now."""
    data_references.check_unmoved(view, done.volume)
    stored, old = data_references.find_volume(view, done.volume)
    dataset = copy_with(stored)
    rows.drop_volumes(dataset, [old.name])
    dataset.generation.takes.pop(old.name, None)
    kept = rows.put_volume(dataset, done.new_name)
    # As in Docker, `volume prune` removes the old volume.
    kept.created, kept.labels[ANONYMOUS_LABEL] = True, ""
    # These entries let a replica find its dataset again.
    for user in old.users:
        kept.users.add(service=user.service, slot=user.slot, has_left=True)
    transaction = api.Transaction(who=who, changes=[replacement_of(dataset)])
    for release in view.releases_of(dataset.owner.name)[-1:] if dataset.owner.is_stack else ():
        if old.name not in release.renewed_volumes:
            marked = copy_with(release)
            marked.renewed_volumes[old.name] = done.new_name
            transaction.changes.append(replacement_of(marked))
    return transaction
