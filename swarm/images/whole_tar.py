"""Unpacks a tar archive so that an interruption never leaves a part of a file."""

from __future__ import annotations

import os
import tarfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, cast

from swarm.host.whole_files import Jail, open_atomic
from swarm.images.tar_streams import COPY_BYTES


class WholeFilesTar(tarfile.TarFile):
    """Keeps each old file until its new content is complete. Don't delete regular files for it."""

    jail: Jail | None = None
    # Says whether a file must keep its inode, because a container has mounted it.
    is_mounted: Callable[[Path], bool] | None = None
    # If True, a file keeps its extended attributes, such as an access control list.
    keeps_attributes = False

    def makefile(self, tarinfo: tarfile.TarInfo, targetpath: Any) -> None:
        path = Path(targetpath)
        if path.is_char_device() and not path.is_symlink():  # Such as /dev/null.
            super().makefile(tarinfo, targetpath)
            return
        in_place = self.is_mounted is not None and self.is_mounted(path)
        with open_atomic(path, 0o600, in_place=in_place, jail=self.jail) as file:
            self._copy_content(tarinfo, file)
            # tarfile sets these too, but only after programs can see the file.
            with suppress(OSError):
                os.fchown(file.fileno(), tarinfo.uid, tarinfo.gid)
            with suppress(OSError):
                os.fchmod(file.fileno(), tarinfo.mode & 0o777)
            if self.keeps_attributes:
                _copy_attributes(path, file)

    def _copy_content(self, member: tarfile.TarInfo, target: BinaryIO) -> None:
        source = cast("BinaryIO", self.fileobj)
        source.seek(member.offset_data)
        parts = cast("list[tuple[int, int]] | None", member.sparse)
        for start, left in [(0, member.size)] if parts is None else parts:
            target.seek(start)
            while left > 0:
                if not (data := source.read(min(left, COPY_BYTES))):
                    raise tarfile.ReadError("unexpected end of data")
                left -= target.write(data)
        target.truncate(member.size)


def _copy_attributes(old: Path, new: BinaryIO) -> None:
    with suppress(OSError):
        for name in os.listxattr(old, follow_symlinks=False):
            with suppress(OSError):
                os.setxattr(new.fileno(), name, os.getxattr(old, name, follow_symlinks=False))
