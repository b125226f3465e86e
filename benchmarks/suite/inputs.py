"""Generate the inputs from a seed: files, folders, images and Compose projects."""

from __future__ import annotations

import json
import random
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.needs import find_program

BASE = "base:1"
# A file of an image or a project has this size on average.
_FILE_BYTES = 40_000
_APPLETS = "cat cp find head httpd md5sum rm seq sh sleep sync tar true wc yes"


class Inputs:
    """Writes into `folder`, where the commands run."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.folder, self._seed = folder, seed
        self.reseed("")

    def reseed(self, part: str) -> None:
        """Make a part's inputs independent of the parts that ran before it."""
        self.random = random.Random(f"{self._seed} {part}")

    def make_word(self) -> str:
        return f"w{self.random.randbytes(5).hex()}"

    def make_content(self, size: int) -> bytes:
        """Return bytes that gzip halves, as it does those of a usual image."""
        return self.random.randbytes(size // 2).hex().encode()

    def write_file(self, name: str, megabytes: int) -> None:
        with (self.folder / name).open("wb") as file:
            file.writelines(self.make_content(10**6) for _ in range(megabytes))

    def make_tree(self, top: str, megabytes: int) -> list[Entry]:
        """Return the folders `top`/0, `top`/1 and so on, with about 1 MB of files each."""
        entries = [Entry(top)]
        for number in range(megabytes):
            entries.append(Entry(f"{top}/{number}"))
            for _ in range(10**6 // _FILE_BYTES):
                content = self.make_content(self.random.randrange(2 * _FILE_BYTES))
                entries.append(Entry(f"{top}/{number}/{self.make_word()}", content))
        return entries

    def write_tree(self, top: str, megabytes: int) -> int:
        """Write the folders of `make_tree`, and return the number of their files."""
        entries = self.make_tree(top, megabytes)
        for entry in entries:
            if entry.data is None:
                (self.folder / entry.path).mkdir(parents=True)
            else:
                (self.folder / entry.path).write_bytes(entry.data)
        return sum(entry.data is not None for entry in entries)

    def write_image(self, reference: str, megabytes: int) -> None:
        """Write image.tar, with busybox and a tree in /lib."""
        entries = [
            *map(Entry, ("bin", "dev", "etc", "proc", "sys", "tmp")),
            Entry("bin/busybox", find_program("busybox").read_bytes()),
            *(Entry(f"bin/{name}", link="busybox") for name in _APPLETS.split()),
            *self.make_tree("lib", megabytes),
        ]
        write_archive(self.folder / "image.tar", reference, entries, {"Env": ["PATH=/bin"]})

    def make_service(self, replicas: int, **keys: object) -> dict[str, object]:
        """Return a service for a Compose file, which stops at once."""
        words = range(self.random.randrange(2, 10))
        return {
            "image": BASE,
            "command": ["sh", "-c", "trap exit TERM; sleep 99999 & wait"],
            "environment": {self.make_word().upper(): self.make_word() for _ in words},
            # Docker Swarm would otherwise need IPVS, which many test kernels lack.
            "deploy": {"replicas": replicas, "endpoint_mode": "dnsrr"},
        } | keys

    def write_project(self, name: str, **sections: object) -> None:
        (self.folder / name).write_text(json.dumps({"version": "3.8", **sections}, indent=2))
