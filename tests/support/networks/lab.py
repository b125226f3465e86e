"""A cluster of real swarmd processes on machines made of namespaces, with one machine outside."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.client import Client
from swarm.worker.drivers.oci.cgroup import remove_group
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.linux.leftovers import read_log
from tests.support.linux.machines import Machine, Machines
from tests.support.needs import require
from tests.support.networks.callers import NAME_SERVER, Caller
from tests.support.waiting import WAIT_S, until

IMAGE = "server:1"
# The image borrows Python and other programs from the machine, which keeps it small.
IMAGE_MOUNT = "--mount type=bind,source=/usr,target=/usr,readonly"
OUTSIDE_NAME = "outside.example"
SERVER = Path(__file__).with_name("server.py")
STATE = "/var/lib/swarm"
# A node has 45 s to restart or to catch up on a busy machine, before its tasks are replaced.
SLOW_HEARTBEAT = "10s"
# These modules appear in the command lines of swarmd and of its agent.
SWARMD, AGENT = "swarm.node.main", "swarm.worker.main"
WITH_REGISTRY = "env SWARMD_REGISTRY_ADDR=0.0.0.0"
# A lab's pools keep little free space, so a fast writer could outrun their growth.
WITH_USUAL_POOL = "env -u SWARMD_POOL_FREE_BYTES"

_DOCKERD_STARTS = 3
_SOCKET = "/run/swarm/swarmd.sock"
_SWARMCTL = f"{sys.executable} -m swarm.cli"
_CUT_OFF = """table ip cut {{
  chain in {{ type filter hook prerouting priority raw; iifname eth0 ip saddr {{ {0} }} drop; }}
  chain out {{ type filter hook postrouting priority raw; oifname eth0 ip daddr {{ {0} }} drop; }}
}}"""


@dataclass(frozen=True)
class Node(Caller):
    name: str
    address: str
    machine: Machine

    @classmethod
    def on_machine(cls, machine: Machine) -> Node:
        return cls(Path(f"/proc/{machine.init}"), machine.name, machine.address, machine)

    @property
    def socket(self) -> Path:
        return self.path(_SOCKET)

    def path(self, path: str) -> Path:
        """Return the path under which the tests can open one of this machine's files."""
        return self.process / "root" / path.lstrip("/")

    def shell(self, command: str) -> str:
        """Run a shell command on this machine, where it sees only this machine's processes."""
        return self.machine.run("sh", "-c", command)

    def swarmctl(self, arguments: str) -> str:
        """Run swarmctl against this machine's own swarmd."""
        return self.shell(f"{_SWARMCTL} -H unix://{_SOCKET} {arguments}")

    def spawn(self, name: str, command: str) -> int:
        """Start a program in the background and return its pid. `name` is the name of its log."""
        return int(self.shell(f"setsid {command} </dev/null >>{STATE}/{name}.log 2>&1 & echo $!"))

    def read_log(self, name: str = "swarmd") -> str:
        return read_log(self.path(f"{STATE}/{name}.log"))

    def count_sent_bytes(self) -> int:
        """Return the bytes that this machine has sent to other machines."""
        (link,) = json.loads(self.run("ip -json -stats link show eth0"))
        return link["stats64"]["tx"]["bytes"]

    def find_processes(self, word: str) -> list[Path]:
        """Return the /proc folders of this machine's processes with `word` in their command."""
        found: list[Path] = []
        for folder in self.path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if word in (folder / "cmdline").read_text():
                    found.append(folder)
        return found

    def signal_processes(self, word: str, signal: str = "KILL") -> None:
        found = until(lambda: self.find_processes(word), WAIT_S, f"{word} runs on {self.name}")
        self.shell(f"kill -{signal} {' '.join(folder.name for folder in found)} || true")

    def start_swarmd(self, runtime: str, prefix: str = "") -> None:
        """Start swarmd without waiting for it. `prefix` is a wrapper command, such as setpriv."""
        flags = f"--runtime {runtime} --advertise-addr eth0 --state-dir {STATE}/node"
        self.spawn("swarmd", f"{prefix} {sys.executable} -m {SWARMD} {flags}")

    def open_client(self) -> Client:
        """Wait until this machine's swarmd answers, and return a client for it."""
        until(self.path(_SOCKET).exists, WAIT_S, f"swarmd listens on {self.name}")
        client = Client.from_env({}, hosts=[f"unix://{self.path(_SOCKET)}"])
        client.daemon.info(deadline_s=WAIT_S)
        return client

    def restart_swarmd(self, runtime: str, prefix: str = "") -> None:
        """Kill swarmd and start it again. Its tasks keep running."""
        self.signal_processes(SWARMD)
        until(lambda: not self.find_processes(SWARMD), WAIT_S, "swarmd has ended")
        self.start_swarmd(runtime, prefix)

    @contextmanager
    def paused(self) -> Generator[None]:
        """Freeze swarmd during the block. Its agent keeps running."""
        self.signal_processes(SWARMD, "STOP")
        try:
            yield
        finally:
            self.signal_processes(SWARMD, "CONT")

    @contextmanager
    def cut_off(self, *peers: Node) -> Generator[None]:
        """Silently drop all IP packets to and from these machines, or all, during the block."""
        addresses = ", ".join(peer.address for peer in peers) or "0.0.0.0/0"
        self.run(f"nft '{_CUT_OFF.format(addresses)}'")
        try:
            yield
        finally:
            self.run("nft delete table ip cut")

    def start_dockerd(self) -> None:
        """Start a Docker Engine with its usual firewall rules, and wait until it answers.

        Like Docker's own systemd unit, this starts dockerd up to three times if it exits.
        """
        require("dockerd", "iptables")
        ping = "curl -s --unix-socket /run/docker.sock http://docker/_ping || true"
        command = f"dockerd --data-root {STATE}/docker --log-level warn"
        for _ in range(_DOCKERD_STARTS):
            process = self.path(f"/proc/{self.spawn('dockerd', command)}")
            until(
                lambda process=process: self.shell(ping) == "OK" or not process.exists(),
                WAIT_S,
                f"dockerd answers on {self.name}",
            )
            if process.exists():
                return
        raise AssertionError(f"dockerd keeps exiting on {self.name}")

    def break_wireguard(self) -> None:
        """Kill wireguard-go, or delete the device if the kernel has its own WireGuard."""
        if self.find_processes("wireguard"):
            self.signal_processes("wireguard")
        else:
            self.run_in_router("ip link delete wg")

    def find_router(self) -> str:
        """Return the name of the network namespace that is this node's router."""
        names = (path.name for path in self.path("/run/netns").iterdir())
        (name,) = (name for name in names if re.fullmatch(r"swarm-[0-9a-f]{10}", name))
        return name

    def run_in_router(self, command: str) -> str:
        namespace = self.path(f"/run/netns/{self.find_router()}")
        return self.run(f"nsenter --net={namespace} sh -c {shlex.quote(command)}")


@dataclass(frozen=True)
class Task(Caller):
    id: str
    node: Node
    container_id: str
    address_by_network: dict[str, str]

    def kill(self) -> None:
        self.node.shell(f"kill -KILL {self.process.name}")


class Lab:
    """The nodes of a running cluster, managers first, and a client for its API."""

    # `start_lab` sets this.
    machines: Machines

    def __init__(
        self, runtime: str, nodes: Sequence[Node], outside: Node, sockets: Sequence[Path]
    ) -> None:
        self.runtime, self.nodes, self.outside = runtime, list(nodes), outside
        self._connect(sockets)

    def _connect(self, sockets: Sequence[Path]) -> None:
        self.managers = self.nodes[: len(sockets)]
        self._urls = [f"unix://{path}" for path in sockets]
        self.client = Client.from_env({}, hosts=self._urls)

    def reboot(self, node: Node) -> Node:
        """Start a node's machine again, without swarmd, and return it. This replaces `client`."""
        started = Node.on_machine(self.machines.reboot(node.name))
        self.nodes[self.nodes.index(node)] = started
        self.client.close()
        self._connect([one.path(_SOCKET) for one in self.nodes[: len(self.managers)]])
        return started

    def swarmctl(self, arguments: str) -> str:
        """Run swarmctl as a client that sees `tmp_path` and examples/, which the nodes don't."""
        return self.outside.run(f"SWARM_HOST={','.join(self._urls)} {_SWARMCTL} {arguments}")

    def create_service(self, name: str, flags: str) -> None:
        """Create a service of the test server with a health check, without waiting for tasks."""
        # Docker before version 25 has no start interval, so its first check takes a whole interval.
        timing = "3s" if self.runtime == "docker" else "1h --health-start-interval 200ms"
        self.swarmctl(
            f"service create --detach --name {name} {IMAGE_MOUNT} --restart-delay 100ms "
            "--env 'TASK_ID={{.Task.ID}}' --health-cmd 'busybox nc 127.0.0.1 80 </dev/null' "
            f"--health-start-period 2m --health-interval {timing} {flags} {IMAGE}"
        )

    def scale_service(self, name: str, replicas: int) -> None:
        self.client.services.edit(name, lambda spec: setattr(spec.replicated, "replicas", replicas))

    def list_rows(self, service: str) -> list[api.Task]:
        """Return all of the service's tasks as the managers have stored them."""
        service_id = self.client.services.get(service).service.id
        return [view.task for view in self.client.tasks.list(service_ids=[service_id])]

    def wait_for_tasks(self, service: str, count: int) -> list[Task]:
        """Wait until exactly `count` tasks of the service run, and return them sorted by node."""
        rows: list[api.Task] = []
        running: list[api.Task] = []

        def has_converged() -> bool:
            rows[:] = self.list_rows(service)
            running[:] = [row for row in rows if row.status.state <= api.TASK_STATE_RUNNING]
            return len(running) == count and all(
                row.status.state == row.desired_state == api.TASK_STATE_RUNNING for row in running
            )

        try:
            until(has_converged, WAIT_S, f"{count} tasks of {service} run")
        except AssertionError as error:
            error.add_note("\n".join(str(row.status) for row in rows[:10]))
            raise
        return sorted(map(self._describe_task, running), key=lambda task: task.node.name)

    def _describe_task(self, row: api.Task) -> Task:
        hostname = self.client.nodes.get(row.node_id).node.description.hostname
        node = next(node for node in self.nodes if node.name == hostname)
        container = row.status.container
        process = node.path(f"/proc/{container.pid}")
        return Task(process, row.id, node, container.container_id, self._by_network(row.addresses))

    def find_virtual_address(self, service: str, network: str) -> str:
        return self._by_network(self.client.services.get(service).service.addresses)[network]

    def _by_network(self, addresses: Sequence[api.NetworkAddress]) -> dict[str, str]:
        names = {row.id: row.spec.annotations.name for row in self.client.networks.list()}
        return {names[one.network_id]: one.address.partition("/")[0] for one in addresses}

    def find_leader(self) -> Node:
        def list_leaders() -> list[Node]:
            views = self.client.nodes.list()
            names = [view.node.description.hostname for view in views if view.manager.leader]
            return [node for node in self.managers if node.name in names]

        return until(list_leaders, WAIT_S, "a manager leads")[0]

    def wait_for_nodes(self) -> None:
        def are_ready() -> bool:
            states = [view.node.status.state for view in self.client.nodes.list()]
            return states == [api.NODE_STATE_READY] * len(self.nodes)

        until(are_ready, WAIT_S, "all nodes are ready")


@contextmanager
def start_lab(
    runtime: str = "oci",
    managers: int = 3,
    workers: int = 2,
    start_node: Callable[[Node, str], None] = Node.start_swarmd,
    shared: Sequence[Path] = (),
) -> Generator[Lab]:
    """Yield a cluster of the machines n1, n2 and so on, and remove it afterwards.

    `start_node` gets each machine and the runtime. It can change the machine before swarmd starts.
    The outside machine runs the test server, and a DNS server that knows `OUTSIDE_NAME`.
    Each machine has its own disk, except for the folders in `shared`.
    """
    names = [f"n{number + 1}" for number in range(managers + workers)]
    machines = Machines([*names, "outside"], shared)
    with use_machines(machines) as (*nodes, outside):
        start_name_server(outside, nodes)
        outside.spawn("server", f"env TASK_ID=outside {sys.executable} {SERVER}")
        for node in nodes:
            if runtime == "docker":
                node.start_dockerd()
                node.shell("iptables --policy FORWARD DROP")
            start_node(node, runtime)
        _join_nodes(nodes, managers)
        sockets = [node.path(_SOCKET) for node in nodes[:managers]]
        lab = Lab(runtime, nodes, outside, sockets)
        lab.machines = machines
        yield from _prepare_lab(lab)


@contextmanager
def start_local_lab() -> Generator[Lab]:
    """Yield the five nodes of `swarmctl local up`. Their machine is also the outside client."""
    with use_machines(Machines(["laptop"])) as (laptop,):
        laptop.shell(f"{_SWARMCTL} local up --dir {STATE}/local --runtime oci")
        rows = json.loads(laptop.path(f"{STATE}/local/cluster.json").read_text())["nodes"]
        nodes = [Node(laptop.process, row["name"], row["host"], laptop.machine) for row in rows]
        sockets = [laptop.path(row["socket"]) for row in rows if row["role"] == "manager"]
        yield from _prepare_lab(Lab("oci", nodes, laptop, sockets))


def start_name_server(outside: Node, nodes: Sequence[Node], name: str = OUTSIDE_NAME) -> None:
    """Start a DNS server that gives the outside machine this name, and make the nodes use it."""
    # A test can run another DNS server on a second address of the machine.
    arguments = f"{name} {outside.address} {outside.address}"
    outside.spawn("dns", f"{sys.executable} {NAME_SERVER} {arguments}")
    for node in nodes:
        node.shell(f"cd /etc; rm -f resolv.conf; echo nameserver {outside.address} >resolv.conf")


def write_image(archive: Path) -> None:
    """Write the image of the test server. Its containers need the flag `IMAGE_MOUNT`."""
    busybox = shutil.which("busybox")
    assert busybox is not None, "install busybox-static"
    entries = [
        *(Entry(folder) for folder in ("bin", "dev", "etc", "proc", "sys", "tmp", "usr")),
        *(Entry(folder, link=f"usr/{folder}") for folder in ("lib", "lib64")),
        Entry("bin/busybox", Path(busybox).read_bytes()),
        Entry("bin/sh", link="busybox"),
        Entry("server.py", SERVER.read_bytes()),
    ]
    write_archive(archive, IMAGE, entries, {"Cmd": ["/usr/bin/python3", "-S", "/server.py"]})


@contextmanager
def use_machines(made: Machines) -> Generator[list[Node]]:
    """Yield the machines as nodes, and remove them afterwards. A failure shows their logs."""
    try:
        yield [Node.on_machine(machine) for machine in made.all.values()]
    except Exception as error:
        for machine in map(Node.on_machine, made.all.values()):
            for name in ("swarmd", "dockerd"):
                if log := machine.read_log(name):
                    error.add_note(f"The log of {name} on {machine.name}:\n{log[-1500:]}")
        raise
    finally:
        # Containers' control groups belong to the real machine, so they survive the power cut.
        groups: set[str] = set()
        machines = [Node.on_machine(machine) for machine in made.all.values()]
        for machine in (machine for machine in machines if machine.process.exists()):
            listed = machine.shell("cat /proc/[0-9]*/cgroup || true")
            groups.update(re.findall(r":(/swarm[-_]\S+|/docker/\S+)", listed))
        for group in groups:  # On cgroup v1, a paused task can't die.
            with suppress(OSError):
                Path(f"/sys/fs/cgroup/freezer{group}/freezer.state").write_text("THAWED")
        made.close()
        for group in groups:
            remove_group(group)


def _join_nodes(nodes: Sequence[Node], managers: int) -> None:

    with nodes[0].open_client() as client:
        created = client.daemon.init(api.InitRequest())
        stored = client.cluster.get().cluster
        # Otherwise tasks would move only in the runs that take over two minutes.
        stored.spec.rebalance_after_ns = 0
        client.cluster.update(stored.meta.version, stored.spec)
    for number, node in enumerate(nodes[1:], 1):
        token = created.manager_token if number < managers else created.worker_token
        with node.open_client() as client:
            client.daemon.join(
                api.JoinRequest(token=token, remote_addresses=[created.join_address])
            )


def _prepare_lab(lab: Lab) -> Generator[Lab]:
    try:
        lab.wait_for_nodes()
        archive = lab.outside.path("/run/image.tar")
        write_image(archive)
        lab.swarmctl(f"image load <{archive}")
        yield lab
    finally:
        lab.client.close()


def deploy(lab: Lab, stack: str, text: str) -> str:
    """Deploy a Compose file, wait for its services, and return what swarmctl has printed."""
    file = lab.outside.path(f"{STATE}/compose.yaml")
    file.write_text(text)
    return lab.swarmctl(f"stack deploy --quiet -c {file} {stack} 2>&1")
