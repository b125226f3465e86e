"""Picks seeds that change with every version of the source tree but stay the same on a rerun."""

from __future__ import annotations

import hashlib
import os
import subprocess
from pathlib import Path

COUNT = 240
# The default suite runs this many of the seeds, and the long suite runs the rest.
DEFAULT_COUNT = 20
CHUNK = 20


def first_new_seed() -> int:
    """Return SIM_SEED_START if it is set, or else a seed derived from the Git tree."""
    given = os.environ.get("SIM_SEED_START")
    if given:
        return int(given)
    folder = Path(__file__).parent
    tree = subprocess.run(
        ["git", "rev-parse", "HEAD^{tree}"], cwd=folder, capture_output=True, text=True, check=False
    ).stdout.strip()
    digest = hashlib.sha256(tree.encode()).digest()
    return 1_000_000 + int.from_bytes(digest[:4], "big")
