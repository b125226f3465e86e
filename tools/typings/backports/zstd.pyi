# Pyright checks for the oldest Python, whose backport can't be installed on the newest.
import io
from typing import BinaryIO

class ZstdError(Exception): ...

class ZstdFile(io.BufferedIOBase):
    def __init__(self, file: BinaryIO, /) -> None: ...
