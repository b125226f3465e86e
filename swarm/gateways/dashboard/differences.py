"""Put the differences between two specs into words, in place of the Engine API's field names."""

from __future__ import annotations

import re
from collections.abc import Sequence

from swarm.client.operations.plans import Difference
from swarm.model.docker.json_values import Json
from swarm.model.text import capitalize

# Any other key is split at its capitals. An empty text leaves a key out.
_WORDS_BY_KEY = {
    **dict.fromkeys(("TaskTemplate", "ContainerSpec", "EndpointSpec", "Resources"), ""),
    **dict.fromkeys(("Privileges", "Replicated", "Spread", "File"), ""),
    "Aliases": "alias",
    "Args": "command",
    "CapabilityAdd": "added capability",
    "CapabilityDrop": "dropped capability",
    "Command": "entrypoint",
    "Configs": "config",
    "Constraints": "constraint",
    "DNSConfig": "DNS",
    "Devices": "device",
    "Dir": "working directory",
    "Domains": "domain",
    "Env": "variable",
    "ForceUpdate": "restarts by hand",
    "Healthcheck": "health check",
    "Hosts": "extra host",
    "Labels": "label",
    "Limits": "limit of",
    "MaxUnavailable": "moves this many tasks of a service at a time",
    "MemoryBytes": "memory",
    "Mounts": "mount",
    "MoveVolumes": "moves the volumes",
    "NanoCPUs": "CPUs",
    "Networks": "network",
    "Options": "option",
    "Passwords": "password of",
    "Pids": "processes",
    "Ports": "port",
    "ReplicatedJob": "job",
    "Reservations": "reservation of",
    "RollbackConfig": "rollback",
    "Secrets": "secret",
    "SpreadDescriptor": "spread over",
    "StopStateful": "stops services with data",
    "Sysctls": "sysctl",
    "UpdateConfig": "update",
}
# A user has chosen the keys below these, so they stay as they are.
_MAPS = frozenset({"Env", "Labels", "Options", "Passwords", "Sysctls", "Domains"})
# The names next to these ids say more.
_IDS = frozenset({"SecretID", "ConfigID"})
_WORD = re.compile(r"[A-Z]{2,}s?(?![a-z])|[A-Z]?[a-z0-9]+")


def difference_row(difference: Difference) -> Json:
    """Return the difference as `--format json` prints it, with a `Name` for people."""
    row = difference.to_json() | {"Name": capitalize(_name_field(difference.keys))}
    if parts := [one for one in difference.parts if one.keys[-1] not in _IDS]:
        side = "New" if difference.old is None else "Old"
        row[side] = ", ".join(map(_describe_part, parts))
    return row


def _describe_part(part: Difference) -> str:
    value = part.new or ""
    if part.keys[-1] == "Mode" and value.isdecimal():
        value = f"{int(value):04o}"
    return f"{_name_field(part.keys)} {value}"


def _name_field(keys: Sequence[str]) -> str:
    words: list[str] = []
    is_chosen = False
    for parent, key in zip(("", *keys), keys, strict=False):
        is_chosen = parent in _MAPS and not is_chosen
        if is_chosen or " " in key:  # A key such as "File ./nginx.conf" is in words already.
            words.append(key)
        elif (parent, key) == ("ContainerSpec", "Labels"):
            words.append("container label")
        elif (parent, key) == ("EndpointSpec", "Mode"):
            words.append("endpoint mode")
        elif (parent, key) != ("", "Mode"):
            words.append(_WORDS_BY_KEY.get(key, _split_words(key)))
    return " ".join(filter(None, words)) or _split_words(keys[-1])


def _split_words(key: str) -> str:
    return " ".join(word if word[:2].isupper() else word.lower() for word in _WORD.findall(key))
