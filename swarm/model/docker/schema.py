"""The mapping between our protobuf fields and Docker's JSON keys.

Only exceptions are listed here. By default, a field like `stop_grace_period_ns` becomes
"StopGracePeriod" and is omitted when empty. `codec.py` applies the mapping in both directions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from google.protobuf.message import Message

from swarm import api
from swarm.model.services import defaults

# Words that have a special spelling in Docker's JSON keys. All others are just capitalised.
SPELLINGS = {
    "address": "Addr",
    "cpus": "CPUs",
    "ns": "",
    **{word: word.upper() for word in ("gid", "id", "ip", "ipc", "mtu", "os", "pid", "tty", "uid")},
}


class Field(NamedTuple):
    """The JSON options of one protobuf field, comparable to a struct tag in Go."""

    name: str
    key: str = ""  # Dots in the JSON key create nested objects.
    always: bool = False  # If True, the field is written even when it is empty.
    default: int = 0  # The value to use if the JSON key or the protobuf field is missing.
    minimum: int = 0
    quoted: bool = False  # If True, the number is written as a string.
    split: bool = False  # If True, each "name=value" of a list is written as ["name", "value"].


class Constant(NamedTuple):
    """A JSON key with a fixed value and no corresponding protobuf field."""

    key: str
    value: str


# These fields come first in each message's JSON, in the same order as in Docker's output.
LAYOUTS: Mapping[type[Message], tuple[str | Field | Constant, ...]] = {
    api.Annotations: (Field("name", always=True), Field("labels", always=True)),
    api.ServiceSpec: (
        Field("task", "TaskTemplate", always=True),
        Constant("TaskTemplate.Runtime", "container"),
        Field("replicated", "Mode.Replicated"),
        Field("global_service", "Mode.Global"),
        Field("replicated_job", "Mode.ReplicatedJob"),
        Field("global_job", "Mode.GlobalJob"),
        Field("update", "UpdateConfig"),
        Field("rollback", "RollbackConfig"),
        Field("endpoint", "EndpointSpec"),
    ),
    api.ReplicatedService: (Field("replicas", always=True, default=defaults.REPLICAS),),
    api.ReplicatedJob: (
        Field("max_concurrent", always=True), Field("total_completions", always=True),
    ),
    api.UpdateConfig: (
        Field("parallelism", always=True),
        "delay_ns", "failure_action", "monitor_ns",
        Field("max_failure_ratio", always=True),
    ),
    api.TaskSpec: (
        Field("container", "ContainerSpec", always=True),
        "resources",
        Field("restart", "RestartPolicy"),
        "placement", "networks", "log_driver",
        Field("force_update", always=True),
    ),
    api.NetworkReference: (
        Field("network_id", "Target"), "aliases", Field("driver_options", "DriverOpts"),
    ),
    api.ResourceRequirements: (
        "limits",
        Field("pids_limit", "Limits.Pids"),
        "reservations",
        Field("swap_bytes", minimum=-1),
    ),
    api.Resources: ("nano_cpus", "memory_bytes", Field("generic", "GenericResources")),
    api.RestartPolicy: ("condition", "delay_ns", Field("max_attempts", always=True)),
    api.Placement: ("constraints", "preferences", Field("max_replicas_per_node", "MaxReplicas")),
    api.PlacementPreference: (Field("spread_descriptor", "Spread.SpreadDescriptor", always=True),),
    api.ContainerSpec: (
        "image", "labels", "command", "args", "hostname", "env", "dir", "user", "groups", "init",
        "stop_signal", "tty", "open_stdin", "read_only", "mounts", "stop_grace_period_ns",
        Field("health_check", "Healthcheck"),
        "hosts",
        Field("dns", "DNSConfig"),
        "secrets", "configs",
        Constant("Isolation", "default"),
        "sysctls", "capability_add", "capability_drop", "ulimits",
        Field("oom_score_adj", minimum=-1000),
    ),
    api.Privileges: (
        Field("selinux_disable", "SELinuxContext.Disable"),
        Field("selinux_user", "SELinuxContext.User"),
        Field("selinux_role", "SELinuxContext.Role"),
        Field("selinux_type", "SELinuxContext.Type"),
        Field("selinux_level", "SELinuxContext.Level"),
        Field("seccomp_mode", "Seccomp.Mode"),
        Field("seccomp_profile", "Seccomp.Profile"),
        Field("apparmor_mode", "AppArmor.Mode"),
        Field("apparmor_profile", "AppArmor.Profile"),
    ),
    api.Device: (
        Field("source", "PathOnHost"),
        Field("target", "PathInContainer"),
        Field("permissions", "CgroupPermissions"),
    ),
    api.DeviceRequest: ("driver", Field("count", minimum=-1), Field("device_ids", "DeviceIDs")),
    api.Mount: (
        Field("type", default=api.MOUNT_TYPE_VOLUME),
        "source", "target", "read_only",
        Field("bind_propagation", "BindOptions.Propagation"),
        Field("bind_create_source", "BindOptions.CreateMountpoint"),
        Field("volume_no_copy", "VolumeOptions.NoCopy"),
        Field("volume_labels", "VolumeOptions.Labels"),
        Field("volume_subpath", "VolumeOptions.Subpath"),
        Field("volume_driver", "VolumeOptions.DriverConfig.Name"),
        Field("volume_options", "VolumeOptions.DriverConfig.Options"),
        Field("tmpfs_size_bytes", "TmpfsOptions.SizeBytes"),
        Field("tmpfs_mode", "TmpfsOptions.Mode"),
        Field("tmpfs_options", "TmpfsOptions.Options", split=True),
    ),
    api.HealthCheck: ("test", "interval_ns", "timeout_ns", "start_period_ns", "start_interval_ns"),
    api.Ulimit: (
        Field("name", always=True),
        Field("hard", always=True, minimum=-1),
        Field("soft", always=True, minimum=-1),
    ),
    api.SecretReference: tuple(Field(n, always=True) for n in ("file", "secret_id", "secret_name")),
    api.ConfigReference: tuple(Field(n, always=True) for n in ("file", "config_id", "config_name")),
    api.FileTarget: (
        Field("name", always=True),
        Field("uid", always=True, quoted=True),
        Field("gid", always=True, quoted=True),
        Field("mode", always=True, default=defaults.FILE_MODE),
    ),
    api.SecretSpec: (Field("template_driver", "Templating.Name"),),
    api.ConfigSpec: (Field("template_driver", "Templating.Name"), Field("data", always=True)),
    api.ClusterSpec: (
        Field(
            "task_history_limit", "Orchestration.TaskHistoryRetentionLimit",
            always=True, minimum=-(2**63),
        ),
        Field("snapshot_interval", "Raft.SnapshotInterval", always=True),
        Field("max_snapshots", "Raft.KeepOldSnapshots", always=True),
        Field("slow_follower_entries", "Raft.LogEntriesForSlowFollowers"),
        Field("election_tick", "Raft.ElectionTick"),
        Field("heartbeat_tick", "Raft.HeartbeatTick"),
        Field("heartbeat_period_ns", "Dispatcher.HeartbeatPeriod", always=True),
        Field("certificate_expiry_ns", "CAConfig.NodeCertExpiry", always=True),
        Field("force_rotate", "CAConfig.ForceRotate"),
        Field("auto_lock", "EncryptionConfig.AutoLockManagers", always=True),
    ),
    api.NodeDescription: (
        "hostname", *(Field(name, always=True) for name in ("platform", "resources", "engine")),
    ),
}  # fmt: skip

# Docker has no equivalent of these fields, so the codec neither writes nor reads them.
HIDDEN_FIELDS: Mapping[type[Message], tuple[str, ...]] = {
    api.ServiceSpec: (
        "domains",
        "depends_on",
        "aliases",
        "remove_after_ns",
        "unstarted",
        "explicit_defaults",
        "confined",
        "isolated",
        "data_from",
        "unserved_domains",
    ),
    api.ContainerSpec: ("attach_first", "health_is_advisory"),
    api.NetworkReference: (
        "network_name",
        "implicit",
        "encrypted",
        "internal",
        "fixed_address",
        "links",
    ),
    api.NodeSpec: ("drain",),
    api.NodeDescription: ("images", "volumes", "port_faults", "routes", "conditions"),
    api.EngineDescription: ("runtime", "runtime_reason"),
    api.NodeStatus: ("changed_at_ns",),
    api.DataPath: ("fallback",),
    api.ManagerView: ("learner",),
}

# Requests that set these unsupported keys are rejected. Ignoring them would change how tasks run.
UNSUPPORTED_KEYS: Mapping[type[Message], tuple[str, ...]] = {
    api.TaskSpec: ("PluginSpec", "NetworkAttachmentSpec"),
    api.Privileges: ("CredentialSpec",),
    api.Mount: (
        "ClusterOptions", "ImageOptions", "BindOptions.NonRecursive",
        "BindOptions.ReadOnlyNonRecursive", "BindOptions.ReadOnlyForceRecursive",
    ),
    api.ConfigReference: ("Runtime",),
    api.SecretSpec: ("Driver",),
    api.ClusterSpec: (
        "CAConfig.ExternalCAs", "CAConfig.SigningCACert", "CAConfig.SigningCAKey",
        "TaskDefaults.LogDriver",
    ),
}  # fmt: skip
