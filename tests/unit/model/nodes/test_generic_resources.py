"""Test parsing generic resources in the forms KIND=COUNT and KIND=NAME."""

import pytest

from swarm import api
from swarm.model.nodes.generic_resources import parse_generic_resources, parse_reservation


@pytest.mark.parametrize(
    ("texts", "found"),
    [
        ([], []),
        (["gpu=4"], [api.GenericResource(kind="gpu", count=4)]),
        (
            ["gpu=a", "gpu=b", "ssd=1"],
            [
                api.GenericResource(kind="gpu", names=["a", "b"]),
                api.GenericResource(kind="ssd", count=1),
            ],
        ),
        (["gpu=a,gpu=b"], [api.GenericResource(kind="gpu", names=["a", "b"])]),
    ],
)
def test_node_resources_are_parsed(texts, found):
    assert parse_generic_resources(texts) == found


@pytest.mark.parametrize("text", ["gpu", "gpu=", "=1", "gpu=1,gpu=2", "gpu=1,gpu=a", "gpu=-1"])
def test_invalid_node_resources_are_rejected(text):
    with pytest.raises(ValueError, match="generic resource"):
        parse_generic_resources([text])


def test_a_service_reserves_a_count():
    assert parse_reservation("gpu=2") == api.GenericResource(kind="gpu", count=2)


@pytest.mark.parametrize("text", ["gpu", "gpu=0", "gpu=-1", "gpu=a", "=2"])
def test_invalid_reservations_are_rejected(text):
    with pytest.raises(ValueError, match="invalid generic resource"):
        parse_reservation(text)
