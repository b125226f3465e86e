"""Specs that reach outside a deployer's stacks, each with a part of its rejection."""


def container(text: str) -> str:
    return f"task {{container {{{text}}}}}"


def volume(text: str) -> str:
    return container(f"mounts {{type: MOUNT_TYPE_VOLUME target: '/d' {text}}}")


def label(key: str, value: str = "x") -> str:
    return f"labels {{key: '{key}' value: '{value}'}}"


BIND = container("mounts {source: '/' target: '/host'}")
# These map a part of a spec to words of its refusal.
NEEDS_HOST_ACCESS = {
    BIND: "mount the node's folder /",
    volume("source: 'shop_d' volume_options {key: 'device' value: '/'}"): "driver or options",
    volume("volume_options {key: 'device' value: '/'}"): "driver or options",
    volume("source: 'shop_d' volume_driver: 'sshfs'"): "driver or options",
    container("privileged: true"): "privileged",
    container("devices {source: '/dev/sda'}"): "devices",
    container("device_requests {driver: 'nvidia'}"): "GPUs",
    container("host_pid: true"): "PID",
    container("host_ipc: true"): "IPC",
    container("capability_add: 'cap_sys_admin'"): "capability cap_sys_admin",
    container("capability_add: 'ALL'"): "capability ALL",
    container("privileges {seccomp_mode: 'unconfined'}"): "option seccomp",
    container("privileges {seccomp_mode: 'custom' seccomp_profile: '{}'}"): "option seccomp",
    container("privileges {apparmor_profile: 'unconfined'}"): "option apparmor",
    container("privileges {selinux_type: 'spc_t'}"): "option label",
    container("sysctls {key: 'kernel.shmmax' value: '1'}"): "sysctl kernel.shmmax",
    container("sysctls {key: 'net.ipv4/../../kernel/x' value: '1'}"): "sysctl",
    container("oom_score_adj: -1"): "oom_score_adj",
    container("ulimits {name: 'rtprio' soft: 99 hard: 99}"): "ulimit rtprio",
    "task {log_driver {name: 'syslog'}}": "log driver syslog",
    "task {log_driver {name: 'json-file' options {key: 'path'}}}": "log option path",
    "task {networks {network_id: 'host'}}": "network host",
}
ALWAYS_REFUSED = {
    container("secrets {secret_name: 'bank_key'}"): "secret bank_key",
    container("configs {config_name: 'bank_conf'}"): "config bank_conf",
    volume("source: 'bank_data'"): "volume bank_data",
    volume("source: 'data'"): "volume data, which belongs to no stack",
    volume("source: 'shop_/../bank_data'"): "no stack",
    volume("source: '{{.Node.Hostname}}'"): "no stack",
    volume("source: 'pr-{{\"\"}}_x'"): "no stack",
    volume(f"source: '{'a' * 64}'"): "no stack",
    volume(f"volume_{label('com.docker.swarm.service.id')}"): "label com.docker.swarm.service.id",
    "task {networks {network_id: 'bank_net'}}": "network bank_net",
    "task {networks {network_id: 'other'}}": "--network-add other ci",
    "task {networks {network_id: 'proxy' aliases: 'bank_db'}}": "name bank_db",
    container(label("caddy_0")): "label caddy_0",
    container(label("swarm.task.address")): "label swarm.task.address",
    container(label("com.docker.compose.project", "bank")): "stack bank",
    "endpoint {ports {target_port: 80 published_port: 443}}": "port 443",
    "endpoint {ports {target_port: 80 published_port: 8100}}": "port 8100",
    "depends_on {service_name: 'bank_db'}": "dependency bank_db",
}
