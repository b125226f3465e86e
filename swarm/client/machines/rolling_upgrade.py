"""Gives every node this version through SSH, one node at a time.

It stops at the first failure, and no node goes back, because an old version may not read new state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Protocol

from swarm import api
from swarm.client import Client, InvalidTokenError, SwarmError
from swarm.client.endpoints import SshAddress, parse_ssh_address
from swarm.client.machines import admission, software, upgrades
from swarm.client.machines.machine import SSH_LABEL, Machine
from swarm.client.machines.steps import (
    UNCHANGED,
    StepError,
    label_node,
    poll,
    require_admin,
    stop_at,
    wait_for,
)
from swarm.client.machines.upgrades import is_outdated, is_up, name_of, version_of
from swarm.client.operations.waiting.health import list_broken_stacks
from swarm.client.tokens import cluster_id_of
from swarm.model.calls.rejections import FOREIGN_MACHINE
from swarm.model.cluster.features import FEATURE_LEVEL, is_upgrading, needs_upgrade
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.quoting import quote_operand, quote_word
from swarm.model.text import join_names

_STEADY_S = 3.0  # a new agent needs a moment to report the tasks that it has lost
_LEVEL_TIMEOUT_S = 30.0  # enough for an election, and for the leader's conversion
_SKIP_STEPS = (
    "To skip a release, stop swarmd on all nodes, run this release's deploy/install.sh on each, "
    "and run this command again. See docs/how-to/upgrade.md."
)


class Operator(Protocol):
    """The caller's side of an upgrade. It runs steps on machines, and talks to the user."""

    def survey(self, addresses: Iterable[SshAddress]) -> tuple[list[Machine], list[str]]: ...
    def run(self, machines: Iterable[Machine], step: Callable[[Machine], object]) -> list[str]: ...
    def install(self, machines: Iterable[Machine], *flags: str) -> list[str]: ...
    def ask_for_unlock_key(self) -> str: ...
    def on_warnings(self, warnings: Iterable[str]) -> None: ...
    def on_waiting(self, text: str) -> None: ...
    def on_node(self, line: str) -> None: ...


class RollingUpgrade:
    """The steps of an upgrade. Creating it logs in to the machines that the user has named."""

    def __init__(self, client: Client, hosts: Sequence[str], operator: Operator) -> None:
        self.version = software.find_version()
        # These lines name the workers that are down.
        self.skipped: list[str] = []
        self._client, self._operator = client, operator
        # A failed login is an error only if its node is up.
        self._named, self._failed_logins = self._operator.survey(
            dict.fromkeys(map(parse_ssh_address, hosts))
        )
        # This has the nodes that are yet to be upgraded.
        self._machine_by_node_id: dict[str, Machine] = {}
        self._name_width = 0
        self._broken_stacks: dict[str, str] = {}

    def reach_managers(self, token: api.Credentials | None) -> None:
        """Raise SwarmError unless the managers answer.

        With fewer than three managers, a version that doesn't start takes the quorum with it. Then
        repair the named managers first, if they belong to the cluster of `token`.
        """
        try:
            self._client.nodes.list()
        except SwarmError as error:
            if isinstance(error, InvalidTokenError) or not self._repair_managers(token):
                self._operator.on_warnings(self._failed_logins)
                raise
        require_admin(self._client)

    def _repair_managers(self, token: api.Credentials | None) -> bool:
        """Return True if there were stopped managers, which now run this version."""
        ours = [m for m in self._named if token and m.survey.cluster_id == cluster_id_of(token)]
        stopped = [m for m in ours if m.survey.role == "manager" and not m.survey.is_running]
        self._check_versions([(one.name, one.survey.version, FEATURE_LEVEL) for one in stopped])
        key = (
            self._operator.ask_for_unlock_key()
            if any(one.survey.has_lock for one in stopped)
            else ""
        )
        for machine in stopped:
            self._operator.on_warnings(
                [f"No manager answers, so {machine.name} is repaired without a backup."]
            )
            problems = self._operator.run([machine], lambda one: one.install(unlock_key=key))
            stop_at(problems, "Repair that, and run this command again.")
        return bool(stopped)

    def find_machines(self) -> list[api.NodeView]:
        """Return the nodes to upgrade, in order. Raise StepError with all that is in the way."""
        nodes = self._client.nodes.list()
        self._name_width = max(len(name_of(view)) for view in nodes)
        self._check_versions(
            [(name_of(v), version_of(v), v.node.description.engine.feature_level) for v in nodes]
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
        self._operator.on_warnings(self._failed_logins)
        return upgrades.sort_nodes(chosen)

    def _check_versions(self, nodes: Sequence[tuple[str, str, int]]) -> None:
        """Raise StepError unless each (name, version, level) can get this version."""
        problems = [
            f"{name}: {problem}"
            for name, old, level in nodes
            for problem in upgrades.check_versions(old, self.version, level)
        ]
        skips = any(upgrades.skips_release(old, self.version, level) for _, old, level in nodes)
        stop_at(problems, f"{UNCHANGED} {_SKIP_STEPS}" if skips else UNCHANGED)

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
        machines, failed = self._operator.survey(dict(expected))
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
                    f"{quote_operand(name_of(view))}`."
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
            label_node(self._client, machine)
        problems = self._operator.install(machines, "--prepare")
        stop_at(problems, "No node was restarted. Fix that, and run this command again.")

    def switch_nodes(self, unlock_key: str, *, force: bool) -> None:
        # If an earlier run has installed this version somewhere, it may have broken a stack.
        is_strict = not force and upgrades.is_resumed(self._client.nodes.list(), self.version)
        self._broken_stacks = {} if is_strict else list_broken_stacks(self._client)
        self._operator.on_warnings(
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
            problems = self._operator.run([machine], partial(self._switch_node, view, unlock_key))
            self.report_node(view, "failed" if problems else "ready")
            again = f"run `swarmctl cluster upgrade {quote_word(str(machine.address))}`"
            stop_at(problems, f"{_describe_stop(waiting[1:])} Repair {machine.name}, and {again}.")

    def await_feature_level(self) -> None:
        """Raise StepError unless the leader converts the stored data, once all nodes allow that."""
        if any(needs_upgrade(view.node) and not is_up(view) for view in self._client.nodes.list()):
            return

        def find_obstacle() -> str:
            cluster = self._client.cluster.get().cluster
            unknown = "Read `journalctl -u swarmd` on the leader."
            return (cluster.level_obstacle or unknown) if is_upgrading(cluster) else ""

        if obstacle := poll(find_obstacle, _LEVEL_TIMEOUT_S):
            raise StepError(
                "The managers haven't converted the cluster's data, so new features stay off. "
                + obstacle
            )

    def _await_stacks(self, advice: str) -> None:
        """Raise StepError if a stack stays broken. A task that restarts needs only a moment."""
        if broken := self._find_broken_stack():
            self._operator.on_waiting(f"Waiting for {broken}")
            broken = poll(self._find_broken_stack, HANG_TIMEOUT_S)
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
            raise StepError(
                f"{broken} failed after the restart. See `swarmctl node ps "
                f"{quote_operand(machine.name)}`. Make sure that this version "
                "isn't the cause, because the next run continues."
            )
        wait_for(machine, self._find_broken_stack)

    def _find_broken_stack(self) -> str:
        """Name a stack that doesn't work, although it did when the upgrade began."""
        found = list_broken_stacks(self._client).items()
        new = (f"stack {name} ({why})" for name, why in found if name not in self._broken_stacks)
        return next(new, "")

    def report_node(self, view: api.NodeView, status: str) -> None:
        change = f"{version_of(view)} -> {self.version}"
        self._operator.on_node(f"{name_of(view):<{self._name_width}}   {change}   {status}")


def _parse_label(view: api.NodeView) -> SshAddress:
    try:
        return parse_ssh_address(view.node.spec.annotations.labels[SSH_LABEL])
    except SwarmError as error:
        raise StepError(f"{name_of(view)}: Its label {SSH_LABEL} has an {error.message}") from None


def _describe_stop(waiting: Sequence[api.NodeView]) -> str:
    names = join_names([f"{name_of(view)} ({version_of(view)})" for view in waiting])
    return f"Stopped before upgrading {names}." if names else "Stopped at the last node."
