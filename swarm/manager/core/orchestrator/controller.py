"""The interface of the reconciler's steps that keep track of their own work."""

from enum import Enum, auto

from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import StoreChange, StoreObject, View


class Stage(Enum):
    """The point of a pass at which a controller runs."""

    BEFORE_ORCHESTRATORS = auto()
    AFTER_ORCHESTRATORS = auto()
    AFTER_SCHEDULER = auto()


class Controller:
    """Watches the store for one term, and adds changes to passes. The defaults do nothing."""

    def start(self, view: View) -> None:
        """Read the tables that `load_row` doesn't cover."""

    def load_row(self, row: StoreObject, view: View, now: float, /) -> None:
        """Note a stored node, service or task. They come in this order, before the first pass."""

    def ingest_change(self, change: StoreChange, view: View, now: float, /) -> None:
        """Note a committed change. Changes also arrive while rows are being loaded."""

    def retry_row(self, row: StoreObject, view: View, /) -> None:
        """Note that a pass's write of this row was rejected or dropped."""

    def clock_stepped(self) -> None:
        """Note that the wall clock has jumped."""

    def run_pass(self, ctx: PassContext) -> None:
        """Add a limited number of changes to `ctx.draft`."""

    def next_wakeup(self, ctx: PassContext) -> float | None:
        """Return the monotonic time at which another pass is needed, even if nothing changes."""
