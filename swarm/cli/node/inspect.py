"""`swarmctl node inspect`: shows everything that the managers know about a node."""

from __future__ import annotations

from functools import lru_cache

from swarm import api
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.pretty import node_text
from swarm.client import Client
from swarm.model.docker.cluster import node_tls_info
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_to_json


def node_json(client: Client, reference: str) -> Json:
    view = client.nodes.get(reference)
    return node_to_json(view, node_tls_info(view.node, _get_cluster(client)))


@lru_cache(maxsize=1)
def _get_cluster(client: Client) -> api.Cluster:
    return client.cluster.get().cluster


inspect = inspect_command(
    "node", node_json, node_text, separator="\n", usage="[OPTIONS] self|NODE [NODE...]"
)
