"""Parsers for the `--secret` and `--config` flags.

Syntax and error messages follow opts/swarmopts/secret.go and config.go in docker/cli.
"""

from __future__ import annotations

from swarm import api
from swarm.cli.service.values import comma_separated
from swarm.model.services import defaults


def parse_secret(text: str) -> api.SecretReference:
    """Parse "NAME" or "source=NAME,target=FILE,uid=1,gid=1,mode=0400", or raise ValueError."""
    name, file = _parse_reference("secret", text)
    return api.SecretReference(secret_name=name, file=file)


def parse_config(text: str) -> api.ConfigReference:
    """Parse "NAME" or "source=NAME,target=/FILE,uid=1,gid=1,mode=0400", or raise ValueError."""
    name, file = _parse_reference("config", text)
    return api.ConfigReference(config_name=name, file=file)


def _parse_reference(noun: str, text: str) -> tuple[str, api.FileTarget]:
    fields = comma_separated(text)
    file = api.FileTarget(mode=defaults.FILE_MODE)
    name = ""
    for field in fields:
        key, equals, value = field.partition("=")
        if not equals and len(fields) == 1:
            name = field
            break
        if not equals:
            raise ValueError(f"invalid field '{field}' must be a key=value pair")
        match key.strip().lower():
            case "source" | "src":
                name = value
            case "target":
                file.name = value
            case "uid":
                file.uid = _parse_id(key, value)
            case "gid":
                file.gid = _parse_id(key, value)
            case "mode":
                file.mode = _parse_mode(value)
            case _:
                raise ValueError(f"invalid field in {noun} request: {key}")
    if not name:
        raise ValueError("source is required")
    file.name = file.name or name
    return name, file


def _parse_id(key: str, text: str) -> int:
    if not (text.isascii() and text.isdigit()) or int(text[:11]) >= 2**32:
        raise ValueError(f"invalid {key} specified: {text} is not a number")
    return int(text)


def _parse_mode(text: str) -> int:
    try:
        mode = int(text, 8)
    except ValueError:
        mode = -1
    if not 0 <= mode < 2**32:
        raise ValueError(f"invalid mode specified: {text} is not an octal number such as 0444")
    return mode
