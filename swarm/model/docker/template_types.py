"""The Go types and zero values that `--format` templates expect in Docker's JSON.

Docker's client runs templates on Go structs. Durations and times therefore print in Go's format,
and a field that the JSON omits still has a value. For example, `{{if .ManagerStatus}}` is false on
a worker.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, cast

from google.protobuf.descriptor import FieldDescriptor

from swarm.model.docker.codec import is_map, walk_fields
from swarm.model.docker.time_layout import format_time, unix_seconds
from swarm.model.gotemplate.values import Stringer, TextMap
from swarm.model.time.durations import NS_PER_SECOND, format_duration

_SPEC_FIELDS = [
    (field.key.rpartition(".")[2], field)
    for message_name in ("ServiceSpec", "ClusterSpec")
    for field in walk_fields(message_name)
]
DURATION_KEYS = frozenset(key for key, field in _SPEC_FIELDS if field.options.name.endswith("_ns"))
_TIMES = ("CompletedAt", "CreatedAt", "LastExecution", "StartedAt", "Timestamp", "UpdatedAt")
# These fields hold bytes, which JSON encodes in base64.
_BYTES = ("Data",)
# Types are normally inferred from JSON keys. Skip these maps, because their keys are user-defined.
_USER_MAPS = ("Labels", "Options", "Sysctls")


def _to_seconds(duration_ns: int) -> float:
    return duration_ns / NS_PER_SECOND


class Duration(int, Stringer):
    """A number of nanoseconds that prints like Go's time.Duration."""

    methods = MappingProxyType({"Seconds": _to_seconds})

    def __str__(self) -> str:
        return format_duration(int(self))


class Time(str, Stringer):
    """An RFC 3339 time that prints like Go's time.Time."""

    __slots__ = ()
    methods = MappingProxyType({"Format": format_time, "Unix": unix_seconds})

    def __str__(self) -> str:
        day, _, rest = self.removesuffix("Z").partition("T")
        return f"{day} {rest} +0000 UTC"


def with_go_types(value: object, name: str = "") -> object:
    """Recursively convert durations, times and bytes to Go-like types, based on their JSON keys."""
    if isinstance(value, dict):
        fields = cast("Mapping[str, Any]", value)
        if name in _USER_MAPS:
            return TextMap(fields)
        return {key: with_go_types(item, key) for key, item in fields.items()}
    if isinstance(value, list):
        return [with_go_types(item) for item in cast("list[object]", value)]
    if isinstance(value, int) and name in DURATION_KEYS:
        return Duration(value)
    if isinstance(value, str) and name in _TIMES:
        return Time(value)
    if isinstance(value, str) and name in _BYTES:
        return base64.b64decode(value)
    return value


def _zero_value(field: FieldDescriptor) -> object:
    if field.is_repeated:
        return TextMap() if is_map(field) else list[object]()
    if field.has_presence:
        return None
    return Duration(0) if field.name.endswith("_ns") else field.default_value


# Default values that templates use for keys missing from the JSON. Most are derived from the
# protobuf specs. Keys that aren't in a spec, or whose Go type differs, are listed by hand.
ZERO_VALUES: Mapping[str, object] = {
    **{key: _zero_value(field.descriptor) for key, field in _SPEC_FIELDS if not field.always},
    **dict.fromkeys((
        "BindOptions", "Cluster", "CompletedAt", "ContainerStatus", "JobIteration", "JobStatus",
        "ManagerStatus", "MaxAttempts", "PreviousSpec", "Privileges", "Replicas", "ServiceStatus",
        "StartedAt", "TmpfsOptions", "UpdateStatus", "VolumeOptions", "Window",
    ), None),
    **dict.fromkeys((
        "Addr", "Condition", "EngineVersion", "Err", "FailureAction", "Isolation", "Message",
        "Mode", "NodeID", "Order", "Protocol", "PublishMode", "Reachability", "Runtime",
        "ServiceID", "State", "Type", "WorkingDir",
    ), ""),
    **dict.fromkeys((
        "ExitCode", "ForceUpdate", "Managers", "MaxFailureRatio", "Nodes", "OomScoreAdj", "PID",
        "Parallelism", "Slot",
    ), 0),
    **{key: list[object]() for key in (
        "Cmd", "Entrypoint", "Networks", "NetworksAttachments", "OnBuild", "Options", "Plugins",
        "Shell", "VirtualIPs", "Volumes",
    )},
    "ExposedPorts": TextMap(),
    "Leader": False,
    "Monitor": Duration(0),
}  # fmt: skip
