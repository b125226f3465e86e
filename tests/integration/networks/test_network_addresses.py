"""Clients that create networks at the same time never get overlapping subnets."""

from concurrent.futures import ThreadPoolExecutor

from swarm import api
from swarm.client import Client, SwarmError


def create_together(sdk: Client, subnet_by_name: dict[str, str]) -> list[str]:
    """Create networks concurrently, and return each one's subnet or error message, sorted."""

    def create(name: str) -> str:
        spec = api.NetworkSpec(annotations=api.Annotations(name=name), subnet=subnet_by_name[name])
        try:
            return sdk.networks.create(spec).subnet
        except SwarmError as error:
            return str(error)

    with ThreadPoolExecutor(len(subnet_by_name)) as pool:
        return sorted(pool.map(create, subnet_by_name))


def test_one_of_two_overlapping_networks_wins_each_time(sdk: Client) -> None:
    for number in range(200):
        conflicting = {
            f"a{number}": f"172.30.{number}.0/24",
            f"b{number}": f"172.30.{number}.128/25",
        }
        winner, loser = create_together(sdk, conflicting)
        assert winner in conflicting.values()
        assert f"overlaps with {winner}" in loser


def test_concurrent_networks_all_get_a_subnet_of_the_pool(sdk: Client) -> None:
    subnets = create_together(sdk, {f"n{number}": "" for number in range(30)})
    assert subnets == sorted(f"10.0.{number}.0/24" for number in range(30))
