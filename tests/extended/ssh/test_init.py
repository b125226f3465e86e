"""`init ssh://…` and `node add` turn empty machines into nodes, or say why they can't."""

import re
import signal
from contextlib import ExitStack

import pytest

from tests.support.linux.machines import Machine
from tests.support.ssh.faults import SWARMD, dropping, find_processes, pausing, replace_program
from tests.support.ssh.site import SshSite, start_site
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1200)

INIT = "swarmctl init ssh://root@n1 ssh://root@n2 ssh://anna@n3"
THREE_MANAGERS = ["Leader", "Reachable", "Reachable"]
DEPLOY_WITH_BUILD = """
mkdir app; cd app
printf '%s\\n' 'FROM swarm/demo' 'RUN echo built here >/note' >Dockerfile
echo 'services: {web: {build: ., deploy: {mode: global}, ports: [8080:8000]}}' >compose.yaml
swarmctl stack deploy -q -c compose.yaml app
"""


def list_files(node: Machine) -> str:
    """Return the names and times of all files that an installation could change."""
    return node.shell("find /etc /opt /usr/local /var/lib/dpkg -printf '%p %T@\\n' | sort")


def take_snapshot(site: SshSite) -> list[object]:
    return [
        *((list_files(node), find_processes(node, SWARMD)) for node in site.nodes.values()),
        site.run("swarmctl node ls -q; swarmctl user token ls -q anna; swarmctl context ls"),
    ]


def check_only_tunnels_stay(site: SshSite) -> None:
    # A jump host's `ssh -W` carries a tunnel.
    assert all(re.search("sleep 600$| -W ", line) for line in find_processes(site.laptop, "^ssh"))


def test_init_through_sudo_and_jump_host_then_node_add() -> None:
    with start_site("n1", "n2", "n3", "n4", bare=["n3"]) as site:
        site.run("printf 'Host n3\\n ProxyJump anna@n1\\n' >.ssh/config")
        site["n3"].shell(f"echo sshd: {site.laptop.address} >/etc/hosts.deny")
        site.run("ssh -F none n3 true", exit_code=255)
        site["n2"].shell(r"""echo "printf 'hostname=banner\n\033[31mWelcome'" >/root/.bashrc""")

        before = list(map(list_files, site.nodes.values()))
        site.run(f"{INIT} --plan", exit_code=2)
        assert list(map(list_files, site.nodes.values())) == before

        assert "You are the admin anna, in the context n1." in site.run(INIT)
        assert sorted(site.list_nodes("ManagerStatus").values()) == THREE_MANAGERS
        site.run(DEPLOY_WITH_BUILD)
        task = "$(swarmctl service ps -q --filter node=n3 app_web)"
        assert site.run(f"swarmctl exec {task} cat /note") == "built here\n"
        site.run("curl -fsS n3:8080")

        site["n3"].shell("apt-get install -y --no-install-recommends procps")  # for pgrep
        before = take_snapshot(site)
        site.run(INIT)
        assert "another value of --autolock" in site.run(f"{INIT} --autolock", exit_code=1)
        said = site.run("swarmctl init ssh://root@n4 ssh://root@n2", exit_code=1)
        assert "n2: It belongs to another cluster" in said
        assert take_snapshot(site) == before

        site.run("swarmctl node add ssh://root@n4")
        assert site.list_nodes("ManagerStatus")["n4"] == ""
        until(lambda: "4/4" in site.run("swarmctl service ls"))
        check_only_tunnels_stay(site)


def test_init_continues_after_kills_and_a_closed_port() -> None:
    with start_site("n1", "n2", "n3") as site:
        n1, n2, n3 = site.nodes.values()
        with dropping(n3, "udp dport 2377"), ExitStack() as second_run:
            with pausing(n2, "sync") as is_paused:
                with site.running(INIT, signal.SIGKILL) as job:
                    job.await_step(is_paused, "n2 installs")
                job = second_run.enter_context(site.running(INIT))
                job.await_output("n2: Waiting for an earlier run")
            assert job.process.wait() == 1
            assert "n1, n2 can't reach UDP port 2377 of n3" in job.output.read_text()

        # n3 passes the test of the ports and gets its certificate, but not the leader's log.
        handshakes = "tcp dport 2378 meta length > 200"
        with dropping(n3, handshakes), site.running(INIT, signal.SIGKILL) as job:
            job.await_output("n3: Joining")
            job.await_step(lambda: len(n1.shell("swarmctl node ls -q").split()) == 3, "n3 joins")

        site.run(INIT)
        assert sorted(site.list_nodes("ManagerStatus").values()) == THREE_MANAGERS
        check_only_tunnels_stay(site)
        for node in (n1, n2, n3):
            assert node.shell("ls /opt").split() == ["swarm", "swarm-builds"]


def test_all_bad_machines_are_reported_before_any_change() -> None:
    names = ("good", "port", "twin", "clock", "full", "python", "sudo", "key", "off")
    with start_site(*names, bare=["python"]) as site:
        site["twin"].run("hostname", "good")
        # All namespaces share the real clock.
        replace_program(site["clock"], "date", 'exec /bin/date --date yesterday "$@"')
        site["full"].shell("mount -t tmpfs -o size=10m full /opt")
        replace_program(site["python"], "python3", "exit 1")
        site["port"].shell("busybox httpd -p 2377")
        site["sudo"].shell("echo 'anna ALL=(ALL) ALL' >/etc/sudoers.d/anna")
        site["key"].shell("rm /etc/ssh/ssh_host_*; ssh-keygen -A")
        site.nodes.pop("off").cut_power()
        before = list(map(list_files, site.nodes.values()))

        addresses = " ".join(f"ssh://anna@{host}" for host in (*names, site["good"].address))
        said = site.run(f"swarmctl init {addresses}", exit_code=1)
        for problem in (
            "ssh://anna@twin both have the hostname good",
            "clock: Its clock is",
            "full: Only 10",
            "python: Its Debian 12 has no usable Python",
            "port: Another program uses TCP port 2377",
            "--listen-addr",
            "sudo: Can't become root",
            "Host key verification failed",
            "Can't log in to ssh://anna@off",
            "are the same machine",
        ):
            assert problem in said
        site.run("swarmctl init ssh://root@good ssh://root@key", exit_code=1)
        assert list(map(list_files, site.nodes.values())) == before
