"""What to do if Raft's log or its snapshots are damaged. See docs/how-to/back-up-and-recover.md."""

from pathlib import Path


def recovery_hint(raft_folder: Path) -> str:
    """Return advice on recovering from a damaged Raft log or snapshot, for error messages."""
    return (
        f"Move {raft_folder} away. On another manager, run `swarmctl node demote` for this "
        "node, start swarmd here, then run `swarmctl node promote`. If most managers are "
        "lost, run `swarmctl init --force-new-cluster` on one that works, or restore a "
        "backup with `swarmctl cluster restore`."
    )
