"""Read and change a folder in which containers can replace any path with a link meanwhile.

Names are relative to the folder. No link is followed, and no device or pipe is opened.
"""

from __future__ import annotations

import errno
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO, cast

from swarm.worker.runtime.rootfs import open_without_links


class LiveFolder:
    """The paths that the methods yield are valid until their block ends. They raise OSError."""

    def __init__(self, root: Path) -> None:
        self.root = root

    @contextmanager
    def pin(self, name: str) -> Generator[Path | None]:
        """Yield a path that stays with a file or folder, or None for a link or a missing name."""
        with ExitStack() as opened:
            try:
                pinned = open_without_links(self.root, Path(name), opened)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                    raise
                pinned = None
            yield pinned

    def is_folder(self, name: str) -> bool:
        with self.pin(name) as pinned:
            return pinned is not None and pinned.is_dir()

    @contextmanager
    def open_file(self, name: str, mode: str) -> Generator[BinaryIO]:
        """Open a regular file that exists."""
        with self.pin(name) as pinned:
            if pinned is None or not pinned.is_file():
                raise FileNotFoundError(errno.ENOENT, f"{name} is no file")
            with pinned.open(mode) as file:
                yield cast("BinaryIO", file)

    @contextmanager
    def locate(self, name: str) -> Generator[Path]:
        """Yield a path in which only the last part can be a link, or be missing."""
        with ExitStack() as opened:
            yield open_without_links(self.root, Path(name).parent, opened) / Path(name).name
