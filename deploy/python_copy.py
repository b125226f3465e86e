"""Copy the Python that runs this script into a folder, or update the copy.

A build runs on such a copy, because an upgrade of the system removes the old Python. See
docs/design/upgrades.md. As in dpkg, each file is replaced by a rename, which harms no running
program. No file is removed, because the system's Python may be half uninstalled.

    python3 python_copy.py FOLDER
"""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

PROGRAM = Path(sys.executable).resolve()
LIBRARY = Path(os.__file__).parent
# These folders are large, and swarm imports nothing from them.
UNUSED = ("config-", "idlelib", "site-packages", "test")


def list_files() -> Iterator[tuple[Path, Path]]:
    """Yield the path of each file, and its path in the copy."""
    yield PROGRAM, Path("bin", PROGRAM.name)
    for parent, folders, names in os.walk(LIBRARY):
        folders[:] = [name for name in folders if not name.startswith(UNUSED)]
        for path in (Path(parent, name) for name in names):
            if path.is_file():
                yield path, path.relative_to(LIBRARY.parent.parent)


def is_copied(source: Path, target: Path) -> bool:
    if not target.exists():
        return False
    theirs, ours = source.stat(), target.stat()
    return (theirs.st_size, int(theirs.st_mtime)) == (ours.st_size, int(ours.st_mtime))


def update(folder: Path) -> None:
    changed = [(path, name) for path, name in list_files() if not is_copied(path, folder / name)]
    if not changed:
        return
    staging = folder / "staging"
    try:
        for path, name in changed:
            (staging / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, staging / name)
        # Neither a full disk nor a power cut may leave half a file in the copy.
        subprocess.run(["sync", "-f", staging], check=True)
        for _, name in changed:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (staging / name).replace(folder / name)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


if __name__ == "__main__":
    os.umask(0o022)
    try:
        # Other users must not be able to hold the lock.
        fcntl.flock(os.open(f"{sys.argv[1]}/lock", os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX)
        update(Path(sys.argv[1]))
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"Can't copy {PROGRAM} to {sys.argv[1]}: {error}")
