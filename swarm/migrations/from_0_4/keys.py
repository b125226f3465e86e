"""Fill the empty files over which 0.4.0 mounted the keys of a writable folder.

A task that has a key's secret copies it into its volume, as it does any changed file. But the task
of a clone lacks the secret, and a backup of 0.4.0 brings the empty file back.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from os import fsync
from typing import BinaryIO, Protocol

from swarm.model.images.file_trees import BAD_NAME_CHARACTER, Entry
from swarm.model.limits import SECRET_BYTES_END

# The volume's record has this content for such a file.
_KEY = "key"


class Folder(Protocol):
    def open_file(self, name: str, mode: str) -> AbstractContextManager[BinaryIO]: ...


def fill_keys(
    volume: Folder, copied: Sequence[Entry], list_generations: Callable[[], Sequence[Folder]]
) -> None:
    """Give each empty key the content that it has in the volume's other generations.

    `copied` is the volume's record. This call blocks. Raise ValueError if a key stays empty.
    """
    empty = [one.path for one in copied if one.content == _KEY and _read(volume, one.path) == b""]
    generations = list_generations() if empty else ()
    for path in empty:
        found = {data for other in generations if (data := _read(other, path))}
        if len(found) != 1:
            raise ValueError(
                f"It has lost the content of {BAD_NAME_CHARACTER.sub('?', path)[:200]}, which "
                "version 0.4.0 kept elsewhere. Deploy from a checkout that has this file."
            )
        with volume.open_file(path, "wb") as file:
            file.write(*found)
            file.flush()
            fsync(file.fileno())


def _read(folder: Folder, path: str) -> bytes | None:
    with suppress(OSError), folder.open_file(path, "rb") as file:
        return file.read(SECRET_BYTES_END)
    return None
