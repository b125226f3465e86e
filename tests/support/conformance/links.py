"""runc, Docker and Podman connect a container to the router in the same way."""

import asyncio
import os
import re

from swarm.worker.core.network import facts
from swarm.worker.runtime import driver
from tests.support.agent.routed_runtime import BACK, FRONT, RoutedRuntime, sh


async def test_task_prepared_before_a_restart_gets_its_links(node: RoutedRuntime):
    own = facts.Element("own", (facts.link_device("t1", "n2"), "10.0.2.7"))
    await node.router.perform_steps([facts.Step(added=(own,))])
    script = f"ip addr; ip route; ping -c 1 -W 5 {facts.DNS_ADDRESS}"
    run = sh("t1", script, networks=(BACK, FRONT), ports=(driver.Port(8000),))
    await node.runtime.prepare(run)
    await node.restart_agent()
    started, output = await node.run_task(run)
    assert set(re.findall(r"mtu (\d+).*\n.*ether (\S+).*\n *inet (\S+)", output)) == {
        ("1390", "02:42:0a:00:01:05", "10.0.1.5/24"),
        ("1450", "02:42:0a:00:02:07", "10.0.2.7/24"),
    }
    assert re.findall(r"default via (\S+)", output) == ["10.0.2.1"]
    assert "1 packets received" in output
    assert started.endpoints == {driver.Port(8000): ("10.0.2.7", 8000)}
    await node.runtime.remove("t1")
    assert await node.count_links() == 0


async def test_host_shares_the_network_and_none_has_loopback(node: RoutedRuntime):
    ports = (driver.Port(8000),)
    script = "readlink /proc/self/ns/net"
    started, output = await node.run_task(sh("t1", script, predefined_network="host", ports=ports))
    assert output.strip() == await asyncio.to_thread(os.readlink, "/proc/self/ns/net")
    assert started.endpoints == {driver.Port(8000): ("127.0.0.1", 8000)}
    started, output = await node.run_task(
        sh("t2", "ip addr", predefined_network="none", ports=ports)
    )
    assert re.findall(r"inet (\S+)", output) == ["127.0.0.1/8"]
    assert started.endpoints == {}
