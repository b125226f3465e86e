"""Compute the digest of everything that determines a build (decision 44)."""

from __future__ import annotations

import hashlib
import json
import stat
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.client.operations.builds import BuildSource, context_error
from swarm.images.context_sources import ContextSources


@dataclass(frozen=True, slots=True)
class ContextDigests:
    """Digests of a Dockerfile with the files that it names, and with its whole context.

    They cover names, modes and contents. A fresh clone in another folder has the same digests,
    because they leave out times and owners.
    """

    named_files: str
    all_files: str


def digest_context(source: BuildSource) -> ContextDigests:
    """Read the files of a build context. Raise SwarmError if one is unreadable."""
    sources = ContextSources(source.instructions)
    named, every = hashlib.sha256(), hashlib.sha256()
    follows_link = False
    for digest in (named, every):
        digest.update(hashlib.sha256(source.text).digest())
    for path, name in source.walk_context():
        mode, content = _read_entry(path)
        entry = json.dumps([name, mode, content]).encode()
        every.update(entry)
        if sources.includes(name):
            named.update(entry)
        follows_link |= stat.S_ISLNK(mode) and sources.may_follow(name)
    # The prefix keeps the two digests apart if the Dockerfile names every file.
    all_files = f"all {every.hexdigest()}"
    return ContextDigests(all_files if follows_link else named.hexdigest(), all_files)


def digest_build(
    context_digest: str, settings: api.BuildSettings, image_id_by_base: Mapping[str, str]
) -> str:
    """Return the digest of a build's inputs. Bases that the cluster lacks have the id "".

    As in Docker's cache, the content of a secret doesn't count. Anyone who can list images could
    otherwise check guesses against the digest.
    """
    inputs = {
        "context": context_digest,
        "arguments": dict(settings.build_args),
        "labels": dict(settings.labels),
        "target": settings.target,
        "platform": settings.platform,
        "secrets": sorted(settings.secrets),
        "bases": dict(image_id_by_base),
    }
    return hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()


def _read_entry(path: Path) -> tuple[int, str]:
    """Return a file's mode, and the digest of its content or the target of its link."""
    try:
        mode = path.lstat().st_mode
        if stat.S_ISLNK(mode):
            return stat.S_IFLNK, str(path.readlink())
        if not stat.S_ISREG(mode):
            return mode, ""
        with path.open("rb") as file:
            return mode, hashlib.file_digest(file, "sha256").hexdigest()
    except OSError as error:
        raise context_error(path, error) from None
