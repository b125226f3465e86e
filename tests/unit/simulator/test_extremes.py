"""The fuzzer must know each kind of field, or a new field ends a hostile caller."""

import random

import pytest

from simulator.faults.extremes import distort
from swarm import api


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (api.Annotations, "labels"),
        (api.TaskStatus, "path_kinds"),
        (api.ServiceLogsRequest, "resume_ns_by_task"),
        (api.FindPathsResponse, "holders"),
    ],
)
def test_maps_of_each_kind_of_value_are_filled(kind, name):
    rng, sizes = random.Random(1), set()
    for _ in range(10 * len(kind.DESCRIPTOR.fields)):
        distort(message := kind(), rng, large=0)
        sizes.add(len(getattr(message, name)))
    assert max(sizes) > 1
