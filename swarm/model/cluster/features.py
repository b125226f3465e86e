"""Feature levels, which keep new features off until all nodes have them (docs/design/upgrades.md).

Each node reports the level of its software. The cluster's level follows the lowest of them, and
never falls. etcd's cluster version and CockroachDB's version gates work in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.text import blank_unprintable, name_all

# This swarmd reads the levels from FEATURE_LEVEL_MIN to FEATURE_LEVEL, and creates clusters at
# FEATURE_LEVEL. CONTRIBUTING.md says when to raise it.
FEATURE_LEVEL = 6
FEATURE_LEVEL_MIN = 4  # The promise of upgrades begins with this level, so it never rises.
# From this level on, standbys wait for a node as long as they are told, and senders report lag.
PATIENT_FAILOVER_LEVEL = 5
VOLUME_CP_LEVEL = 5
DOMAINS_LEVEL = 5
ISOLATED_COPY_LEVEL = 6

# This ends each refusal of a state folder, a backup or a cluster from before that promise.
OLDER_RELEASE_ADVICE = "To bring its volumes over, see docs/how-to/from-an-older-release.md."


def level_of_cluster(cluster: api.Cluster | None) -> int:
    """Return the cluster's level. Without a cluster, no older node has to be considered."""
    return (cluster.feature_level if cluster else 0) or FEATURE_LEVEL


def is_too_old(description: api.NodeDescription, cluster: api.Cluster | None) -> bool:
    """Return True if a node reports a version that lacks features which the cluster may use."""
    level = description.engine.feature_level
    return bool(cluster and description.engine.engine_version and level < cluster.feature_level)


def needs_upgrade(node: api.Node) -> bool:
    return node.description.engine.feature_level < FEATURE_LEVEL


def advise_upgrade(nodes: Iterable[api.Node]) -> str:
    """Return sentences that name the nodes with an older version, and say what to do."""
    old = list(filter(needs_upgrade, nodes))
    if not old:
        return "The last node has just been upgraded, so they turn on in a moment."
    advice = f"Upgrade {_name_nodes(old)} with `swarmctl cluster upgrade`."
    if down := [node for node in old if node.status.state == api.NODE_STATE_DOWN]:
        remove = f"`swarmctl node rm {down[0].description.hostname or down[0].id}`"
        advice += f" If {_name_nodes(down)} won't return, use {remove}."
    return advice


def _name_nodes(nodes: Iterable[api.Node]) -> str:
    names = sorted(node.description.hostname or node.id for node in nodes)
    return blank_unprintable(name_all("node", names))
