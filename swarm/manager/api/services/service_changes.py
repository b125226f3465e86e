"""Commit a change of services, for the control API's methods about services and stacks."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.controlapi.data import path_holders
from swarm.manager.core.controlapi.networks import domains
from swarm.manager.core.controlapi.warnings.data_warnings import warn_of_data
from swarm.manager.core.controlapi.warnings.interruptions import warn_of_interruptions
from swarm.manager.core.controlapi.warnings.snapshot_warnings import warn_of_snapshots


class _NotAskedError(Exception):
    """A transaction can be finished only when these nodes have said which paths they have."""

    def __init__(self, questions: Collection[path_holders.Question]) -> None:
        self.paths = sorted({path for one in questions for path in one.paths})
        self.node_ids = {key for one in questions for key in one.node_ids}


@dataclass
class ServiceChanges(ControlRequests):
    node_volumes: NodeVolumes

    async def change_services(
        self,
        caller: api.Caller,
        request_id: str,
        build: Callable[[], api.Transaction],
        defer: Callable[[api.Transaction], api.Transaction] | None = None,
        *,
        dry_run: bool = False,
    ) -> list[str]:
        """Commit a transaction, and return the warnings about its services' data and sites.

        `defer` gets the checked transaction, and returns the one to commit in its place.
        """
        warnings: list[str] = []
        paths_by_node: dict[str, set[str]] | None = None

        def build_and_warn() -> api.Transaction:
            transaction = build()
            questions = path_holders.list_questions(self.store, transaction)
            if questions and paths_by_node is None:
                raise _NotAskedError(questions.values())
            path_holders.record_holders(self.store, transaction, questions, paths_by_node or {})
            warnings[:] = warn_of_data(self.store, transaction)
            warnings.extend(warn_of_snapshots(self.store, transaction))
            # A deferred change stops its whole stack, so no order of updates avoids a gap.
            warnings.extend(() if defer else warn_of_interruptions(self.store, transaction))
            warnings.extend(domains.warn_of_changes(self.store, transaction))
            if defer is None:
                return transaction
            self.check_dry_run(caller, transaction)
            return defer(transaction)

        async def commit() -> None:
            if dry_run:
                self.check_dry_run(caller, build_and_warn())
            else:
                await self.commit(caller, request_id, build_and_warn)

        try:
            await commit()
        except _NotAskedError as asked:
            find = self.node_volumes.find_paths
            paths_by_node = await find(asked.paths, asked.node_ids, needs_content=True)
            await commit()
        return warnings
