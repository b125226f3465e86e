"""vagrant/demo-failover.sh on three virtual machines."""

import re

from tests.support.vms.vagrant import eventually, run_machines


def test_service_survives_power_cut_of_leader() -> None:
    with run_machines("vm_failover", managers=3, workers=0) as machines:
        host = machines[0].host
        output = host.run("./demo-failover.sh")
        [(successor, lost)] = re.findall(r"(\S+) is the new leader, \d+ ms after (\S+)", output)
        assert successor != lost
        survivors = [machine for machine in machines if machine.name != lost]
        for machine in survivors:
            machine.await_page(8080, successor)

        host.run("vagrant", "up", lost)
        nodes = "swarmctl node ls --format '{{.Status}} {{.ManagerStatus}}' | sort"
        healthy = ["Ready Leader", "Ready Reachable", "Ready Reachable"]
        eventually(lambda: survivors[0].run(nodes).splitlines() == healthy, f"{lost} is back")
        for machine in machines:
            machine.await_page(8080, successor)
