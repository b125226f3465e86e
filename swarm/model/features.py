"""Feature levels, which keep new features off until all nodes have them (decision 91).

Each node reports the level of its software. The cluster's level follows the lowest of them, and
never falls. etcd's cluster version and CockroachDB's version gates work in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm import api
from swarm.model.units import blank_unprintable, name_all

# This swarmd reads the levels from FEATURE_LEVEL_MIN to FEATURE_LEVEL, and creates clusters at
# FEATURE_LEVEL. CONTRIBUTING.md says when to raise it.
FEATURE_LEVEL = 3
FEATURE_LEVEL_MIN = 2  # Release 0.2.0 has this level, and all later versions must read its state.


class Feature(NamedTuple):
    level: int
    # The subject of a sentence, in the singular.
    name: str


KEPT_VOLUMES = Feature(3, "Keeping a removed service's anonymous volumes")
STACK_BACKUPS = Feature(3, "Backing up or restoring a whole stack")
DEFAULT_TARGET = Feature(3, "A default backup target")
DOMAIN_OWNERS = Feature(3, "Limiting a user to domains")
RELEASE_LOGINS = Feature(3, "Keeping registry logins for a rollback")
# These depend only on the two ends of a call.
DRILL_RESTORES = Feature(3, 'The result "needs a restore"')
QUERIED_BUILD_CONTEXTS = Feature(3, "Sending only the files that a build reads")
RESTORE_OPTIONS = Feature(3, "A restore from a target, or with --rehearse or --no-images,")


def features_of(request: object) -> Iterator[Feature]:
    """Yield the features in a request that an older node would ignore or get wrong."""
    match request:
        case api.PlanRequest():
            for change in request.changes:
                for _, planned in change.ListFields():
                    yield from features_of(planned)
        case api.CreateServiceRequest() | api.UpdateServiceRequest():
            yield from _features_of_spec(request.spec)
        case api.DeployStackRequest():
            for spec in request.services:
                yield from _features_of_spec(spec)
        case api.CreateTransferRequest() | api.ListBackupsRequest() if request.stack:
            yield STACK_BACKUPS
        case api.CreateTransferRequest(kind=api.TRANSFER_KIND_COPY):
            yield Feature(3, "Copying data into a new volume")
        case api.CreateTransferRequest(kind=api.TRANSFER_KIND_STATE_BACKUP):
            yield Feature(3, "Backing up the cluster's state to a target")
        case api.CreateBackupTargetRequest() | api.UpdateBackupTargetRequest():
            if request.is_default:
                yield DEFAULT_TARGET
            if request.schedule or request.keep:
                yield Feature(3, "A target's own --schedule or --keep")
        case api.CreateUserRequest() | api.UpdateUserRequest() if set(request.spec.domains) - {"*"}:
            yield DOMAIN_OWNERS
        case api.PruneBackupsRequest():
            yield Feature(3, "Pruning backups")
        case api.ChooseVolumesRequest() if request.service:
            yield Feature(3, "Abandoning a volume for only one service")
        case _:
            pass


def _features_of_spec(spec: api.ServiceSpec) -> Iterator[Feature]:
    # Every command loads this module, and most would otherwise not wait for this import.
    from swarm.model.settings import BACKUP, BACKUP_FOLDERS, NO_BACKUP

    labels = spec.annotations.labels
    if labels.get(BACKUP.label) == NO_BACKUP:
        yield Feature(3, f"The label {BACKUP.label}={NO_BACKUP}")
    if BACKUP_FOLDERS.label in labels:
        yield Feature(3, f"The label {BACKUP_FOLDERS.label}")
    if any(one.volume_subpath and one.bind_create_source for one in spec.task.container.mounts):
        yield Feature(3, "Mounting a stored file, or a new path inside a volume,")


def level_of_cluster(cluster: api.Cluster | None) -> int:
    """Return the cluster's level. Without a cluster, no older node has to be considered."""
    return (cluster.feature_level if cluster else 0) or FEATURE_LEVEL


def is_enabled(feature: Feature, cluster: api.Cluster | None) -> bool:
    return level_of_cluster(cluster) >= feature.level


def is_too_old(description: api.NodeDescription, cluster: api.Cluster | None) -> bool:
    """Return True if a node reports a version that lacks features which the cluster may use."""
    level = description.engine.feature_level or FEATURE_LEVEL_MIN
    return bool(cluster and description.engine.engine_version and level < cluster.feature_level)


def needs_upgrade(node: api.Node) -> bool:
    return node.description.engine.feature_level < FEATURE_LEVEL


def describe_refusal(feature: Feature, nodes: Iterable[api.Node]) -> str:
    return f"{feature.name} needs the new version on all nodes. {advise_upgrade(nodes)}"


def advise_upgrade(nodes: Iterable[api.Node]) -> str:
    """Return sentences that name the nodes with an older version, and say what to do."""
    old = list(filter(needs_upgrade, nodes))
    if not old:
        return "The last node has just been upgraded, so try again in a moment."
    advice = f"Upgrade {_name_nodes(old)} with `swarmctl cluster upgrade`."
    if down := [node for node in old if node.status.state == api.NODE_STATE_DOWN]:
        advice += f" If {_name_nodes(down)} won't return, use `swarmctl node rm`."
    return advice


def _name_nodes(nodes: Iterable[api.Node]) -> str:
    names = sorted(node.description.hostname or node.id for node in nodes)
    return blank_unprintable(name_all("node", names))
