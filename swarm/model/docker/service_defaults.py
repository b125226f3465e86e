"""Omits default values from the service specs that we return, unless the client set them.

Managers store every spec with its defaults filled in, but Docker returns a spec as it was sent.
Tools such as Terraform compare the returned spec with the one they sent, so extra defaults would
show up as a change on every run.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from swarm import api
from swarm.model.docker.codec import find_parent, to_json
from swarm.model.docker.json_values import Json, get_value
from swarm.model.services.defaults import with_defaults

# The JSON paths for which managers fill in defaults. A parent must be listed before its children.
_DEFAULTED_KEYS = (
    "TaskTemplate.ContainerSpec.StopGracePeriod",
    "TaskTemplate.RestartPolicy",
    "TaskTemplate.RestartPolicy.Delay",
    "UpdateConfig",
    "UpdateConfig.Monitor",
    "RollbackConfig",
    "RollbackConfig.Monitor",
)
# Our JSON omits a restart window of 0, but Docker returns the 0 if the client sent it explicitly.
_WINDOW = "TaskTemplate.RestartPolicy.Window"


def find_explicit_defaults(sent: Json, spec: api.ServiceSpec) -> list[str]:
    """Return the JSON paths that the client explicitly set to their default value.

    `sent` is the client's JSON, and `spec` is the result of parsing it.
    """
    keys = [key for key in (*_DEFAULTED_KEYS, _WINDOW) if _value_at(sent, key) is not None]
    stored = to_json(with_defaults(spec)) if keys else {}
    return [key for key in keys if _is_default(stored, key)]


def hide_defaults(shown: Json, spec: api.ServiceSpec) -> None:
    """Remove default values from `shown`, the JSON of `spec`, unless the client set them."""
    configs = (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback))
    explicit = {*spec.explicit_defaults, *(key for key, one in configs if one.HasField("order"))}
    for key in _DEFAULTED_KEYS:
        if key not in explicit and _is_default(shown, key):
            parent, name = find_parent(shown, key)
            del parent[name]
    if _WINDOW in spec.explicit_defaults:
        parent, name = find_parent(shown, _WINDOW)
        parent.setdefault(name, 0)


def _is_default(spec: Json, key: str) -> bool:
    value, default = _value_at(spec, key), _default_at(key)
    if value and key in ("UpdateConfig", "RollbackConfig"):
        value = {"Order": default["Order"]} | value  # A service with a domain may show no order.
    return value == default


@cache
def _default_at(key: str) -> Any:
    return _value_at(to_json(with_defaults(api.ServiceSpec())), key)


def _value_at(source: Json, key: str) -> Any:
    return get_value(*find_parent(source, key))
