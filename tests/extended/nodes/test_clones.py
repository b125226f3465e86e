"""A copy of a manager's disk on another machine, next to its original and in its place."""

import subprocess
from contextlib import closing

from tests.support.linux.machines import Machine
from tests.support.pages import installed_machines
from tests.support.upgrades.kept import start_swarmd
from tests.support.waiting import until

DATABASE = "--name db --constraint node.hostname==n2 --mount source=data,target=/data swarm/demo"


def read_state(machine: Machine) -> str:
    return machine.shell("swarmctl info --format '{{.Swarm.LocalNodeState}}'").strip()


def test_only_one_copy_of_a_disk_is_the_node() -> None:
    with closing(installed_machines(["n1", "n2", "n3", "n4", "n5"])) as machines:
        n1, n2, n3, heir, clone = machines.all.values()
        for machine in (n1, n2, n3):
            start_swarmd(machine)
        n1.shell("swarmctl init --advertise-addr eth0")
        token = n1.shell("swarmctl join-token --quiet manager").strip()
        for machine in (n2, n3):
            machine.shell(f"swarmctl join --advertise-addr {machine.address} --token {token} n1")
        n1.shell(f"swarmctl swarm update --failover off; swarmctl service create {DATABASE}")
        node_id = n2.shell("swarmctl info --format '{{.ID}}'").strip()
        show = f"swarmctl node inspect {node_id} --format "
        place = (
            show + "'{{.Description.Hostname}} {{.Status.State}} {{.ManagerStatus.Reachability}}'"
        )

        # Both clones boot while the original is off.
        pid = n2.shell("swarmctl info --format '{{.Pid}}'").strip()
        n2.shell(f"kill -INT {pid}; while kill -0 {pid}; do sleep 0.1; done")
        until(lambda: n1.shell(place) == "n2 down unreachable\n")
        for machine in (heir, clone):
            subprocess.run(["cp", "-a", f"{n2.state}/.", machine.state], check=True)
            start_swarmd(machine)
            assert read_state(machine) == "error"
            assert "is a clone" in machine.shell("! swarmctl node ls 2>&1")

        assert "cloned-data" in clone.shell("swarmctl leave --force")
        token = n1.shell("swarmctl join-token --quiet worker").strip()
        clone.shell(f"swarmctl join --advertise-addr eth0 --token {token} n1")
        until(lambda: "ready" in n1.shell("swarmctl node inspect -f '{{.Status.State}}' n5"))
        assert n1.shell(place) == "n2 down unreachable\n"
        assert "n5" not in n1.shell("swarmctl volume ls")

        heir.shell("swarmctl swarm resume --advertise-addr eth0")
        until(lambda: n1.shell(place) == "n4 ready reachable\n")
        n1.shell("swarmctl service update --constraint-rm node.hostname==n2 db")
        tasks = "swarmctl service ps db --filter desired-state=running --format '{{.Node}}'"
        assert n1.shell(tasks) == "n4\n"

        start_swarmd(n2)
        until(
            lambda: (
                "true" in n2.shell("swarmctl info -f '{{json .Swarm}}' | grep -o 'Foreign.*' || :")
            )
        )
        until(lambda: n1.shell(place) == "n4 ready reachable\n")
        assert n1.shell(show + "'{{.ManagerStatus.Addr}}'") == f"{heir.address}:2377\n"
        assert n1.shell(tasks) == "n4\n"


def test_machine_joins_with_a_name_that_it_got_after_its_boot() -> None:
    with closing(installed_machines(["n1"])) as machines:
        n1 = machines.all["n1"]
        n1.shell("/root/swarm/deploy/install.sh")
        n1.shell("hostname renamed; /root/swarm/deploy/install.sh --init --advertise-addr eth0")
        assert n1.shell("swarmctl node ls --format '{{.Hostname}}'") == "renamed\n"
