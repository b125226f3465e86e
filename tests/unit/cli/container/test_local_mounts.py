"""Tests that `swarmctl run` doesn't take a laptop's folder for a node's."""

from typing import Any
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.service.mount_flag import parse_volume_flag
from swarm.client import SwarmError
from swarm.client.operations.files.project_files import refuse_local_mounts


def client_of(node_address: str) -> Any:
    client = Mock(endpoints=[Mock(is_unix=False)])
    client.nodes.list.return_value = [api.NodeView(node={"status": {"address": node_address}})]
    return client


def spec_with(volume: str, shared: str = "") -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations={"labels": {"swarm.volumes.shared": shared}})
    spec.task.container.mounts.append(parse_volume_flag(volume))
    return spec


def test_path_in_the_laptops_folder_is_refused() -> None:
    with pytest.raises(SwarmError, match=r"a node's /home/anna/certs, .* compose run"):
        refuse_local_mounts(client_of("192.0.2.1"), spec_with("/home/anna/certs:/c"), "/home/anna")


@pytest.mark.parametrize(
    ("node_address", "spec", "folder"),
    [
        ("127.0.0.1", spec_with("/home/anna/certs:/c"), "/home/anna"),
        ("192.0.2.1", spec_with("/home/anna/certs:/c", "/home/anna/certs"), "/home/anna"),
        ("192.0.2.1", spec_with("/srv/certs:/c"), "/home/anna"),
        ("192.0.2.1", spec_with("/srv/certs:/c"), "/"),
        ("192.0.2.1", spec_with("certs:/c"), "/home/anna"),
    ],
)
def test_path_of_a_node_is_accepted(node_address: str, spec: api.ServiceSpec, folder: str) -> None:
    refuse_local_mounts(client_of(node_address), spec, folder)
