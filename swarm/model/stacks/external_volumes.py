"""The volumes that a stack uses, but doesn't create."""

from swarm import api
from swarm.model.quoting import quote_word
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import is_local_volume


def list_external_volumes(spec: api.ServiceSpec) -> set[str]:
    """Return the volumes that a stack's service expects. A stack's own volumes have its label."""
    mounts = spec.task.container.mounts if STACK_LABEL in spec.annotations.labels else ()
    return {
        mount.source
        for mount in filter(is_local_volume, mounts)
        if not (mount.volume_labels or mount.volume_options or "{{" in mount.source)
    }


def describe_missing_external(name: str) -> str:
    word = quote_word(name)
    return (
        f"The external volume {name} doesn't exist. To fill it, run `swarmctl volume create --from "
        f"NODE:/FOLDER {word}`. To start empty, run `swarmctl volume create {word}`."
    )
