"""Tests for reading and writing networks in Docker's JSON."""

import pytest

from swarm import api
from swarm.model.docker.json_values import ApiError
from swarm.model.docker.network import endpoints_to_json, network_spec_from_json, network_to_json
from swarm.model.docker.service import service_spec_from_json


def test_network_spec_survives_a_round_trip():
    addresses = {"subnet": "10.9.0.0/24", "gateway": "10.9.0.9"}
    flags = dict.fromkeys(("attachable", "internal", "ingress"), True)
    annotations = api.Annotations(name="back", labels={"a": "b"})
    spec = api.NetworkSpec(annotations=annotations, options={"encrypted": ""}, **addresses, **flags)
    spec.ip_range, spec.aux_addresses["printer"] = "10.9.0.0/25", "10.9.0.7"
    spec.ipam_options["a"] = "b"
    assert network_spec_from_json(network_to_json(api.Network(spec=spec, **addresses))) == spec


@pytest.mark.parametrize(
    "body",
    [
        {"Driver": "macvlan"},
        {"EnableIPv6": True},
        {"IPAM": {"Driver": "dhcp"}},
    ],
)
def test_unsupported_network_is_refused(body):
    with pytest.raises(ApiError, match="not supported"):
        network_spec_from_json(body)


def test_networks_outside_the_task_template_are_read():
    spec = service_spec_from_json({"Networks": [{"Target": "back", "Aliases": ["db"]}]})
    assert list(spec.task.networks) == [api.NetworkReference(network_id="back", aliases=["db"])]


def test_local_address_is_shown_on_the_bridge_until_the_end():
    view = api.TaskView()
    view.task.status.container.local_address = "10.213.0.2"
    assert endpoints_to_json(view)["bridge"]["IPAddress"] == "10.213.0.2"
    view.task.status.state = api.TASK_STATE_COMPLETE
    assert endpoints_to_json(view) == {}
