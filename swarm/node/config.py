"""Loads swarmd's settings.

Flags override environment variables, which override the configuration file. The file is TOML with
the flags' names (`listen-addr = "10.0.0.1"`, `label = ["zone=a"]`). The variables have names like
SWARMD_LISTEN_ADDR.
"""

import json
import os
import re
import socket
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, cast

from swarm.host.sockets.unix_path import docker_socket_of
from swarm.images.insecure import parse_entry
from swarm.model.docker.access import Access
from swarm.model.limits import POOL_FREE_BYTES_DEFAULT, POOL_FREE_BYTES_MIN
from swarm.model.networks.networks import JOIN_PORT, partition_host_port
from swarm.model.nodes.generic_resources import parse_generic_resources
from swarm.model.nodes.host_access import parse_allowed
from swarm.model.nodes.runtimes import RUNTIMES
from swarm.model.quantities import INT64_MAX, NANO_CPUS
from swarm.model.text_files import NotTextError, check_text, decode_commented
from swarm.node.addresses import split_host_port
from swarm.node.errors import AddressError
from swarm.security.redaction import redact_tokens

_HOSTNAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
# These settings take several values, which are separated by commas in environment variables.
_LISTS = ("label", "allow", "node_generic_resource", "insecure_registry")
_PATHS = ("state_dir", "socket", "docker_socket", "localhost_lock")
# An empty value turns the other settings off. For these, it comes from an unset shell variable.
_NEVER_EMPTY = ("state_dir", "socket", "listen_addr", "hostname")
# No path and no message can hold a NUL, or a byte of a flag or a variable that isn't UTF-8.
_NOT_TEXT = re.compile("[\0\ud800-\udfff]")
# SIGHUP can change only these settings. The others need a restart.
_CHANGEABLE = (
    "label",
    "allow",
    "log_level",
    "cpus",
    "memory_bytes",
    "node_generic_resource",
    "clean_disk_above",
    "pool_free_bytes",
    "log_budget_bytes",
    "insecure_registry",
)
# Cleaning starts early enough that most disks never get full.
_CLEAN_DISK_ABOVE = 80


class ConfigError(Exception):
    """A setting is unknown or invalid. The message says which values are accepted."""

    def __init__(self, message: str) -> None:
        # Messages quote keys and values, and a user may have pasted a join token into either.
        super().__init__(redact_tokens(message))


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings of swarmd. An address is HOST, HOST:PORT or an interface name."""

    state_dir: Path
    socket: Path
    # Members of this group may use swarmd's socket and the Docker API socket. The default is
    # swarmd's own group.
    group: str = ""
    # The path of the Docker API socket. By default it is in the same directory as `socket`.
    docker_socket: str = ""
    listen_addr: str = "0.0.0.0:2377"
    advertise_addr: str = ""
    # Traffic between containers uses this host or interface. The default is the advertised address.
    data_path_addr: str = ""
    # The node serves Prometheus metrics at this address. If it is empty, metrics are off.
    metrics_addr: str = ""
    # A manager serves the registry on this host or interface. If it is empty, the registry is off.
    registry_addr: str = ""
    hostname: str = ""
    # This text replaces the firmware's id and the network cards when swarmd recognises its machine.
    hardware_id: str = ""
    runtime: str = "auto"
    label: tuple[str, ...] = ()
    log_level: str = "info"
    # Raft's timeouts are measured in ticks of 100 ms.
    election_ticks: int = 7
    heartbeat_ticks: int = 1
    # These override the resources that the node reports. If 0, the node reports the machine's
    # actual capacity.
    cpus: float = 0.0
    memory_bytes: int = 0
    # Each resource is KIND=COUNT, or KIND=NAME for a named device.
    node_generic_resource: tuple[str, ...] = ()
    # The kinds of host access that tasks may have, such as "devices".
    allow: tuple[str, ...] = ()
    # If more than this percentage of the disk is used, the node removes what nothing needs.
    clean_disk_above: int = _CLEAN_DISK_ABOVE
    # The node keeps at most this much free space in its btrfs pool. With 0, it creates no pool.
    pool_free_bytes: int = POOL_FREE_BYTES_DEFAULT
    log_budget_bytes: int = 0
    # These registries may use plain HTTP or an unverified certificate.
    insecure_registry: tuple[str, ...] = ()
    # The nodes of a `swarmctl local` cluster share this file. The node that locks it serves the
    # published ports on localhost.
    localhost_lock: str = ""

    @property
    def docker_socket_paths(self) -> dict[Access, Path]:
        """The paths of the Docker sockets. The setting `docker_socket` moves only the full one."""
        paths = {access: docker_socket_of(self.socket, access) for access in Access}
        if self.docker_socket:
            paths[Access.FULL] = Path(self.docker_socket)
        return {access: path.absolute() for access, path in paths.items()}

    @property
    def labels(self) -> dict[str, str]:
        return {key: value for key, _, value in (text.partition("=") for text in self.label)}


def default_state_dir() -> Path:
    if os.geteuid() == 0:
        return Path("/var/lib/swarm")
    data = os.environ.get("XDG_DATA_HOME") or str(Path.home() / ".local" / "share")
    return Path(data) / "swarm"


def default_socket() -> Path:
    if os.geteuid() == 0:
        return Path("/var/run/swarm/swarmd.sock")
    runtime_dir = os.environ.get("XDG_RUNTIME_DIR")
    return (Path(runtime_dir) / "swarm" if runtime_dir else default_state_dir()) / "swarmd.sock"


def load_config(flags: Mapping[str, Any], environment: Mapping[str, str]) -> NodeConfig:
    """Merge flags, environment and configuration file. Raise ConfigError for a bad setting."""
    names = {f.name for f in fields(NodeConfig)}
    values: dict[str, Any] = {}
    if flags.get("config") == "":
        raise ConfigError("--config is empty. Name a file, or leave the flag out.")
    path = flags.get("config") or environment.get("SWARMD_CONFIG")
    if path:
        values |= _read_file(Path(path), names)
    for name in names:
        text = environment.get(f"SWARMD_{name.upper()}")
        if text is not None:
            items = [item.strip() for item in text.split(",") if item.strip()]
            values[name] = items if name in _LISTS else text
    values |= {name: value for name, value in flags.items() if name in names}
    return _validate_settings(values)


def _read_file(path: Path, names: set[str]) -> dict[str, Any]:
    try:
        content = _parse_toml(path.read_bytes(), str(path))
    except FileNotFoundError:
        raise ConfigError(f"the configuration file {path} doesn't exist") from None
    except NotTextError as error:
        raise ConfigError(str(error)) from None
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    except RecursionError:
        raise ConfigError(f"{path}: a value is nested too deep") from None
    values: dict[str, Any] = {}
    for key, value in content.items():
        name = key.replace("-", "_")
        if name not in names:
            raise ConfigError(f"{path}: unknown setting '{_flag_name(name)}'")
        if name in values:
            raise ConfigError(f"{path}: {_flag_name(name)} is set twice. Remove one line.")
        values[name] = value
    return values


def _parse_toml(content: bytes, name: str) -> dict[str, Any]:
    """Parse a file whose comments may be in any encoding."""
    text = decode_commented(content, name)
    # This also skips the end of a string with a "#", which `_check_text` reads later.
    check_text(re.sub("#.*", "", text), name)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        hint = ". Replace its no-break spaces with ordinary ones." if "\xa0" in text else ""
        raise ValueError(f"{error}{hint}") from None


def _validate_settings(values: dict[str, Any]) -> NodeConfig:
    runtime = _read_text(values, "runtime", "auto")
    if runtime not in RUNTIMES:
        raise ConfigError(f"unknown runtime '{runtime}'. Use one of {', '.join(RUNTIMES)}.")
    level = _read_text(values, "log_level", "info")
    if level not in ("debug", "info", "warning", "error"):
        raise ConfigError(f"unknown log-level '{level}'. Use debug, info, warning or error.")
    election = _read_int(values, "election_ticks", 7)
    heartbeat = _read_int(values, "heartbeat_ticks", 1)
    if not 1 <= heartbeat < election:
        raise ConfigError("heartbeat-ticks must be at least 1 and below election-ticks")
    percentage = "a whole percentage from 0 to 100, such as 80. Use 100 to turn cleaning off"
    clean_above = _read_int(values, "clean_disk_above", _CLEAN_DISK_ABOVE, 100, percentage)
    pool_free_bytes = _read_int(values, "pool_free_bytes", POOL_FREE_BYTES_DEFAULT)
    if pool_free_bytes and pool_free_bytes < POOL_FREE_BYTES_MIN:
        raise ConfigError(f"pool-free-bytes must be 0, or at least {POOL_FREE_BYTES_MIN}")
    hostname = _read_text(values, "hostname")
    if hostname and not _HOSTNAME.fullmatch(hostname):
        raise ConfigError(
            f"invalid hostname {hostname!r}. Use 1 to 64 letters, digits, '.', '-' and '_', "
            "and start with a letter or digit."
        )
    labels = _read_list(values, "label")
    for text in labels:
        if not text.partition("=")[0]:
            raise ConfigError(f"label '{text}': takes KEY=VALUE")
    generic = _read_list(values, "node_generic_resource")
    try:
        parse_generic_resources(generic)
    except ValueError as error:
        raise ConfigError(f"node-generic-resource: {error}") from None
    for name in (field.name for field in fields(NodeConfig) if field.name.endswith("_addr")):
        try:
            split_host_port(_read_text(values, name), JOIN_PORT)
        except AddressError as error:
            raise ConfigError(f"{_flag_name(name)}: {error}") from None
    registry_addr = _read_text(values, "registry_addr")
    if partition_host_port(registry_addr)[1]:
        raise ConfigError("registry-addr takes no port. Write an address such as 0.0.0.0.")
    return NodeConfig(
        state_dir=Path(_read_text(values, "state_dir") or default_state_dir()).absolute(),
        socket=Path(_read_text(values, "socket") or default_socket()).absolute(),
        docker_socket=_read_text(values, "docker_socket"),
        group=_read_text(values, "group"),
        listen_addr=_read_text(values, "listen_addr", "0.0.0.0:2377"),
        advertise_addr=_read_text(values, "advertise_addr"),
        data_path_addr=_read_text(values, "data_path_addr"),
        metrics_addr=_read_text(values, "metrics_addr"),
        registry_addr=partition_host_port(registry_addr)[0],
        hostname=hostname or socket.gethostname(),
        hardware_id=_read_text(values, "hardware_id"),
        runtime=runtime,
        label=labels,
        log_level=level,
        election_ticks=election,
        heartbeat_ticks=heartbeat,
        cpus=_read_cpus(values),
        memory_bytes=_read_int(values, "memory_bytes", 0),
        node_generic_resource=generic,
        allow=_read_allowed(values),
        clean_disk_above=clean_above,
        pool_free_bytes=pool_free_bytes,
        log_budget_bytes=_read_int(values, "log_budget_bytes", 0),
        insecure_registry=_read_insecure(values),
        localhost_lock=_read_text(values, "localhost_lock"),
    )


def _read_allowed(values: Mapping[str, Any]) -> tuple[str, ...]:
    is_text = isinstance(values.get("allow"), str)
    texts = (_read_text(values, "allow"),) if is_text else _read_list(values, "allow", '"KIND"')
    try:
        return tuple(parse_allowed(texts))
    except ValueError as error:
        raise ConfigError(f"allow: {error}") from None


def _read_insecure(values: Mapping[str, Any]) -> tuple[str, ...]:
    texts = _read_list(values, "insecure_registry", '"HOST:PORT"')
    try:
        return tuple(parse_entry(text) for text in texts if text)
    except ValueError as error:
        raise ConfigError(f"insecure-registry: {error}") from None


def _read_text(values: Mapping[str, Any], name: str, default: str = "") -> str:
    if name not in values:
        return default
    text = values[name]
    if not isinstance(text, str):
        raise _wrong_value(name, text, "a text in quotes")
    if not text.strip() and name in _NEVER_EMPTY:
        raise ConfigError(f"{_flag_name(name)} is empty. Give it a value, or leave it out.")
    if name in _PATHS and text.startswith(("~", "$")):
        raise _wrong_value(name, text, f"a full path. Only a shell expands {text[0]}")
    return _check_text(name, text)


def _read_int(
    values: Mapping[str, Any],
    name: str,
    default: int,
    largest: int = INT64_MAX,
    wanted: str = "a whole number without a sign or a unit",
) -> int:
    given = values.get(name, default)
    # A size may be written as 4e9. For a percentage, 1.0 could mean 1 or 100.
    is_exact = isinstance(given, float) and given.is_integer() and name.endswith("_bytes")
    with suppress(ValueError):
        if (is_exact or type(given) in (int, str)) and 0 <= int(given) <= largest:
            return int(given)
    raise _wrong_value(name, given, wanted)


def _read_cpus(values: Mapping[str, Any]) -> float:
    given = values.get("cpus", 0)
    with suppress(ValueError, OverflowError):
        if type(given) in (int, float, str):
            cpus = float(given)
            # The node reports nano-CPUs, and 0 of them would stand for all.
            if cpus == 0 or 1 <= cpus * NANO_CPUS <= INT64_MAX:
                return cpus
    raise _wrong_value("cpus", given, "a number of CPUs, such as 2 or 0.5")


def _read_list(values: Mapping[str, Any], name: str, form: str = '"KEY=VALUE"') -> tuple[str, ...]:
    given = values.get(name, ())
    if isinstance(given, list | tuple):
        items = cast("Sequence[Any]", given)
        if all(isinstance(item, str) for item in items):
            return tuple(_check_text(name, item) for item in items)
    raise _wrong_value(name, values[name], f"a list of {form}")


def _check_text(name: str, text: str) -> str:
    if _NOT_TEXT.search(text):
        raise _wrong_value(name, text, "UTF-8 text")
    return text


def _wrong_value(name: str, value: object, wanted: str) -> ConfigError:
    # Redact before cutting, because a part of a token wouldn't be recognised.
    shown = redact_tokens(json.dumps(value, default=str))
    return ConfigError(f"{_flag_name(name)} is {shown:.100}, but must be {wanted}.")


@dataclass(frozen=True, slots=True)
class Reloaded:
    """The reloaded configuration and the names of the settings that changed."""

    config: NodeConfig
    changed: tuple[str, ...]
    needs_restart: tuple[str, ...]


def reload_config(running: NodeConfig, wanted: NodeConfig) -> Reloaded:
    different = [
        f.name for f in fields(NodeConfig) if getattr(running, f.name) != getattr(wanted, f.name)
    ]
    taken = {name: getattr(wanted, name) for name in different if name in _CHANGEABLE}
    return Reloaded(
        replace(running, **taken),
        tuple(_flag_name(name) for name in taken),
        tuple(_flag_name(name) for name in different if name not in _CHANGEABLE),
    )


def _flag_name(name: str) -> str:
    return name.replace("_", "-")
