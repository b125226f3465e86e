"""Combine the settings of an image with those of a container, for `docker commit`.

Settings are the `config` object of an image's configuration, such as Env and Cmd.
Source: docs.docker.com, docker container commit.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice

from swarm.images import dockerfile
from swarm.model.containers.signals import signal_number
from swarm.model.docker import json_values as values
from swarm.model.docker.json_values import Json
from swarm.model.limits import COMMIT_CHANGES_LENGTH_MAX, COMMIT_CHANGES_MAX, COMMIT_PORTS_MAX
from swarm.model.time.durations import parse_duration

_MAPS = ("Labels", "ExposedPorts", "Volumes")
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")
_QUOTED = re.compile(r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'""")
_TOO_MANY_PORTS = f"the changes can expose at most {COMMIT_PORTS_MAX} ports"
_HEALTH_KEY_BY_FLAG = {
    "--interval": "Interval",
    "--timeout": "Timeout",
    "--start-period": "StartPeriod",
    "--start-interval": "StartInterval",
    "--retries": "Retries",
}


def select_settings(config: Json) -> Json:
    """Return the fields of a container's `Config` that are set and that an image can store."""
    found: Json = {
        **{key: values.get_texts(config, key) for key in ("Env", "Cmd", "Entrypoint")},
        **{key: values.get_text(config, key) for key in ("User", "WorkingDir", "StopSignal")},
        **{key: _to_set(values.get_object(config, key)) for key in ("ExposedPorts", "Volumes")},
        "Labels": values.get_map(config, "Labels"),
        "Healthcheck": values.get_object(config, "Healthcheck"),
    }
    return {key: value for key, value in found.items() if value}


def merge_settings(base: Json, own: Json) -> Json:
    """Return `base` with `own` applied. As in Docker, a new Entrypoint discards the old Cmd."""
    merged = base | ({"Cmd": None} if own.get("Entrypoint") else {}) | own
    for key in own.keys() & _MAPS:
        merged[key] = {**(base.get(key) or {}), **own[key]}
    if "Env" in own:
        variables = _variables_of(base) | _variables_of(own)
        merged["Env"] = [f"{name}={value}" for name, value in variables.items()]
    return merged


def apply_changes(settings: Json, changes: Iterable[str]) -> Json:
    """Apply Dockerfile instructions, such as "ENV A=b". Raise ValueError if one is invalid."""
    text = "\n".join(["FROM scratch", *changes])
    if len(text) > COMMIT_CHANGES_LENGTH_MAX:
        raise ValueError(f"the changes can have at most {COMMIT_CHANGES_LENGTH_MAX} characters")
    try:
        return _apply_instructions(settings, dockerfile.parse(text)[1:])
    except dockerfile.DockerfileError as error:
        raise ValueError(error.reason) from None


def _apply_instructions(settings: Json, instructions: list[dockerfile.Instruction]) -> Json:
    if len(instructions) > COMMIT_CHANGES_MAX:
        raise ValueError(f"a commit can have at most {COMMIT_CHANGES_MAX} changes")
    variables = dockerfile.LimitedValues(_variables_of(settings))
    ports = 0
    # An ENTRYPOINT instruction clears the command. Apply CMD afterwards, so that it isn't lost.
    for one in sorted(instructions, key=lambda one: one.keyword == "CMD"):
        change = _parse_change(one, settings, _expand_words(one.rest, variables))
        ports += len(change.get("ExposedPorts", ()))
        if ports > COMMIT_PORTS_MAX:
            raise ValueError(_TOO_MANY_PORTS)
        variables.update(_variables_of(change))
        settings = merge_settings(settings, change)
    return settings


def _parse_change(one: dockerfile.Instruction, settings: Json, words: list[str]) -> Json:
    text = " ".join(words)
    match one.keyword:
        case "CMD" | "ENTRYPOINT":
            command = _parse_list(one.rest)
            shell = [*(settings.get("Shell") or ("/bin/sh", "-c")), one.rest]
            return {one.keyword.capitalize(): shell if command is None else command}
        case "ENV":
            return {"Env": [f"{name}={value}" for name, value in _parse_pairs(words).items()]}
        case "LABEL":
            return {"Labels": _parse_pairs(words)}
        case "EXPOSE":
            ports = (port for word in words for port in _parse_ports(word))
            listed = list(islice(ports, COMMIT_PORTS_MAX + 1))
            if len(listed) > COMMIT_PORTS_MAX:
                raise ValueError(_TOO_MANY_PORTS)
            return {"ExposedPorts": _to_set(listed)}
        case "VOLUME":
            return {"Volumes": _to_set(_parse_list(one.rest) or words)}
        case "USER":
            return {"User": text}
        case "WORKDIR":
            folder = posixpath.join(settings.get("WorkingDir") or "/", text)
            return {"WorkingDir": posixpath.normpath(folder)}
        case "STOPSIGNAL":
            signal_number(text)
            return {"StopSignal": text}
        case "ONBUILD":
            return {"OnBuild": [*(settings.get("OnBuild") or ()), one.rest]}
        case "HEALTHCHECK":
            return {"Healthcheck": _parse_health_check(one)}
        case _:
            raise ValueError(f"{one.keyword.lower()} is not a valid change command")


def _variables_of(settings: Json) -> dict[str, str]:
    entries: list[str] = settings.get("Env") or []
    return {name: value for name, _, value in (entry.partition("=") for entry in entries)}


def _to_set(keys: Iterable[str] | None) -> Json:
    return {key: {} for key in keys or ()}


def _expand_words(text: str, variables: Mapping[str, str]) -> list[str]:
    """Split `text` into words, and expand its variables unless they are escaped or in '...'."""

    def hide_dollars(quoted: re.Match[str]) -> str:
        return quoted[0].replace("$" if quoted[0].startswith("'") else "\\$", "\0")

    words = dockerfile.split_words(_QUOTED.sub(hide_dollars, text))
    return [dockerfile.expand(word, variables).replace("\0", "$") for word in words]


def _parse_list(text: str) -> list[str] | None:
    """Parse a JSON list of strings, or return None if the text is something else."""
    with suppress(ValueError, RecursionError, values.ApiError):
        if text.startswith("["):
            words = values.get_texts({"words": json.loads(text)}, "words")
            # As in Go, an escape of half a surrogate pair becomes the replacement character.
            return [re.sub("[\ud800-\udfff]", "\ufffd", word) for word in words]
    return None


def _parse_pairs(words: list[str]) -> dict[str, str]:
    """Parse the arguments of ENV or LABEL, which are `NAME=VALUE...` or `NAME VALUE`."""
    if "=" not in words[0]:
        return {words[0]: " ".join(words[1:])}
    if not all(word.find("=") > 0 for word in words):
        raise ValueError("ENV and LABEL need arguments of the form NAME=VALUE")
    return {name: value for name, _, value in (word.partition("=") for word in words)}


def _parse_ports(text: str) -> Iterator[str]:
    found = _PORTS.fullmatch(text.lower())
    if found is None or not 0 < int(found[1]) <= int(found[2] or found[1]) < 2**16:
        raise ValueError(f"invalid containerPort: {text}")
    for number in range(int(found[1]), int(found[2] or found[1]) + 1):
        yield f"{number}/{found[3] or 'tcp'}"


def _parse_health_check(one: dockerfile.Instruction) -> Json:
    flags, rest = one.split_flags()
    kind, _, command = rest.partition(" ")
    if rest.upper() == "NONE":
        return {"Test": ["NONE"]}
    if kind.upper() != "CMD" or not (command := command.strip()):
        raise ValueError("HEALTHCHECK needs NONE, or CMD and a command")
    words = _parse_list(command)
    check: Json = {"Test": ["CMD-SHELL", command] if words is None else ["CMD", *words]}
    for flag, _, value in (flag.partition("=") for flag in flags):
        if flag not in _HEALTH_KEY_BY_FLAG:
            raise ValueError(f"unknown flag of HEALTHCHECK: {flag}")
        parse = _parse_retries if flag == "--retries" else parse_duration
        check[_HEALTH_KEY_BY_FLAG[flag]] = parse(value)
    return check


def _parse_retries(text: str) -> int:
    if not re.fullmatch("[0-9]{1,9}", text):
        raise ValueError(f"--retries of HEALTHCHECK needs a whole number, not {text:.80}")
    return int(text)
