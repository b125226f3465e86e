"""Contexts: clusters by name, each with its managers' addresses and a certificate for them.

One is a folder in `~/.swarm/contexts`, with copies of the certificate's files.
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from swarm.cli.client.endpoints import CA_FILE, CERT_FILE, KEY_FILE, user_config_dir
from swarm.cli.framework.errors import CliError
from swarm.cli.regular_file import write_atomically

DEFAULT = "default"
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.+-]+")
_META = "context.json"


@dataclass(frozen=True)
class Context:
    """`files`: those of its certificate, by the names that they have in a folder."""

    name: str
    description: str
    hosts: tuple[str, ...]
    files: Mapping[str, str]


def current_name(environment: Mapping[str, str]) -> str:
    """SWARM_HOST goes before SWARM_CONTEXT, and that before what was chosen with `context use`."""
    if environment.get("SWARM_HOST"):
        return DEFAULT
    if named := environment.get("SWARM_CONTEXT"):
        return named
    try:
        return _current_file(environment).read_text().strip() or DEFAULT
    except OSError:
        return DEFAULT


def load(environment: Mapping[str, str], name: str) -> Context:
    """Raises CliError."""
    folder = _contexts_dir(environment) / name
    try:
        if not _NAME.fullmatch(name):
            raise FileNotFoundError
        meta = cast("Mapping[str, Any]", json.loads((folder / _META).read_bytes()))
    except (OSError, ValueError):
        raise CliError(
            f'context "{name}": context not found. List contexts with `swarmctl context ls`, '
            "or return to the default with `swarmctl context use default`."
        ) from None
    files = (folder / file for file in (CA_FILE, CERT_FILE, KEY_FILE))
    return Context(
        name,
        str(meta.get("description", "")),
        tuple(map(str, meta.get("hosts", ()))),
        {file.name: str(file) for file in files if file.exists()},
    )


def list_names(environment: Mapping[str, str]) -> list[str]:
    return sorted(path.parent.name for path in _contexts_dir(environment).glob(f"*/{_META}"))


def create(
    environment: Mapping[str, str],
    name: str,
    description: str,
    hosts: Sequence[str],
    files: Mapping[str, str],
) -> None:
    """`files` as in a Context; they are copied. Raises CliError."""
    if name == DEFAULT:
        raise CliError('"default" is a reserved context name')
    if not _NAME.fullmatch(name):
        raise CliError(
            f'context name "{name}" is invalid, names are validated against regexp '
            f'"^{_NAME.pattern}$"'
        )
    if name in list_names(environment):
        raise CliError(f'context "{name}" already exists')
    try:
        contents = {file: Path(path).read_bytes() for file, path in files.items()}
        folder = _contexts_dir(environment) / name
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise CliError(f"{error.filename}: {error.strerror}") from error
    for file, content in contents.items():
        write_atomically(folder / file, content, 0o600)
    meta = {"description": description, "hosts": list(hosts)}
    write_atomically(folder / _META, json.dumps(meta).encode(), 0o600)


def use(environment: Mapping[str, str], name: str) -> None:
    """Raises CliError."""
    if name == DEFAULT:
        _current_file(environment).unlink(missing_ok=True)
        return
    load(environment, name)
    write_atomically(_current_file(environment), name.encode(), 0o600)


def remove(environment: Mapping[str, str], name: str, *, force: bool) -> None:
    """Raises CliError."""
    if name == DEFAULT:
        raise CliError('context "default" cannot be removed')
    if name not in list_names(environment):
        raise CliError(f'context "{name}" does not exist', 0 if force else 1)
    if name == current_name(environment):
        if not force:
            raise CliError(f'context "{name}" is in use, set -f flag to force remove')
        use(environment, DEFAULT)
    shutil.rmtree(_contexts_dir(environment) / name)


def _contexts_dir(environment: Mapping[str, str]) -> Path:
    return user_config_dir(environment) / "contexts"


def _current_file(environment: Mapping[str, str]) -> Path:
    return user_config_dir(environment) / "current-context"
