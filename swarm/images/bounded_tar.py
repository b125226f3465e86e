"""A tar reader whose memory use doesn't depend on what an archive's headers claim."""

from __future__ import annotations

import tarfile
from typing import IO, Any

from swarm.model.images.tar_limits import TAR_HEADER_BYTES_MAX, TAR_HEADERS_BYTES_MAX

# tarfile copies the global PAX records into every later member. `git archive` writes one record.
_GLOBAL_RECORDS_MAX = 16


class BoundedTarFile(tarfile.TarFile):
    """Raises TarError if one member's headers, or all headers together, are too large.

    tarfile reads long names, PAX records and the maps of sparse files into memory, and keeps them.
    """

    headers_bytes_left = TAR_HEADERS_BYTES_MAX
    # tarfile takes a damaged header for the archive's end.
    refuses_damaged_header = False
    # If True, the data may end before any header. The reader must then check each content's length.
    may_end_early = False

    def next(self) -> tarfile.TarInfo | None:
        file: Any = self.fileobj
        headers = _HeaderReader(file)
        self.fileobj: Any = headers
        try:
            member = super().next()
        except tarfile.ReadError:
            if headers.has_data or not self.may_end_early:
                raise
            member = None
        finally:
            self.fileobj = file
        self.headers_bytes_left -= headers.read_bytes
        if self.headers_bytes_left < 0 or len(self.pax_headers) > _GLOBAL_RECORDS_MAX:
            raise tarfile.TarError("the archive has too many files or headers")
        if member is not None and member.size < 0:
            raise tarfile.TarError("a file in the archive has a negative size")
        if member is None and self.refuses_damaged_header and any(headers.last_read):
            raise tarfile.ReadError("the archive is cut off or damaged")
        return member


class StrictTarFile(BoundedTarFile):
    refuses_damaged_header = True


class LayerTarFile(BoundedTarFile):
    """Accepts a layer without any bytes, or without padding after its last file, as Docker does."""

    may_end_early = True


class _HeaderReader:
    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.seek, self.tell = file.seek, file.tell
        self.read_bytes = 0
        self.last_read = b""
        self.has_data = False

    def read(self, size: int) -> bytes:
        self.read_bytes += size
        if size < 0 or self.read_bytes > TAR_HEADER_BYTES_MAX:
            raise tarfile.TarError(f"a header in it says that it has {self.read_bytes} bytes")
        self.last_read = self._file.read(size)
        self.has_data |= bool(self.last_read)
        return self.last_read
