"""The address that a node advertises on a machine with real bridges."""

import subprocess
import sys

import pytest

from tests.support.needs import needs


@needs("root", "ip", "mount", "unshare")
@pytest.mark.parametrize(("port", "found"), [("task", "127.0.0.1"), ("wire", "172.30.0.1")])
def test_container_bridge_address_is_not_advertised(port: str, found: str) -> None:
    """A container bridge has an address even while the machine's real network is down."""
    script = f"""
        mount -t sysfs sysfs /sys
        ip link set lo up; ip link add br9 type bridge; ip addr add 172.30.0.1/24 dev br9
        ip link add task type veth peer name eth9
        ip link add link eth9 name wire type macvlan mode passthru
        ip link set {port} master br9; ip link set br9 up
        exec {sys.executable} -c 'from swarm.node.addresses import resolve_addresses
print(resolve_addresses("0.0.0.0:2377", "").advertise_host)'
    """
    done = subprocess.run(
        ["unshare", "--net", "--mount", "sh", "-c", script], capture_output=True, text=True
    )
    assert done.stdout.strip() == found, done.stderr
