"""The routes and fields of Docker's API that the limited sockets show (docs/design/containers.md).

Proxies and monitors need names, labels, addresses and states. People put passwords into most other
fields, such as commands, health checks and the options of drivers. Error messages can quote these
fields. So the tables list what is shown, and a new field is hidden until somebody adds it here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import deepcopy
from typing import Any, cast

from swarm import api
from swarm.model.docker.original_settings import ORIGINAL_SETTINGS_LABEL

# A mapping names the keys of a JSON object that are kept. A function converts a whole value.
Fields = Mapping[str, "Fields"] | Callable[[Any], Any]


def select_fields(value: Any, fields: Fields) -> Any:
    """Return only the given fields of a JSON value, or of each item if the value is a list."""
    if value is None:
        return None
    if isinstance(value, list):
        return [select_fields(item, fields) for item in cast("list[Any]", value)]
    if callable(fields):
        return fields(value)
    return {key: select_fields(value[key], inner) for key, inner in fields.items() if key in value}


def _unchanged(value: Any) -> Any:
    return value


def _without_value(variable: str) -> str:
    return f"{variable.partition('=')[0]}="


def _without_settings(labels: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in labels.items() if key != ORIGINAL_SETTINGS_LABEL}


def _keep(keys: str, **partly: Fields) -> Fields:
    """Keep the space-separated `keys` whole, and only the given fields of the keys in `partly`."""
    return dict.fromkeys(keys.split(), _unchanged) | partly


_META = "ID Version CreatedAt UpdatedAt"
_TASK_SPEC = _keep(
    "Resources RestartPolicy Placement ForceUpdate Runtime",
    ContainerSpec=_keep("Image Labels Hostname", Env=_without_value),
    Networks=_keep("Target Aliases"),
)
_SERVICE_SPEC = _keep(
    "Name Mode UpdateConfig RollbackConfig EndpointSpec",
    Labels=_without_settings,
    TaskTemplate=_TASK_SPEC,
)
_SERVICE = _keep(
    f"{_META} Endpoint ServiceStatus JobStatus",
    Spec=_SERVICE_SPEC,
    PreviousSpec=_SERVICE_SPEC,
    UpdateStatus=_keep("State StartedAt CompletedAt"),
)
_TASK = _keep(
    f"{_META} Labels ServiceID Slot NodeID DesiredState NetworksAttachments JobIteration",
    Spec=_TASK_SPEC,
    Status=_keep("Timestamp State ContainerStatus PortStatus"),
)
_NODE = _keep(f"{_META} Spec Description ManagerStatus", Status=_keep("State Addr"))
_NETWORK = _keep(
    "Name Id Created Scope Driver EnableIPv4 EnableIPv6 IPAM Internal Attachable Ingress "
    "ConfigFrom ConfigOnly Containers Labels Peers Services"
)
_HOST_CONFIG = _keep("NetworkMode PortBindings")
_LISTED_CONTAINER = _keep(
    "Id Names Image ImageID Created Ports Labels State Status Health NetworkSettings",
    HostConfig=_HOST_CONFIG,
)
_CONTAINER = _keep(
    "Id Created Image Name RestartCount Platform NetworkSettings",
    State=_keep(
        "Status Running Paused Restarting OOMKilled Dead ExitCode StartedAt FinishedAt",
        Health=_keep("Status FailingStreak"),
    ),
    Config=_keep("Hostname Image Labels ExposedPorts Tty", Env=_without_value),
    HostConfig=_HOST_CONFIG,
)
_INFO = _keep(
    "ID Name ServerVersion OSType OperatingSystem Architecture NCPU MemTotal SystemTime",
    Swarm=_keep("NodeID NodeAddr LocalNodeState ControlAvailable RemoteManagers Nodes Managers"),
)

FIELDS_BY_PATH: Mapping[str, Fields] = {
    "/version": _unchanged,
    "/info": _INFO,
    "/nodes": _NODE,
    "/nodes/{id}": _NODE,
    "/services": _SERVICE,
    "/services/{id}": _SERVICE,
    "/tasks": _TASK,
    "/tasks/{id}": _TASK,
    "/networks": _NETWORK,
    "/networks/{id}": _NETWORK,
    "/containers/json": _LISTED_CONTAINER,
    "/containers/{id}/json": _CONTAINER,
}
_EVENT_KINDS = ("container", "network", "node", "service")
# These attributes of events are error messages. All others are names, labels, images and states.
_EVENT_MESSAGES = ("pending", "quarantine.old", "quarantine.new")


def select_events(events: Iterable[api.ClusterEvent]) -> Iterator[api.ClusterEvent]:
    """Yield the events that the limited sockets show, without their error messages."""
    for event in events:
        if event.kind in _EVENT_KINDS:
            shown = deepcopy(event)
            for name in _EVENT_MESSAGES:
                shown.attributes.pop(name, None)
            yield shown
