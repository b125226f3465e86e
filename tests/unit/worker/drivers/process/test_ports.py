"""Tasks that start at the same time get different ports."""

from swarm.worker.drivers.process.ports import PortClaims


def test_two_agents_never_pick_the_same_port() -> None:
    agents = [PortClaims(), PortClaims()]
    # Without the claims, the kernel would almost certainly pick some port twice.
    ports = [agent.claim("task") for _ in range(300) for agent in agents]
    for agent in agents:
        agent.release("task")
    assert len(set(ports)) == len(ports)
