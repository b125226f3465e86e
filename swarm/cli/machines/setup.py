"""`swarmctl init ssh://…` and `swarmctl node add`: turn machines into nodes.

Neither keeps a record. Each run looks at the machines, and does what is missing.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

import click

from swarm import api
from swarm.cli.cluster.flags import SETTINGS, address_flags, machine_flags, parse_availability
from swarm.cli.cluster.unlock_keys import print_unlock_key, read_unlock_key
from swarm.cli.framework.command import docker_command, was_given
from swarm.cli.framework.errors import EXIT_USAGE, CliError, print_warnings
from swarm.cli.framework.flags import DURATION, STRING
from swarm.cli.framework.session import Session
from swarm.cli.machines import access
from swarm.cli.machines.fleet import Fleet
from swarm.cli.network.doctor import describe_fault
from swarm.cli.output.tables import tabulate
from swarm.cli.service.plan import EXIT_CHANGES, EXIT_NOTHING_TO_DO
from swarm.client import Client, SwarmError
from swarm.client.endpoints import parse_ssh_address
from swarm.client.machines import admission, software
from swarm.client.machines.addresses import check_address_flag, choose_addresses
from swarm.client.machines.machine import SSH_LABEL, Machine, Target
from swarm.client.machines.steps import (
    UNCHANGED,
    StepError,
    label_node,
    require_admin,
    stop_at,
    wait_for,
)
from swarm.client.machines.survey import Port
from swarm.client.machines.upgrades import is_up, name_of, release_of, version_of
from swarm.model.docker.enum_names import NODE_ROLE
from swarm.model.networks.networks import (
    DEFAULT_DATA_PATH_PORT,
    fill_settings,
    node_port_of,
    partition_host_port,
)
from swarm.model.nodes.host_access import missing_access, parse_allowed
from swarm.model.text import join_names

_AGAIN = "Fix that, and run this command again. It continues where it has stopped."
_OWN_PARAMETERS = ("machines", "allow", "plan", "role")
_ADDRESS_PARAMETERS = ("advertise_addr", "data_path_addr", "listen_addr")
_DOCTOR_ATTEMPTS = 2  # the first may come before all nodes know the new ones


def init_machines(ctx: click.Context, machines: Sequence[str]) -> int:
    """Create a cluster with the flags of `swarmctl init`, and return the exit code."""
    session: Session = ctx.obj
    if ctx.params["force_new_cluster"]:
        raise CliError("Run --force-new-cluster on the manager, without an address.", EXIT_USAGE)
    roles = admission.choose_roles(len(machines))
    setup = _Setup(ctx, machines, roles, ctx.params["data_path_port"])
    setup.repair(setup.machines[0].survey.cluster_id if setup.machines else "")
    cluster_id = setup.find_own_cluster()
    setup.admit(cluster_id, nodes=())
    if ctx.params["plan"]:
        return setup.print_plan()
    setup.install(nodes=())
    setup.create_cluster()
    access.enter_cluster(session, setup.machines[0])
    if cluster_id:
        _check_settings(ctx, session.client.cluster.get().cluster)
    if ctx.params["autolock"]:
        print_unlock_key(session.client.cluster.unlock_key())
    setup.join_and_check()
    user = session.client.users.get_caller().user.spec.annotations.name
    click.echo(
        f"All nodes reach each other. You are the admin {user}, in the context {session.context}."
    )
    return 0


@docker_command("add", help="Install swarm on machines through SSH, and let them join")
@address_flags
@machine_flags
@click.option(
    "--role",
    type=STRING,
    default="worker",
    help='Role of the nodes ("worker", "manager")',
)
@click.argument("machines", metavar="ssh://USER@HOST", nargs=-1, required=True)
@click.pass_context
def add(
    ctx: click.Context, machines: Sequence[str], role: str, plan: bool, **_flags: object
) -> int:
    session: Session = ctx.obj
    if role not in ("worker", "manager"):
        raise CliError(f"unknown role {role}. Choose worker or manager.", EXIT_USAGE)
    require_admin(session.client)
    cluster, nodes = session.client.cluster.get().cluster, session.client.nodes.list()
    setup = _Setup(ctx, machines, [role] * len(machines), cluster.network.data_path_port)
    setup.repair(cluster.id)
    setup.admit(cluster.id, nodes)
    if plan:
        return setup.print_plan()
    setup.install(nodes)
    setup.join_and_check()
    with _after_joining():
        print_warnings(admission.warn_of_two_managers(session.client.nodes.list()))
        standbys = (volume.standby for volume in session.client.volumes.list().volumes)
        print_warnings(dict.fromkeys(one.problem for one in standbys if one.is_missing))
    return 0


@contextmanager
def _after_joining() -> Generator[None]:
    """Keep a failed call to the cluster from looking like a failed join."""
    try:
        yield
    except (CliError, StepError):
        raise
    except SwarmError as error:
        raise CliError(
            f"{error.reason}\nAll machines have joined, but the last checks didn't finish. Run "
            "this command again to repeat them."
        ) from None


def _check_settings(ctx: click.Context, cluster: api.Cluster) -> None:
    """Raise CliError if an earlier run has created the cluster with other flags."""
    network = fill_settings(cluster.network)
    actual: dict[str, object] = {name: getattr(cluster.spec, key) for name, key in SETTINGS.items()}
    actual["data_path_port"] = network.data_path_port
    actual["default_addr_pool"] = ",".join(network.address_pools)
    actual["default_addr_pool_mask_length"] = network.subnet_length
    wanted = ctx.params | {"default_addr_pool": ",".join(ctx.params["default_addr_pool"])}
    if flags := [_flag_of(n) for n in actual if was_given(ctx, n) and wanted[n] != actual[n]]:
        raise CliError(
            f"The cluster already exists, with another value of {join_names(flags)}. Leave that "
            "out. `swarmctl swarm update` can change most settings."
        )


def _flag_of(parameter: str) -> str:
    return f"--{parameter.replace('_', '-')}"


class _Setup:
    """The steps that both commands share. Creating it logs in to the machines."""

    def __init__(
        self, ctx: click.Context, hosts: Sequence[str], roles: Sequence[str], udp_port: int | None
    ) -> None:
        parse_availability(ctx.params["availability"])
        for name in _ADDRESS_PARAMETERS:
            check_address_flag(_flag_of(name), ctx.params[name] or "", len(hosts))
        self._ctx = ctx
        self._session: Session = ctx.obj
        self._allowed = parse_allowed(ctx.params["allow"])
        self._udp_port = Port("udp", udp_port or DEFAULT_DATA_PATH_PORT)
        self._role_by_address = dict(zip(map(parse_ssh_address, hosts), roles, strict=True))
        if len(self._role_by_address) < len(hosts):
            raise CliError("You have named the same machine twice. Name it once.")
        self._own_node_ids: list[str] = []
        # This line follows the reasons why machines can't join.
        self._advice = UNCHANGED
        self._fleet = Fleet()
        self.machines, self._problems = self._fleet.survey(self._role_by_address)
        self._newcomers = [one for one in self.machines if not one.survey.cluster_id]
        self._ip_by_machine = {one: one.survey.node_address for one in self.machines}
        given = {
            name: ctx.params[name] for name in ("advertise_addr", "listen_addr") if ctx.params[name]
        }
        for machine in self._newcomers:
            machine.survey = replace(machine.survey, **given)

    def repair(self, cluster_id: str) -> None:
        """Install the software again on this cluster's nodes on which it doesn't start.

        Another release is left to `cluster upgrade`, which first saves a backup.
        """
        ours = release_of(software.find_version())
        broken = [
            one
            for one in self.machines
            if one.survey.is_broken and cluster_id and one.survey.cluster_id == cluster_id
            if release_of(one.survey.version) == ours
        ]
        if not broken or self._ctx.params["plan"]:
            return
        key = read_unlock_key() if any(one.survey.has_lock for one in broken) else ""

        def reinstall(machine: Machine) -> None:
            machine.install(unlock_key=key if machine.survey.has_lock else "")
            machine.take_survey()
            self._ip_by_machine[machine] = machine.survey.node_address

        stop_at(self._fleet.run(broken, reinstall), _AGAIN)
        self._advice = f"Repaired {join_names([one.name for one in broken])}. {_AGAIN}"

    def find_own_cluster(self) -> str:
        """Return the id of the cluster that an earlier `init` has begun, or ""."""
        members = [one for one in self.machines if one not in self._newcomers]
        if members and self.machines[0].address != next(iter(self._role_by_address)):
            # Only the first machine can tell whose they are.
            stop_at(self._problems, self._advice)
        if not members or members[0] is not self.machines[0]:
            return ""
        first, list_names = members[0], ("node", "ls", "--format={{.Hostname}}")
        if first.survey.role != "manager":
            return ""
        try:
            self._own_node_ids = first.run_swarmctl("node", "ls", "--quiet")
            labelled = first.run_swarmctl(*list_names, f"--filter=node.label={SSH_LABEL}")
            strangers = set(first.run_swarmctl(*list_names)) - {one.name for one in self.machines}
        except SwarmError as error:
            raise CliError(f"{first.name}: Its cluster doesn't answer. {error.message}") from None
        is_own = first.name in labelled and not (strangers and self._newcomers)
        return first.survey.cluster_id if is_own else ""

    def admit(self, cluster_id: str, nodes: Sequence[api.NodeView]) -> None:
        """Choose the addresses. Raise StepError with all reasons why machines can't join."""
        twins = list(admission.find_twins({str(one.address): one.survey for one in self.machines}))
        problems = self._problems + twins
        node_ids = [view.node.id for view in nodes] or self._own_node_ids
        for machine in self.machines:
            if machine in self._newcomers:
                ports = self._list_ports(machine)
                found = admission.check_newcomer(machine.survey, ports, [v.node for v in nodes])
            else:
                found = admission.check_member(machine.survey, cluster_id, node_ids)
            problems += (f"{machine.name}: {problem}" for problem in found)
        members = [
            m.survey for m in self.machines if cluster_id and m.survey.cluster_id == cluster_id
        ]
        version_by_ip = {one.node_address: one.version for one in members if one.node_address}
        version_by_ip |= {v.node.status.address: version_of(v) for v in nodes if v.manager.leader}
        if self._newcomers and not twins:
            problems += self._fit_newcomers(version_by_ip)
        stop_at(problems, self._advice)

    def _fit_newcomers(self, version_by_ip: Mapping[str, str]) -> Iterator[str]:
        """Choose addresses that suit these nodes of the cluster, and yield the problems."""
        ours = software.find_version()
        for theirs in set(version_by_ip.values()):
            if release_of(theirs)[:2] != release_of(ours)[:2]:
                yield (
                    f"The cluster runs {theirs}, but new nodes would get {ours}. Use the "
                    "cluster's swarmctl, or run `swarmctl cluster upgrade` first."
                )
        try:
            chosen = choose_addresses([one.survey for one in self._newcomers], [*version_by_ip])
            self._ip_by_machine.update(zip(self._newcomers, chosen, strict=True))
        except SwarmError as error:
            yield error.message

    def print_plan(self) -> int:
        """Print what would happen, and return the exit code."""
        action = f"would get {software.find_version()}"
        self._print_table(
            {m: action if m in self._newcomers else "has joined" for m in self.machines}
        )
        return EXIT_CHANGES if self._newcomers else EXIT_NOTHING_TO_DO

    def install(self, nodes: Sequence[api.NodeView]) -> None:
        """Start swarmd on the new machines, and test their ways to each other and to `nodes`."""
        flags = ("--allow", ",".join(self._allowed)) if self._allowed else ()
        clones = [one for one in self._newcomers if one.survey.original_id]
        stop_at(self._fleet.run(clones, self._forget_original), _AGAIN)
        stop_at(self._fleet.install(self._newcomers, *flags), _AGAIN)
        own = {
            one: [
                Target(one.name, self._ip_by_machine[one], port) for port in self._list_ports(one)
            ]
            for one in self.machines
        }
        named = {one.survey.node_id for one in self.machines}
        node_ids = [view.node.id for view in nodes if is_up(view) and view.node.id not in named]
        others = [one for key in node_ids for one in _list_targets(self._session.client, key)]
        stop_at(self._fleet.test_ports(own, others), _AGAIN)

    def _forget_original(self, clone: Machine) -> None:
        original = name_of(self._session.client.nodes.get(clone.survey.original_id))
        about_data = clone.run_swarmctl("swarm", "leave", "--force")[1:]
        warning = f"It is a clone of {original}, and becomes a new node without data."
        self._fleet.warn(clone, [" ".join([warning, *about_data])])

    def _list_ports(self, machine: Machine) -> list[Port]:
        ports = admission.list_tcp_ports(self._role_of(machine), machine.survey.join_port)
        # WireGuard already holds a node's UDP port, so only `network doctor` can test it.
        is_testable = machine in self._newcomers and not self._ctx.params["data_path_addr"]
        return [*ports, self._udp_port] if is_testable else ports

    def _role_of(self, machine: Machine) -> str:
        """Return the role that a node has, or that a new machine will get."""
        return machine.survey.role or self._role_by_address[machine.address]

    def create_cluster(self) -> None:
        first = self.machines[0]
        if first in self._newcomers:
            flags = self._repeat_flags(
                first, [n for n in self._ctx.params if n not in _OWN_PARAMETERS]
            )
            stop_at(self._fleet.run([first], lambda one: one.create_cluster(flags)), _AGAIN)

    def _repeat_flags(self, machine: Machine, names: Sequence[str]) -> list[str]:
        """Return those of the named flags that the user has given, for a command on the machine."""
        flags: list[str] = []
        for option in self._ctx.command.params:
            if option.name in names and was_given(self._ctx, option.name):
                given = self._ctx.params[option.name]
                unit = "ns" if option.type is DURATION else ""
                flags += (
                    f"{option.opts[0]}={v}{unit}" for v in (given if option.multiple else [given])
                )
        # This overrides an interface that the user has named, because we have tested this address.
        return [*flags, f"--advertise-addr={self._ip_by_machine[machine]}"]

    def join_and_check(self) -> None:
        for machine in self.machines:
            stop_at(self._fleet.run([machine], self._join), _AGAIN)
        with _after_joining():
            access.follow_managers(self._session, self.machines)
            problems = self._fleet.run(self.machines, self._check_machine)
            stop_at(problems + self._find_network_faults(), _AGAIN)
        self._print_table(dict.fromkeys(self.machines, "ready"))

    def _join(self, machine: Machine) -> None:
        client = self._session.client
        if not machine.survey.cluster_id:
            tokens = client.cluster.join_tokens()
            token = tokens.manager if self._role_of(machine) == "manager" else tokens.worker
            flags = self._repeat_flags(machine, (*_ADDRESS_PARAMETERS, "availability"))
            machine.join_cluster(token, tokens.join_addresses, flags)
        node_id = machine.survey.node_id
        label_node(client, machine)
        wait_for(
            machine, lambda: "" if is_up(client.nodes.get(node_id)) else "the node to be ready"
        )

    def _check_machine(self, machine: Machine) -> None:
        warnings, problems = machine.check()
        node = self._session.client.nodes.get(machine.survey.node_id).node
        if missing := missing_access(self._allowed, node.description.engine.allowed):
            problems.append(
                f"It keeps its settings, which don't allow {missing}. Set `allow` in "
                "/etc/swarm/swarmd.toml, and run `systemctl reload swarmd`."
            )
        role = NODE_ROLE.name_of(node.spec.role)
        if role != self._role_by_address[machine.address]:
            warnings.append(f"It stays a {role}. Change that with `swarmctl node update --role`.")
        self._fleet.warn(machine, warnings)
        if problems:
            raise CliError(" ".join(problems))

    def _find_network_faults(self) -> list[str]:
        """Return the lines of `network doctor` that name one of the machines."""
        click.echo("Testing the network between the nodes", err=True)
        names = {machine.name for machine in self.machines}
        faults: list[str] = []
        for _ in range(_DOCTOR_ATTEMPTS):
            lines = map(describe_fault, self._session.client.networks.diagnose())
            if not (faults := [line for line in lines if names & {*re.split("[ ,:]", line)}]):
                break
        return faults

    def _print_table(self, status_by_machine: Mapping[Machine, str]) -> None:
        rows = [
            (one.name, one.survey.system, self._ip_by_machine[one], self._role_of(one), status)
            for one, status in status_by_machine.items()
        ]
        click.echo(tabulate(rows).rstrip())


def _list_targets(client: Client, node_id: str) -> list[Target]:
    """Return the TCP ports on which a node listens."""
    view = client.nodes.get(node_id)
    agent, join = view.node.description.images.address, view.manager.address
    numbers = [
        int(port) for one in (agent, join) if (port := partition_host_port(one)[1]).isdecimal()
    ]
    if join:
        numbers.append(node_port_of(numbers[-1]))
    return [Target(name_of(view), view.node.status.address, Port("tcp", n)) for n in numbers]
