"""Checks users' rights and the audit log. It shares no code with the managers' checks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from simulator.invariants.mirror import Mirror, split_transactions
from simulator.invariants.rights import may_write, needs_host_access, owns
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import Store, StoreChange, StoreObject
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.model.stacks.stacks import STACK_LABEL

# The ids of the team's requests are TEAM.USER.NUMBER, and its services have this label.
TEAM = "team"
STACKS = ("shop", "pr-1", "bank")


class AccessInvariants:
    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # Only the users who have a token are listed.
        self._user_by_name: dict[str, api.UserSpec] = {}
        # The service id and number of each revision by a deployer without host access.
        self._confined: set[tuple[str, int]] = set()
        # The mirror lacks the revisions that earlier transactions of the same entry have written.
        self._stack_by_revision: dict[tuple[str, int], str] = {}

    def before_entry(
        self, changes: Sequence[StoreChange], effects: Iterable[tuple[str, int]]
    ) -> None:
        request_by_version = {version: request_id for request_id, version in effects}
        for made in split_transactions(changes):
            team, name, *_ = *request_by_version.get(made[0].store_version, "").split("."), ""
            for change in made:
                if team == TEAM and name != "root":
                    self._check_change(name, change)
                if isinstance(row := change.new, api.ServiceRevision):
                    stack = row.spec.annotations.labels.get(STACK_LABEL, "no stack")
                    self._stack_by_revision[row.service_id, row.revision] = stack
                if isinstance(user := change.row, api.User):
                    self._user_by_name.pop(user.spec.annotations.name, None)
                    if change.new is not None and user.tokens:
                        self._user_by_name[user.spec.annotations.name] = user.spec

    def _check_change(self, name: str, change: StoreChange) -> None:
        user = self._user_by_name.get(name)
        if user is None:
            raise Violation("a revoked user changes nothing", f"{name} at {change.store_version}")
        for row in (change.old, change.new):
            stack = self._stack_of(row, is_new=row is change.new)
            is_own = stack is None or owns(user, stack)
            if not is_own or user.role != api.USER_ROLE_DEPLOYER:
                raise Violation("a user changes only own stacks", f"{name} changes {stack}")
        if isinstance(row := change.new, api.ServiceRevision) and not user.host_access:
            self._confined.add((row.service_id, row.revision))
            if needs_host_access(row.spec):
                raise Violation("a deployer gets no host access", f"{name} writes {row.id}")
        if isinstance(row := change.new, api.ServiceRevision) and not may_write(user, row.spec):
            raise Violation("a forbidden request is refused", f"{name} writes {row.id}")

    def _stack_of(self, row: StoreObject | None, *, is_new: bool) -> str | None:
        """Return a row's stack, or None if another row of the transaction decides."""
        match row:
            case api.Release():
                return row.stack
            case api.Dataset() if row.owner.is_stack:  # A release asks for its snapshot.
                return row.owner.name
            case api.ServiceRevision() if is_new:
                return row.spec.annotations.labels[STACK_LABEL]
            case api.Service() if not is_new:
                return self._stack_by_revision[row.id, row.revision]
            case api.Service() | api.ServiceRevision() | None:
                return None
            case _:
                return "no stack"

    def _check_domains(self) -> None:
        owner_by_domain: dict[str, str] = {}
        for service in self._mirror.services.values():
            for name in (
                domain.name + domain.path for domain in self._mirror.spec_of(service).domains
            ):
                if (owner := owner_by_domain.setdefault(name, service.name)) != service.name:
                    detail = f"{owner} and {service.name} have {name}"
                    raise Violation("a domain belongs to one service", detail)

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        if any(isinstance(change.new, api.ServiceRevision) for change in changes):
            self._check_domains()
        for task in (change.new for change in changes if isinstance(change.new, api.Task)):
            nodes = self._mirror.nodes.get(task.node_id, ())
            is_bare = nodes and all(n.description.engine.runtime == PROCESS_RUNTIME for n in nodes)
            if is_bare and (task.service_id, task.revision) in self._confined:
                raise Violation(
                    "a deployer's task runs only in a container", f"{task.id} is on {task.node_id}"
                )


def check_audit_log(store: Store, accepted_requests: Iterable[str]) -> None:
    """Check that the users' records are those of their accepted requests, in the same order."""
    parts = (request_id.split(".") for request_id in accepted_requests)
    expected = [words[1] for words in parts if words[0] == TEAM and words[1] != "root"]
    records = (stored.to_message() for stored in store.audit.all_records())
    callers = (record.caller for record in records if not record.start_number)
    recorded = [caller.who for caller in callers if caller.user_id]
    if recorded != expected:
        raise Violation("each change has one audit record", f"{recorded} instead of {expected}")
