"""Move the log of a task that 0.4.0 or 0.5.0 has started to the folder that outlives the task.

Its monitor keeps running, and keeps rotating `log` to `log.1` and `log.2` in the task's directory.
The records have today's format.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def adopt_log(task_folder: Path, log_folder: Path) -> None:
    """Link each file that isn't a segment yet as the next one. Call this while the task exists."""
    newest = task_folder / "log"
    if not newest.exists():
        return
    # If the monitor rotates its files meanwhile, the next call continues.
    with suppress(OSError):
        rotated = sorted(task_folder.glob("log.[0-9]*"), key=lambda path: -int(path.suffix[1:]))
        for path in (*rotated, newest):
            if path.stat().st_nlink == 1:
                numbers = (int(one.name) for one in log_folder.iterdir() if one.name.isdecimal())
                os.link(path, log_folder / str(max(numbers, default=-1) + 1))
            if path != newest:
                path.unlink()  # Otherwise it would be linked again after its segment has expired.
