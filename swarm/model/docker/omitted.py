"""The fields that Docker's JSON leaves out where they are empty, with what they are then.

Docker's client evaluates templates over its own types, in which such a field is there:
`{{if .ManagerStatus}}` is false on a worker, and `{{.Slot}}` is 0 for a global service's task. A
name stands for the same kind of value wherever it occurs.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.gotemplate.values import TextMap
from swarm.model.docker.typed import Duration

_POINTERS = (
    "BindOptions", "Cluster", "CompletedAt", "ContainerStatus", "DNSConfig", "EndpointSpec",
    "Global", "GlobalJob", "Healthcheck", "Init", "JobIteration", "JobStatus", "Limits",
    "LogDriver", "ManagerStatus", "MaxAttempts", "Placement", "PreviousSpec", "Privileges",
    "Replicas", "Replicated", "ReplicatedJob", "Reservations", "Resources", "RestartPolicy",
    "RollbackConfig", "ServiceStatus", "StartedAt", "StopGracePeriod", "TmpfsOptions",
    "UpdateConfig", "UpdateStatus", "VolumeOptions", "Window",
)  # fmt: skip
_TEXTS = (
    "Addr", "Architecture", "Condition", "Dir", "EngineVersion", "Err", "FailureAction", "Hostname",
    "Image", "Isolation", "Message", "Mode", "Name", "NodeID", "OS", "Order", "Propagation",
    "Protocol", "PublishMode", "Reachability", "Runtime", "ServiceID", "Source", "State",
    "StopSignal", "Target", "Type", "User", "WorkingDir",
)  # fmt: skip
_NUMBERS = (
    "ExitCode", "ForceUpdate", "Managers", "MaxFailureRatio", "MaxReplicas", "MemoryBytes",
    "NanoCPUs", "Nodes", "OomScoreAdj", "PID", "Parallelism", "Pids", "PublishedPort", "Slot",
    "TargetPort",
)  # fmt: skip
_DURATIONS = ("Delay", "Monitor")
_SWITCHES = ("Leader", "OpenStdin", "ReadOnly", "TTY")
_LISTS = (
    "Args", "CapabilityAdd", "CapabilityDrop", "Cmd", "Command", "Configs", "Constraints",
    "Entrypoint", "Env", "GenericResources", "Groups", "Hosts", "Mounts", "Nameservers", "Networks",
    "NetworksAttachments", "OnBuild", "Options", "Platforms", "Plugins", "Ports", "Preferences",
    "Search", "Secrets", "Shell", "Test", "Ulimits", "VirtualIPs", "Volumes",
)  # fmt: skip
_MAPS = ("ExposedPorts", "Labels", "Sysctls")

ZERO_VALUES: Mapping[str, object] = {
    **dict.fromkeys(_TEXTS, ""),
    **dict.fromkeys(_NUMBERS, 0),
    **dict.fromkeys(_DURATIONS, Duration(0)),
    **dict.fromkeys(_SWITCHES, False),
    **dict.fromkeys(_POINTERS),
    **{name: list[object]() for name in _LISTS},
    **{name: TextMap() for name in _MAPS},
}
