"""What one node says makes no entry of the log that is too large for the others."""

from collections.abc import Sequence

from swarm.manager.core import effects as fx
from swarm.model.limits import NODE_DESCRIPTION_BYTES_MAX
from swarm.simulation.violation import Violation

# A log entry may hold two node descriptions plus some smaller changes.
_ENTRY_BYTES_MAX = 2 * NODE_DESCRIPTION_BYTES_MAX + (128 << 10)


def check_entries(name: str, effects: Sequence[fx.Effect]) -> None:
    """Check that the manager called `name` appends no oversized log entry."""
    for effect in effects:
        if isinstance(effect, fx.Persist):
            for entry in effect.entries:
                if entry.ByteSize() > _ENTRY_BYTES_MAX:
                    raise Violation(
                        "an entry is small enough for every manager",
                        f"{name} appends entry {entry.index} of {entry.ByteSize()} bytes",
                    )
