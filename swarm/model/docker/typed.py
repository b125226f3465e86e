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

from swarm.gotemplate.values import Stringer, TextMap
from swarm.model.docker.time_layout import format_time, unix_seconds
from swarm.model.units import NS_PER_SECOND, format_duration

_DURATIONS = (
    "Delay", "HeartbeatPeriod", "Interval", "Monitor", "NodeCertExpiry", "StartInterval",
    "StartPeriod", "StopGracePeriod", "Timeout", "Window",
)  # fmt: skip
_TIMES = ("CompletedAt", "CreatedAt", "LastExecution", "StartedAt", "Timestamp", "UpdatedAt")
# These fields hold bytes, which JSON encodes in base64.
_BYTES = ("Data",)
# Users choose the keys of these maps, so the keys say nothing about types.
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
    """Convert the durations, times and bytes in a JSON value whose key is `name`."""
    if isinstance(value, dict):
        fields = cast("Mapping[str, Any]", value)
        if name in _USER_MAPS:
            return TextMap(fields)
        return {key: with_go_types(item, key) for key, item in fields.items()}
    if isinstance(value, list):
        return [with_go_types(item) for item in cast("list[object]", value)]
    if isinstance(value, int) and name in _DURATIONS:
        return Duration(value)
    if isinstance(value, str) and name in _TIMES:
        return Time(value)
    if isinstance(value, str) and name in _BYTES:
        return base64.b64decode(value)
    return value
