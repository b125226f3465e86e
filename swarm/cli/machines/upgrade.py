"""`swarmctl cluster upgrade`: gives every node this swarmctl's version, one node at a time.

It stops at the first failure, and no node goes back, because an old version may not read new state.
The add-ons come last, because their new files may need the new managers.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from functools import partial

import click

from swarm import api
from swarm.cli.addon import list_upgradable, upgrade_addons
from swarm.cli.cluster.backup import no_images_flag, save_backup
from swarm.cli.cluster.unlock_keys import read_unlock_key
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.passwords import read_password
from swarm.cli.framework.session import Session
from swarm.cli.machines.fleet import POLL_S, UNCHANGED, Fleet, stop_at, wait_for
from swarm.cli.machines.setup import label_node, require_admin
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import EXIT_CHANGES
from swarm.client import InvalidTokenError, SwarmError
from swarm.client.contexts import find_managers
from swarm.client.endpoints import SshAddress, parse_ssh_address, user_config_dir
from swarm.client.machines import admission, software, upgrades
from swarm.client.machines.machine import SSH_LABEL, Machine
from swarm.client.machines.upgrades import is_outdated, is_up, name_of, version_of
from swarm.client.operations.waiting.health import list_broken_stacks
from swarm.client.tokens import cluster_id_of
from swarm.model.calls.rejections import FOREIGN_MACHINE
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.text import join_names

_STEADY_S = 3.0  # a new agent needs a moment to report the tasks that it has lost


@docker_command(
    "upgrade",
    help="Upgrade all nodes through SSH, and then the add-ons",
    epilog="Nodes get the version of this swarmctl. Add-ons also get their newest images, even if "
    "no node needs an upgrade. Name the nodes that have joined by hand. The cluster knows the SSH "
    "addresses of the others. Before a node changes, the command saves a backup in "
    "~/.swarm/backups. If it stops, run it again.",
)
@no_images_flag
@click.option(
    "--password-file", type=STRING, help="Read the backup's password from a file (default: ask)"
)
@click.option("--force", is_flag=True, help="Continue an upgrade although a stack doesn't work")
@plan_flag
@click.argument("machines", metavar="ssh://USER@HOST", nargs=-1)
@click.pass_obj
def upgrade(
    session: Session,
    machines: Sequence[str],
    no_images: bool,
    password_file: str | None,
    force: bool,
    plan: bool,
) -> int:
    steps = _Upgrade(session, machines)
    steps.reach_managers(may_repair=not plan)
    nodes = steps.find_machines()
    if plan:
        for view in nodes:
            steps.print_node(view, "planned")
    elif nodes:
        names = join_names([name_of(view) for view in nodes])
        click.echo(
            f"Backing up the cluster, and then upgrading {names} to {steps.version}", err=True
        )
        unlock_key = _ask_for_unlock_key(session)
        password = read_password(password_file, "password", confirm=True)
        folder = user_config_dir(session.environment) / "backups"
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = folder / f"{time.strftime('%Y%m%d-%H%M%S')}-before-{steps.version}.backup"
        save_backup(session.client, path, password, without_images=no_images)
        steps.prepare_nodes()
        steps.switch_nodes(unlock_key, force=force)
    if plan and nodes:
        # The old managers may be unable to plan the new files.
        for name in list_upgradable(session.client):
            click.echo(f"The add-on {name} is upgraded afterwards.")
        exit_code = EXIT_CHANGES
    else:
        if not steps.skipped:
            click.echo(f"All nodes run {steps.version}.")
        try:
            exit_code = upgrade_addons(session.client, plan=plan)
        except CliError:
            print_warnings(steps.skipped)
            raise
    stop_at(steps.skipped, "Run this command again when they are back, or remove those nodes.")
    return exit_code


def _ask_for_unlock_key(session: Session) -> str:
    """Make sure that the user has the key, because stopped managers can no longer tell it."""
    key = session.client.cluster.unlock_key()
    if key and read_unlock_key() != key:
        raise CliError(
            "The managers lock when they restart, and you haven't given their unlock key. Get it "
            "with `swarmctl swarm unlock-key`, and type it or pass it on stdin."
        )
    return key


class _Upgrade:
    """The steps of an upgrade. Creating it logs in to the machines that the user has named."""

    def __init__(self, session: Session, hosts: Sequence[str]) -> None:
        self.version = software.find_version()
        # These lines name the workers that are down.
        self.skipped: list[str] = []
        self._session, self._client = session, session.client
        self._fleet = Fleet()
        # A failed login is an error only if its node is up.
        self._named, self._failed_logins = self._fleet.survey(
            dict.fromkeys(map(parse_ssh_address, hosts))
        )
        # This has the nodes that are yet to be upgraded.
        self._machine_by_node_id: dict[str, Machine] = {}
        self._name_width = 0
        self._broken_stacks: dict[str, str] = {}

    def reach_managers(self, *, may_repair: bool) -> None:
        """Raise SwarmError unless the managers answer.

        With fewer than three managers, a version that doesn't start takes the quorum with it. Then
        repair the named managers first.
        """
        try:
            self._client.nodes.list()
        except SwarmError as error:
            if isinstance(error, InvalidTokenError) or not (may_repair and self._repair_managers()):
                print_warnings(self._failed_logins)
                raise
        require_admin(self._session)

    def _repair_managers(self) -> bool:
        """Return True if there were stopped managers, which now run this version."""
        session = self._session
        _, token = find_managers(session.environment, session.hosts, session.context)
        ours = [m for m in self._named if token and m.survey.cluster_id == cluster_id_of(token)]
        stopped = [m for m in ours if m.survey.role == "manager" and not m.survey.is_running]
        for machine in stopped:
            stop_at(list(self._check_version(machine.name, machine.survey.version)), UNCHANGED)
        key = read_unlock_key() if any(one.survey.has_lock for one in stopped) else ""
        for machine in stopped:
            print_warnings([f"No manager answers, so {machine.name} is repaired without a backup."])
            problems = self._fleet.run([machine], lambda one: one.install(unlock_key=key))
            stop_at(problems, "Repair that, and run this command again.")
        return bool(stopped)

    def find_machines(self) -> list[api.NodeView]:
        """Return the nodes to upgrade, in order. Raise CliError with all that is in the way."""
        nodes = self._client.nodes.list()
        self._name_width = max(len(name_of(view)) for view in nodes)
        stop_at(
            [p for v in nodes for p in self._check_version(name_of(v), version_of(v))], UNCHANGED
        )
        found, problems = self._match_machines(nodes)
        # The surveys have waited for the last step of an interrupted run.
        nodes = self._client.nodes.list()
        for view in nodes:
            machine = found.get(view.node.id)
            problems += (f"{name_of(view)}: {p}" for p in self._admit_node(view, machine, nodes))
        chosen = [view for view in nodes if view.node.id in self._machine_by_node_id]
        problems += self._find_unmet_preconditions([view for view in nodes if view not in chosen])
        if problems:
            stop_at(self._failed_logins + problems, UNCHANGED)
        print_warnings(self._failed_logins)
        return upgrades.sort_nodes(chosen)

    def _check_version(self, name: str, version: str) -> Iterator[str]:
        return (f"{name}: {problem}" for problem in upgrades.check_versions(version, self.version))

    def _match_machines(
        self, nodes: Sequence[api.NodeView]
    ) -> tuple[dict[str, Machine], list[str]]:
        """Log in to the nodes that may need it. Return machines by node id, and the problems."""
        found: dict[str, Machine] = {}
        problems: list[str] = []
        for machine in self._named:
            if machine.survey.original_id:
                problems.append(f"{machine.address}: {FOREIGN_MACHINE}")
            elif not any(view.node.id == machine.survey.node_id for view in nodes):
                problems.append(f"{machine.address} isn't a node of this cluster.")
            elif (first := found.setdefault(machine.survey.node_id, machine)) is not machine:
                problems.append(f"{first.address} and {machine.address} are the same node.")
        expected = [
            (_parse_label(view), view)
            for view in sorted(nodes, key=name_of)
            if view.node.id not in found and (is_outdated(view, self.version) or not is_up(view))
            if SSH_LABEL in view.node.spec.annotations.labels
        ]
        machines, failed = self._fleet.survey(dict(expected))
        self._failed_logins += failed
        machine_by_address = {machine.address: machine for machine in machines}
        for address, view in expected:
            machine = machine_by_address.get(address)
            if machine and machine.survey.node_id == view.node.id:
                found[view.node.id] = machine
            elif machine and machine.survey.original_id == view.node.id:
                self._failed_logins.append(f"{address}: {FOREIGN_MACHINE}")
            elif machine:
                self._failed_logins.append(
                    f"{address} leads to another machine than the node {name_of(view)}. Correct it "
                    f"with `swarmctl node update --label-add {SSH_LABEL}=ssh://USER@HOST "
                    f"{name_of(view)}`."
                )
        return found, problems

    def _admit_node(
        self, view: api.NodeView, machine: Machine | None, nodes: Sequence[api.NodeView]
    ) -> Iterator[str]:
        """Decide whether to upgrade or skip a node, and yield its problems."""
        if is_up(view) and not is_outdated(view, self.version):
            return
        if not is_up(view) and not (machine and self._needs_repair(view, machine, nodes)):
            self.skipped.append(f"Skipped {name_of(view)}, which is down with {version_of(view)}.")
            return
        if machine is None:
            yield "It has no working SSH address. Add ssh://USER@HOST to this command."
            return
        self._machine_by_node_id[view.node.id] = machine
        yield from admission.check_system(machine.survey)

    def _needs_repair(
        self, view: api.NodeView, machine: Machine, nodes: Sequence[api.NodeView]
    ) -> bool:
        """Return True if a node that is down was named alone, or an upgrade may have broken it."""
        if machine.survey.is_broken or self._named == [machine]:
            return True
        return upgrades.is_half_upgraded(view, machine.survey.version, nodes, self.version)

    def _find_unmet_preconditions(self, nodes: Sequence[api.NodeView]) -> list[str]:
        transfers = [view.transfer for view in self._client.transfers.list()]
        return upgrades.find_unmet_preconditions(
            nodes, transfers if self._machine_by_node_id else ()
        )

    def prepare_nodes(self) -> None:
        machines = self._machine_by_node_id.values()
        for machine in machines:
            label_node(self._session, machine)
        problems = self._fleet.install(machines, "--prepare")
        stop_at(problems, "No node was restarted. Fix that, and run this command again.")

    def switch_nodes(self, unlock_key: str, *, force: bool) -> None:
        # If an earlier run has installed this version somewhere, it may have broken a stack.
        is_strict = not force and upgrades.is_resumed(self._client.nodes.list(), self.version)
        self._broken_stacks = {} if is_strict else list_broken_stacks(self._client)
        print_warnings(
            f"The upgrade won't check stack {name}, which doesn't work already: {why}."
            for name, why in self._broken_stacks.items()
        )
        while True:
            # The leader may have changed, or another manager may have failed.
            nodes = upgrades.sort_nodes(self._client.nodes.list())
            waiting = [view for view in nodes if view.node.id in self._machine_by_node_id]
            if not waiting:
                break
            view = waiting[0]
            if is_up(view):
                advice = f"{_describe_stop(waiting)} Fix that, and run this command again."
                stop_at(self._find_unmet_preconditions(nodes), advice)
                if is_strict:
                    ending = f"{advice} If the stack has failed for another reason, add --force."
                    self._await_stacks(ending)
            machine = self._machine_by_node_id.pop(view.node.id)
            problems = self._fleet.run([machine], partial(self._switch_node, view, unlock_key))
            self.print_node(view, "failed" if problems else "ready")
            again = f"run `swarmctl cluster upgrade {machine.address}`"
            stop_at(problems, f"{_describe_stop(waiting[1:])} Repair {machine.name}, and {again}.")

    def _await_stacks(self, advice: str) -> None:
        """Raise CliError if a stack stays broken. A task that restarts needs only a moment."""
        deadline = time.monotonic() + HANG_TIMEOUT_S
        if broken := self._find_broken_stack():
            click.echo(f"Waiting for {broken}", err=True)
        while broken and time.monotonic() < deadline:
            time.sleep(POLL_S)
            broken = self._find_broken_stack()
        stop_at([f"The new version may have broken {broken}."] if broken else [], advice)

    def _switch_node(self, old: api.NodeView, unlock_key: str, machine: Machine) -> None:
        client, is_manager = self._client, old.HasField("manager")
        before = [view.task for view in client.tasks.list(node_ids=[old.node.id])]
        service_ids = {task.service_id for task in before}

        def find_missing() -> str:
            view = client.nodes.get(old.node.id)
            if not is_up(view) or version_of(view) != self.version:
                return "the node to be ready"
            now = client.tasks.list(service_ids=service_ids) if service_ids else ()
            return join_names(upgrades.list_missing_tasks(before, [one.task for one in now]))

        machine.install(unlock_key=unlock_key if is_manager else "")
        if is_manager:
            wait_for(machine, lambda: "" if machine.has_caught_up() else "the manager to catch up")
        wait_for(machine, find_missing, _STEADY_S)
        now = (view.task for view in client.tasks.list(node_ids=[old.node.id]))
        if broken := join_names(upgrades.list_broken_tasks(before, now)):
            raise CliError(
                f"{broken} failed after the restart. See `swarmctl node ps {machine.name}`. "
                "Make sure that this version isn't the cause, because the next run continues."
            )
        wait_for(machine, self._find_broken_stack)

    def _find_broken_stack(self) -> str:
        """Name a stack that doesn't work, although it did when the upgrade began."""
        found = list_broken_stacks(self._client).items()
        new = (f"stack {name} ({why})" for name, why in found if name not in self._broken_stacks)
        return next(new, "")

    def print_node(self, view: api.NodeView, status: str) -> None:
        change = f"{version_of(view)} -> {self.version}"
        click.echo(f"{name_of(view):<{self._name_width}}   {change}   {status}")


def _parse_label(view: api.NodeView) -> SshAddress:
    try:
        return parse_ssh_address(view.node.spec.annotations.labels[SSH_LABEL])
    except SwarmError as error:
        raise CliError(f"{name_of(view)}: Its label {SSH_LABEL} has an {error.message}") from None


def _describe_stop(waiting: Sequence[api.NodeView]) -> str:
    names = join_names([f"{name_of(view)} ({version_of(view)})" for view in waiting])
    return f"Stopped before upgrading {names}." if names else "Stopped at the last node."
