"""Reads the cases of cases.toml, and builds them with any client that has Docker's commands."""

from __future__ import annotations

import shlex
import subprocess
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.builds.contents import Contents, read_contents
from tests.support.images.debian import write_debian_image
from tests.support.needs import find_program

# A client runs `docker` or `swarmctl` with these words.
Client = Callable[..., subprocess.CompletedProcess[str]]
# A string is a shell command in the context. In a table, `flags` replaces the build's flags, and
# `moving` names the image that gets the tag "moving".
Change = str | dict[str, str]

_COMMON_SETUP = (
    "mkdir -p src/deep; for f in main lock src/a.txt src/deep/b.md; do echo $f >$f; done"
)
_REPRODUCIBLE_TAR = "export TAR_OPTIONS='--sort=name --mtime=@0 --owner=:12 --group=:34'"
# Builds reach no package index. These scripts read and write the same places as the real tools.
_SCRIPT_BY_TOOL = {
    "uv": "mkdir .venv; cat pyproject.toml uv.lock | tee /root/.cache/uv/wheel >.venv/installed",
    "npm": "mkdir node_modules; cat package*.json | tee /root/.npm/tarball >node_modules/installed",
    "go": "[ $1 != mod ] || exec cp go.sum /go/pkg/mod; echo $GOARCH | cat - /go/*/*/* *.go >$3",
}


class CommandError(Exception):
    """A client has exited with an error. The message is its output."""


@dataclass(frozen=True)
class Case:
    """A Dockerfile that is built after `setup`, and again after each change."""

    dockerfile: str
    changes: Sequence[Change]
    setup: Change = ""
    flags: str = ""
    # If True, the BuildKit in Docker 20.10 would fail or build another image.
    needs_current_builder: bool = False
    # These differences of Docker 20.10 can't be seen in a Dockerfile, so we can't refuse them.
    old_builder_has: Contents = field(default_factory=dict)

    def build_all(self, client: Client, folder: Path, url: str) -> Iterator[Contents]:
        """Yield the image of each build. `url` serves the empty `folder`, and replaces {url}."""
        context, archive, flags = folder / "context", folder / "image.tar", self.flags
        context.mkdir()
        (context / "Dockerfile").write_text(self.dockerfile)
        _run_shell(_COMMON_SETUP, context)
        for change in (self.setup, *self.changes):
            if isinstance(change, str):
                _run_shell(change, context)
            elif "moving" in change:
                _run_client(client, "image", "tag", change["moving"], "moving")
            else:
                flags = change["flags"]
            with chdir(context):
                _run_client(client, "build", "-t", "app", *shlex.split(flags.format(url=url)), ".")
            _run_client(client, "image", "save", "-o", str(archive), "app")
            contents = read_contents(archive)
            archive.unlink()
            yield contents


CASES = {
    name: Case(**fields)
    for name, fields in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()
}


def load_bases(client: Client, folder: Path) -> None:
    """Load `debian` with a real Python, and three tags of `base` with busybox."""
    write_debian_image(folder / "debian.tar", "debian:latest")
    _write_base(folder, "latest")
    _write_base(folder, "2")
    _write_base(folder, "onbuild", OnBuild=["COPY main /", "RUN cp /main /seen", "ENV ON=1"])
    for archive in sorted(folder.glob("*.tar")):
        _run_client(client, "image", "load", "-i", str(archive))
        archive.unlink()


def _write_base(folder: Path, tag: str, **settings: object) -> None:
    busybox = find_program("busybox")
    applets = subprocess.check_output([busybox, "--list"], text=True).split()
    text_by_path = {
        "version": tag,
        "etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n",
        "etc/group": "root:x:0:\napp:x:1001:\nstaff:x:50:app\n",
        **{f"bin/{tool}": f"#!/bin/sh -e\n{script}\n" for tool, script in _SCRIPT_BY_TOOL.items()},
    }
    entries = [
        *map(Entry, ("bin", "dev", "etc", "proc", "root", "run", "sys")),
        Entry("tmp", mode=0o1777),
        Entry("bin/busybox", busybox.read_bytes()),
        *(Entry(f"bin/{name}", link="busybox") for name in applets if name != "busybox"),
        *(Entry(path, text.encode()) for path, text in text_by_path.items()),
    ]
    config = {"Env": ["PATH=/bin"], "Cmd": ["sh"], "Labels": {"base": tag}, **settings}
    write_archive(folder / f"{tag}.tar", f"base:{tag}", entries, config)


def _run_shell(command: str, folder: Path) -> None:
    script = f"{_REPRODUCIBLE_TAR}\n{command}"
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, stdout=subprocess.DEVNULL)


def _run_client(client: Client, *words: str) -> None:
    done = client(*words)
    if done.returncode:
        raise CommandError(f"{shlex.join(words)}: {done.stdout}{done.stderr}")
