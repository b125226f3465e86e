"""Settings that Docker's service spec has no field for.

They are labels of the service, so Compose files and Docker's own clients carry them unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any, Generic, TypeVar

from swarm import api
from swarm.model.units import ellipsis, parse_duration

_Value = TypeVar("_Value")
_SHOWN_LENGTH_MAX = 80


@dataclass(frozen=True, slots=True)
class Setting(Generic[_Value]):
    """A label with its default. `parse` raises ValueError if a value is invalid."""

    label: str
    default: str
    parse: Callable[[str], _Value]

    def value_in(self, spec: api.ServiceSpec) -> _Value:
        return self.parse(spec.annotations.labels.get(self.label, self.default))


def _parse_delay_ns(text: str) -> int:
    delay_ns = parse_duration(text)
    if delay_ns < 0:
        raise ValueError("the delay can't be negative")
    return delay_ns


def _parse_switch(text: str) -> bool:
    if text not in ("true", "false"):
        raise ValueError("it must be true or false")
    return text == "true"


def _parse_names(text: str) -> frozenset[str]:
    return frozenset(name.strip().rstrip("/") for name in text.split(","))


# A longer limit would keep an application down long after its database is back (KEP-4603).
RESTART_MAX_DELAY = Setting("swarm.restart.max-delay", "1m", _parse_delay_ns)
# If true, the service's program can share a volume with other writers.
MULTI_WRITER = Setting("swarm.volumes.multi-writer", "false", _parse_switch)
# These volumes and folders are the same on every node, so they tie no task to a node.
SHARED_VOLUMES = Setting("swarm.volumes.shared", "", _parse_names)

_SETTING_BY_LABEL: Mapping[str, Setting[Any]] = {
    setting.label: setting for setting in (RESTART_MAX_DELAY, MULTI_WRITER, SHARED_VOLUMES)
}
_PREFIXES = ("swarm.restart.", "swarm.volumes.")


def is_setting(label: str) -> bool:
    """Return True if the label is reserved for settings, even if it is misspelled."""
    return label.startswith(_PREFIXES)


def check_settings(labels: Mapping[str, str]) -> None:
    """Raise ValueError if a setting is unknown or has an invalid value."""
    for label in sorted(filter(is_setting, labels)):
        if label not in _SETTING_BY_LABEL:
            shown = ellipsis(label, _SHOWN_LENGTH_MAX)
            (nearest,) = get_close_matches(shown, _SETTING_BY_LABEL, n=1, cutoff=0)
            raise ValueError(f"The label {shown} is unknown. Did you mean {nearest}?")
        setting = _SETTING_BY_LABEL[label]
        try:
            setting.parse(labels[label])
        except ValueError as error:
            raise ValueError(
                f"The label {label} is invalid: {error}. Use a value such as {setting.default}."
            ) from None
