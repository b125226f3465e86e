"""Unpacks a tar archive so that an interruption never leaves a part of a file."""

from __future__ import annotations

import os
import stat
import tarfile
from collections.abc import Callable
from contextlib import suppress
from typing import Any, BinaryIO, cast

from swarm.host.whole_files import Jail, open_atomic
from swarm.images.tar_streams import COPY_BYTES

_WRITEBACK_BYTES = 8 << 20  # The fsync of a file that replaces another waits for about this much.


class WholeFilesTar(tarfile.TarFile):
    """Keeps each old file until its new content is complete. Don't delete regular files for it."""

    jail: Jail | None = None
    # Says whether a file must keep its inode, because a container has mounted it.
    is_mounted: Callable[[str], bool] | None = None
    # If True, a file keeps its extended attributes, such as an access control list.
    keeps_attributes = False

    def makefile(self, tarinfo: tarfile.TarInfo, targetpath: Any) -> None:
        path = str(targetpath)
        try:
            old_mode = os.lstat(path).st_mode
        except OSError:
            old_mode = 0
        if stat.S_ISCHR(old_mode):  # Such as /dev/null.
            super().makefile(tarinfo, targetpath)
            return
        in_place = self.is_mounted is not None and self.is_mounted(path)
        with open_atomic(path, 0o600, in_place=in_place, jail=self.jail) as file:
            self._copy_content(tarinfo, file, will_sync=bool(old_mode))
            # tarfile sets these too, but only after programs can see the file.
            with suppress(OSError):
                os.fchown(file.fileno(), tarinfo.uid, tarinfo.gid)
            with suppress(OSError):
                os.fchmod(file.fileno(), tarinfo.mode & 0o777)
            if self.keeps_attributes and old_mode:
                _copy_attributes(path, file)

    def _copy_content(self, member: tarfile.TarInfo, target: BinaryIO, *, will_sync: bool) -> None:
        source = cast("BinaryIO", self.fileobj)
        source.seek(member.offset_data)
        parts = cast("list[tuple[int, int]] | None", member.sparse)
        unwritten = 0
        for start, left in [(0, member.size)] if parts is None else parts:
            if parts is not None:
                target.seek(start)
            while left > 0:
                if not (data := source.read(min(left, COPY_BYTES))):
                    raise tarfile.ReadError("unexpected end of data")
                left -= target.write(data)
                if will_sync and (unwritten := unwritten + len(data)) >= _WRITEBACK_BYTES:
                    _start_writeback(target, unwritten)
                    unwritten = 0
        if parts is not None:
            target.truncate(member.size)


def _start_writeback(file: BinaryIO, size: int) -> None:
    """Let the disk write the last bytes now. sync_file_range(2) has no effect on overlayfs."""
    with suppress(OSError, AttributeError):
        os.posix_fadvise(file.fileno(), file.tell() - size, size, os.POSIX_FADV_DONTNEED)


def _copy_attributes(old: str, new: BinaryIO) -> None:
    with suppress(OSError):
        for name in os.listxattr(old, follow_symlinks=False):
            with suppress(OSError):
                os.setxattr(new.fileno(), name, os.getxattr(old, name, follow_symlinks=False))
