"""Three machines whose firewalls accept only the ports that the docs list for nodes."""

import re

from tests.support.needs import TRANSFERS, needs
from tests.support.networks.lab import AGENT, Node, start_lab
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S, until

pytestmark = needs(*TRANSFERS, "ip", "nft")

# This matches a row of the table "Ports and firewall" if nodes are the port's clients.
PORT_ROW = re.compile(r"\| (\d+)/(tcp|udp)(, on managers)? \| the other nodes")
FIREWALL = """table inet office {{
  chain input {{
    type filter hook input priority 0; policy drop;
    iif lo accept
    ct state established,related accept
    {rules}
  }}
}}"""


def start_behind_firewall(node: Node, runtime: str) -> None:
    rows = PORT_ROW.findall((ROOT / "docs/reference/settings.md").read_text())
    rules = "\n".join(
        f"{protocol} dport {port} accept"
        for port, protocol, only_managers in rows
        if not only_managers or node.name == "n1"
    )
    node.machine.run("nft", "-f", "-", stdin=FIREWALL.format(rules=rules))
    node.start_swarmd(runtime)


def test_nodes_need_only_the_documented_ports() -> None:
    with start_lab(managers=1, workers=2, start_node=start_behind_firewall) as lab:
        _, second, third = lab.nodes
        # The image was loaded on n1, so the task's node has to copy it.
        lab.swarmctl("node update --availability pause n3")
        lab.create_service("db", "--constraint node.role==worker --mount source=data,target=/data")
        (task,) = lab.wait_for_tasks("db", 1)
        assert task.node == second
        (task.process / "root/data/orders").write_text("three")

        lab.swarmctl("node update --availability active n3")
        lab.swarmctl("volume move --to n3 data")
        (task,) = lab.wait_for_tasks("db", 1)
        assert task.node == third
        assert (task.process / "root/data/orders").read_text() == "three"

        password = lab.outside.path("/run/password")
        password.write_text("a password for the backups")
        lab.swarmctl(f"backup target add --password-file {password} spare node:n2")
        lab.swarmctl("service update --label-add swarm.backup=spare db")
        lab.swarmctl("backup create data")
        assert list(second.machine.state.glob("node/worker/backups/spare/db/snapshots/*"))

        def shows_stats() -> bool:
            output = lab.swarmctl("stats --no-stream --format '{{.Name}} {{.PIDs}}'")
            return bool(re.match(r"db\.\S+ [1-9]", output))

        until(shows_stats, WAIT_S, "stats shows the task")
        third.signal_processes(AGENT)
        until(shows_stats, WAIT_S, "the restarted agent answers")
        until(lambda: not lab.client.networks.diagnose(), WAIT_S, "the doctor finds no fault")
