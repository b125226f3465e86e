"""Feature levels, which keep new features off until all nodes have them (docs/design/upgrades.md).

Each node reports the level of its software. The cluster's level follows the lowest of them, and
never falls. etcd's cluster version and CockroachDB's version gates work in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.quoting import quote_operand
from swarm.model.text import blank_unprintable, name_all

# This swarmd reads the levels from FEATURE_LEVEL_MIN to FEATURE_LEVEL, and creates clusters at
# FEATURE_LEVEL. CONTRIBUTING.md says when to raise it.
FEATURE_LEVEL = 6
FEATURE_LEVEL_MIN = 4  # The promise of upgrades begins with this level, so it never rises.
# This is the last release's level. Nodes and clients below it must not run next to this swarmd.
PEER_LEVEL_MIN = 5
AUDIT_ENDING_LEVEL = 6
ISOLATED_COPY_LEVEL = 6
DOMAIN_PATH_LEVEL = 6
SNAPSHOT_LEVEL = 6
KEPT_LOGS_LEVEL = 6
DIRECT_DOWNLOAD_LEVEL = 6
# A client names its level in this gRPC header.
LEVEL_HEADER = "swarm-feature-level"

# This ends each refusal of a state folder, a backup or a cluster from before that promise.
OLDER_RELEASE_ADVICE = "To bring its volumes over, see docs/how-to/from-an-older-release.md."


def level_of_cluster(cluster: api.Cluster | None) -> int:
    """Return the cluster's level. Without a cluster, no older node has to be considered."""
    return (cluster.feature_level if cluster else 0) or FEATURE_LEVEL


def is_upgrading(cluster: api.Cluster | None) -> bool:
    """Return True until the leader has raised the cluster's level to this version's."""
    return level_of_cluster(cluster) < FEATURE_LEVEL


def is_too_old(description: api.NodeDescription, cluster: api.Cluster | None) -> bool:
    """Return True if a node is more than one release behind, or lacks the cluster's features."""
    engine = description.engine
    level_min = max(PEER_LEVEL_MIN, cluster.feature_level if cluster else 0)
    return bool(engine.engine_version) and engine.feature_level < level_min


def needs_upgrade(node: api.Node) -> bool:
    return node.description.engine.feature_level < FEATURE_LEVEL


def advise_upgrade(nodes: Iterable[api.Node], cluster: api.Cluster | None) -> str:
    """Return sentences that say what keeps the level from rising, and what to do."""
    old = list(filter(needs_upgrade, nodes))
    if not old:
        obstacle = cluster.level_obstacle if cluster else ""
        return obstacle or "The last node has just been upgraded, so they turn on in a moment."
    advice = f"Upgrade {_name_nodes(old)} with `swarmctl cluster upgrade`."
    if down := [node for node in old if node.status.state == api.NODE_STATE_DOWN]:
        remove = f"`swarmctl node rm {quote_operand(down[0].description.hostname or down[0].id)}`"
        advice += f" If {_name_nodes(down)} won't return, use {remove}."
    return advice


def _name_nodes(nodes: Iterable[api.Node]) -> str:
    names = sorted(node.description.hostname or node.id for node in nodes)
    return blank_unprintable(name_all("node", names))
