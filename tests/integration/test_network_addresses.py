"""Clients that create networks at the same time never get overlapping subnets."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from swarm import api
from swarm.client import Client, SwarmError
from tests.support.daemons import Daemons

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with closing(Daemons()) as daemons:
        (manager,) = daemons.cluster(1)
        with Client.from_env({}, hosts=[f"unix://{manager.socket}"]) as connected:
            yield connected


def create_together(client: Client, subnet_by_name: dict[str, str]) -> list[str]:
    """Create networks concurrently, and return each one's subnet or error message, sorted."""

    def create(name: str) -> str:
        spec = api.NetworkSpec(annotations=api.Annotations(name=name), subnet=subnet_by_name[name])
        try:
            return client.networks.create(spec).subnet
        except SwarmError as error:
            return str(error)

    with ThreadPoolExecutor(len(subnet_by_name)) as pool:
        return sorted(pool.map(create, subnet_by_name))


def test_one_of_two_overlapping_networks_wins_each_time(client: Client) -> None:
    for number in range(200):
        rivals = {f"a{number}": f"172.30.{number}.0/24", f"b{number}": f"172.30.{number}.128/25"}
        winner, loser = create_together(client, rivals)
        assert winner in rivals.values()
        assert f"overlaps with {winner}" in loser


def test_concurrent_networks_all_get_a_subnet_of_the_pool(client: Client) -> None:
    subnets = create_together(client, {f"n{number}": "" for number in range(30)})
    assert subnets == sorted(f"10.0.{number}.0/24" for number in range(30))
