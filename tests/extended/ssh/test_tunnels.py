"""A laptop that reaches only port 22 can use the whole cluster."""

import asyncio

import aiohttp
import pytest

from tests.support.images.debian import write_postgres_image
from tests.support.linux.namespaces import enter_network
from tests.support.ssh.faults import drop_packets, find_processes
from tests.support.ssh.site import SshSite, start_site
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.timeout(1200)

DASHBOARD = "http://127.0.0.1:8377"
DUMP_ROWS = 1_000_000  # The dump has about 100 MB.


async def watch_dashboard(text: str) -> None:
    """Open a tab as a browser does, and wait until it is sent this text."""
    async with (
        asyncio.timeout(WAIT_S),
        aiohttp.ClientSession() as http,
        http.ws_connect(f"{DASHBOARD}/socket") as tab,
    ):
        await tab.send_json({"id": 0, "call": "Watch"})
        while text not in await tab.receive_str():
            pass


def check_commands(site: SshSite, service: str) -> None:
    """Create a service, and see it with `exec`, `service logs -f` and the running dashboard."""
    flags = f"--name {service} --constraint node.hostname==n3 --update-monitor 1ms"
    script = "echo started >/tmp/log; tail -f /tmp/log"
    site.run(f"swarmctl service create -q {flags} swarm/demo sh -c '{script}'")
    with site.running(f"swarmctl service logs -f {service}") as logs:
        logs.await_output("started")
        assert site.run(f"echo hello | swarmctl exec -i {service} tee -a /tmp/log") == "hello\n"
        logs.await_output("hello")
    with enter_network(site.laptop.init):
        asyncio.run(watch_dashboard(service))


def check_restore(site: SshSite) -> None:
    """Restore a dump into a database without a published port, and count its rows in parallel."""
    home = site.laptop.path("/home/anna")
    write_postgres_image(home / "postgres.tar", "postgres:15")
    rows = "".join(f"{number}\t{'x' * 90}\n" for number in range(DUMP_ROWS))
    (home / "dump.sql").write_text(
        f"CREATE TABLE orders (id int, note text);\nCOPY orders FROM stdin;\n{rows}\\.\n"
    )
    site.laptop.run("chown", "anna", "/home/anna/postgres.tar", "/home/anna/dump.sql")
    site.run("""swarmctl image load -i postgres.tar
        printf secret | swarmctl secret create password -
        swarmctl service create -q --name db --constraint node.hostname==n3 --secret password \\
            -e POSTGRES_USER=shop -e POSTGRES_PASSWORD_FILE=/run/secrets/password \\
            --health-cmd 'pg_isready -h 127.0.0.1' --health-interval 1s --health-start-period 2m \\
            --update-monitor 1ms postgres:15""")
    with site.running("swarmctl port-forward db 15432:5432") as forwarding:
        forwarding.await_output("Forwarding from 127.0.0.1:15432 -> 5432")
        psql = "PGPASSWORD=secret psql -h 127.0.0.1 -p 15432 -U shop -qAt -v ON_ERROR_STOP=1"
        site.run(f"{psql} -f dump.sql")
        count = f"env {psql} -c 'SELECT count(*) FROM orders'"
        assert site.run(f"seq 40 | xargs -P 40 -I{{}} {count}") == f"{DUMP_ROWS}\n" * 40
        assert "failed" not in forwarding.output.read_text()
    assert "db.1: port 5432" in site.run("swarmctl audit")
    site.run("swarmctl service rm db")


def check_kept_tunnel(site: SshSite) -> None:
    """Commands share one login, and replace a tunnel that has gone silent."""

    def count_logins() -> int:
        logs = (node.path("/var/log/sshd.log").read_text() for node in site.nodes.values())
        return sum(log.count("Accepted publickey") for log in logs)

    site.run("swarmctl node ls")
    before = count_logins()
    site.run("seq 4 | xargs -P 4 -I{} swarmctl node ls")
    assert count_logins() == before

    sleeping = " ".join(line.split()[0] for line in find_processes(site.laptop, "^ssh"))
    site.run(f"kill -STOP {sleeping}")
    site.run("swarmctl node ls")
    site.run(f"kill -CONT {sleeping}")

    # The server's `sleep` ends after ten minutes.
    for node in site.nodes.values():
        for line in find_processes(node, "^sleep 600"):
            node.run("kill", line.split()[0])
    until(lambda: not find_processes(site.laptop, "^ssh"), saying="ssh ends by itself")


def test_tunnels_work_and_survive_the_first_manager() -> None:
    with start_site("n1", "n2", "n3") as site:
        site.run("swarmctl init ssh://root@n1")
        for node in site.nodes.values():
            drop_packets(node, f"ip saddr {site.laptop.address} tcp dport != 22")
        site.run("swarmctl service create -q --name early --mount src=early,dst=/d swarm/demo")
        said = site.run("swarmctl node add --role manager ssh://root@n2 ssh://anna@n3 2>&1")
        assert "Give it a standby with `swarmctl volume move early`." in said
        site.run("swarmctl service rm early")
        check_restore(site)

        with site.running("swarmctl ui --no-browser --read-only") as dashboard:
            dashboard.await_output(DASHBOARD)
            check_commands(site, "with-n1")
            site.nodes.pop("n1").cut_power()
            check_commands(site, "without-n1")
        assert not any(site.laptop.path("/tmp").glob("swarm-ssh-*"))
        check_kept_tunnel(site)

        for node in site.nodes.values():
            node.shell("sed -i 's/^/no-port-forwarding /' /etc/ssh/anna.pub")
        assert "AllowTcpForwarding" in site.run("swarmctl node ls", exit_code=1)
