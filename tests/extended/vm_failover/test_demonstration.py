"""vagrant/demo-failover.sh on three virtual machines."""

from pathlib import Path

from tests.support.images.debian import write_shop_images
from tests.support.loopback.shop import PORT, read_demo_outcome
from tests.support.vms.vagrant import eventually, run_machines


def test_shop_survives_power_cut_of_its_database(tmp_path: Path) -> None:
    with run_machines("vm_failover", managers=3, workers=0) as machines:
        # The machines can't reach Docker Hub.
        for archive in write_shop_images(tmp_path):
            machines[0].run("swarmctl image load", stdin=archive.read_bytes())

        host = machines[0].host
        lost, home = read_demo_outcome(host.run("./demo-failover.sh"))
        assert home != lost
        survivors = [machine for machine in machines if machine.name != lost]
        for machine in survivors:
            machine.await_page(PORT, " sold")

        host.run("vagrant", "up", lost)
        nodes = "swarmctl node ls --format '{{.Status}} {{.ManagerStatus}}' | sort"
        healthy = ["Ready Leader", "Ready Reachable", "Ready Reachable"]
        eventually(lambda: survivors[0].run(nodes).splitlines() == healthy, f"{lost} is back")
        for machine in machines:
            machine.await_page(PORT, " sold")
