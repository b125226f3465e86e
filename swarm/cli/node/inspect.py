"""`swarmctl node inspect`: shows everything that the managers know about a node."""

from __future__ import annotations

from functools import lru_cache

from swarm.cli.framework.verbs import inspect_command
from swarm.cli.output.pretty import node_text
from swarm.client import Client
from swarm.model.docker.cluster import tls_info_to_json
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_to_json


def node_json(client: Client, reference: str) -> Json:
    return node_to_json(client.nodes.get(reference), _tls_info(client))


@lru_cache(maxsize=1)
def _tls_info(client: Client) -> Json:
    return tls_info_to_json(client.cluster.get().cluster.root_certificate_pem)


inspect = inspect_command(
    "node", node_json, node_text, separator="\n", usage="[OPTIONS] self|NODE [NODE...]"
)
