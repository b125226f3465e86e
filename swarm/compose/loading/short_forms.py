"""Expand Compose's short syntax for ports and volumes into the long syntax."""

from __future__ import annotations

import re

from swarm.compose.errors import ComposeError, Place
from swarm.compose.tree import Mapping, Node, Scalar
from swarm.model.docker.mounts import PROPAGATIONS
from swarm.model.limits import PORT_MAX
from swarm.model.networks.ports import format_port_range

_NUMBER = re.compile("[0-9]{1,5}")
# Treat "c:/dir" as a Windows path only if a mount target follows. Otherwise "c" is a volume name.
_WINDOWS_PATH = re.compile(r"[A-Za-z]:(\\|/[^:]*:/)")
# Published files, such as Zabbix's, have "roz" and "rwz". Docker ignores these options.
_MISSING_COMMA = re.compile(r"(?<=\br[ow])(?=[zZ]\b)")


def port_mapping(written: str, place: Place) -> Mapping:
    """Rewrite [[IP:]PUBLISHED:]TARGET[/PROTOCOL] in the long form, which keeps its ranges.

    Raise ComposeError if the entry is invalid.
    """
    ports, _, protocol = written.partition("/")
    protocol = protocol.lower() or "tcp"
    if protocol not in ("tcp", "udp", "sctp"):
        raise ComposeError(place, f"port {written}: the protocol must be tcp, udp or sctp")
    address, _, target_text = ports.rpartition(":")
    host_ip, _, published_text = address.rpartition(":")
    targets, published = parse_ranges(target_text, published_text, written, place)
    target = targets[0] if len(targets) == 1 else format_port_range(targets[0], targets[-1])
    values: dict[str, int | str] = {"target": target, "protocol": protocol}
    if published:
        values["published"] = format_port_range(published[0], published[-1])
    if host_ip:
        values["host_ip"] = host_ip.strip("[]")
    return Mapping({key: Scalar(value, place) for key, value in values.items()}, place)


def parse_ranges(
    target_text: str, published_text: str, written: str, place: Place
) -> tuple[range, range]:
    """Return the target ports and the published ports, or raise ComposeError."""
    targets = _parse_range(target_text, written, place)
    # If the published port is 0 or omitted, the cluster chooses one.
    if not published_text.strip("0"):
        return targets, range(0)
    published = _parse_range(published_text, written, place)
    # If a range of ports maps to a single target, we publish the whole range. Docker would
    # publish only one of the ports.
    if len(targets) not in (1, len(published)):
        raise ComposeError(place, f"port {written}: the two ranges have different lengths")
    return targets, published


def _parse_range(text: str, written: str, place: Place) -> range:
    first, dash, last = text.partition("-")
    numbers = [first, last] if dash else [first, first]
    if not all(_NUMBER.fullmatch(n) and 0 < int(n) <= PORT_MAX for n in numbers):
        raise ComposeError(place, f"port {written}: {text or 'nothing'} is not a port number")
    if int(numbers[0]) > int(numbers[1]):
        raise ComposeError(place, f"port {written}: the range {text} is in the wrong order")
    return range(int(numbers[0]), int(numbers[1]) + 1)


def volume_mapping(written: str, place: Place) -> Mapping:
    """Expand a volume of the form [SOURCE:]TARGET[:OPTIONS], or raise ComposeError."""
    drive, rest = (written[:2], written[2:]) if _WINDOWS_PATH.match(written) else ("", written)
    parts = rest.split(":")
    parts[0] = drive + parts[0]
    if not all(parts) or len(parts) > 3:
        raise ComposeError(place, f"invalid volume {written}. Write [SOURCE:]TARGET[:OPTIONS].")
    entries: dict[str, Node] = {}
    if len(parts) == 1:
        entries["type"] = Scalar("volume", place)
        entries["target"] = Scalar(parts[0], place)
        return Mapping(entries, place)
    is_bind = parts[0].startswith((".", "/", "~")) or bool(drive)
    entries["type"] = Scalar("bind" if is_bind else "volume", place)
    entries["source"] = Scalar(parts[0], place)
    entries["target"] = Scalar(parts[1], place)
    if is_bind:
        _set_nested(entries, "bind", "create_host_path", True, place)
    for option in _MISSING_COMMA.sub(",", parts[2]).split(",") if len(parts) == 3 else ():
        _apply_option(option, entries, is_bind, place)
    return Mapping(entries, place)


def _apply_option(option: str, entries: dict[str, Node], is_bind: bool, place: Place) -> None:
    if option == "ro":
        entries["read_only"] = Scalar(value=True, place=place)
    elif option in ("rw", ""):
        pass
    elif option in ("z", "Z"):
        # Like docker compose, store the SELinux option under `bind` even for a volume.
        _set_nested(entries, "bind", "selinux", option, place)
    elif option in PROPAGATIONS and is_bind:
        _set_nested(entries, "bind", "propagation", option, place)
    elif option == "nocopy":
        _set_nested(entries, "volume", "nocopy", True, place)
    else:
        # Collect all other options under `consistency`, where they are ignored or refused.
        others = entries.get("consistency")
        joined = f"{others.text},{option}" if isinstance(others, Scalar) else option
        entries["consistency"] = Scalar(joined, place)


def _set_nested(
    entries: dict[str, Node], group: str, key: str, value: str | bool, place: Place
) -> None:
    known = entries.get(group)
    before = known.entries if isinstance(known, Mapping) else {}
    entries[group] = Mapping(before | {key: Scalar(value, place)}, place)
