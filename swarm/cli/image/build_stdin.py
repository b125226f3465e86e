"""`swarmctl build -`: what is piped in is a Dockerfile, or a tar archive with one in it."""

from __future__ import annotations

import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from swarm import api
from swarm.build.archives import UnusableArchive, unpack
from swarm.cli import regular_file
from swarm.cli.framework.errors import CliError
from swarm.cli.image.build import build_image
from swarm.client import Client


def build_from_stdin(
    client: Client, settings: api.BuildSettings, file: str | None, *, quiet: bool
) -> api.Image:
    """Build from a Dockerfile or a tar archive on stdin. `file` names the archive's Dockerfile."""
    if file == "-":
        raise CliError("invalid argument: can't use stdin for both build context and dockerfile")
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile() as given:
        shutil.copyfileobj(sys.stdin.buffer, given)
        given.seek(0)
        is_archive = tarfile.is_tarfile(given)
        given.seek(0)
        if is_archive:
            try:
                unpack(given, Path(folder))
            except (UnusableArchive, OSError) as error:
                raise CliError(f"The archive on stdin can't be unpacked: {error}") from None
            dockerfile = str(Path(folder, file or "Dockerfile"))
            return build_image(client, settings, Path(folder), dockerfile, quiet=quiet)
        try:
            text = regular_file.read_all(given).decode(errors="replace")
        except OSError as error:
            raise CliError(f"failed to read dockerfile: {error.strerror}") from None
        return build_image(client, settings, Path(folder), "-", inline=text, quiet=quiet)
