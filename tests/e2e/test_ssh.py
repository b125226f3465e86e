"""A checkout sets up two machines through a real sshd. extended/ssh has empty machines."""

import sys
import sysconfig
from contextlib import closing
from pathlib import Path

from tests.support.linux.machines import PYTHON, Machines
from tests.support.needs import TRANSFERS, needs
from tests.support.paths import ROOT
from tests.support.ssh.faults import find_processes
from tests.support.ssh.site import SshSite

pytestmark = needs("ssh", "sshd", "python3-venv", "dockerd", "skopeo", "wg", *TRANSFERS)

# The gate downloads nothing, so the nodes borrow the Python packages of the tests.
BORROW_PACKAGES = (
    f"SetEnv PIP_NO_INDEX=1 PYTHON={PYTHON} PYTHONPATH={sysconfig.get_path('purelib')}\n"
)


def test_one_command_makes_a_cluster() -> None:
    with closing(Machines(["n1", "n2", "laptop"])) as machines:
        for machine in machines.all.values():
            machine.path("/etc/ssh/sshd_config.d/packages.conf").write_text(BORROW_PACKAGES)
        site = SshSite(machines)
        # The checkout may be in a home folder that anna can't enter.
        folders = [*ROOT.parents, ROOT, *Path(sys.base_prefix).parents]
        site.laptop.run("chmod", "o+rx", *map(str, folders))
        site.laptop.run("ln", "-sf", f"{sys.prefix}/bin/swarmctl", "/usr/local/bin/")

        assert "You are the admin anna" in site.run("swarmctl init ssh://root@n1 ssh://root@n2")
        assert site.list_nodes("ManagerStatus") == {"n1": "Leader", "n2": ""}
        through_tunnel = """export SWARM_TOKEN=$(swarmctl user token create anna 2>/dev/null)
            swarmctl -H ssh://root@n1 node ls --format '{{.Status}}'"""
        assert site.run(through_tunnel) == "Ready\nReady\n"
        # The error of an expired token names this command, which also renews one that ends soon.
        renewal = """swarmctl user token create --expiry 1h anna >short 2>/dev/null
            cp short .swarm/contexts/n1/token
            swarmctl -c n1 init ssh://root@n1
            ! cmp short .swarm/contexts/n1/token"""
        assert "You are the admin anna, in the context n1." in site.run(renewal)
        # The tunnel stays for the next command, but offers no control socket.
        [tunnel] = find_processes(site.laptop, "^ssh")
        assert tunnel.endswith("sleep 600")
        assert not any(site.laptop.path("/tmp").glob("swarm-ssh-*"))
