"""Says which unsupported Compose keys are ignored, which get a warning, and which refuse the file.

A key may be ignored only if that exposes no data or traffic, and lifts no limit. A key that is
missing from these tables is refused, so a new key of the specification is safe
(docs/design/deployments.md). The tables name nested keys with dots, and leave out the positions in
lists.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Ignored(NamedTuple):
    """A key that protects nothing, but that a program may miss."""

    # The text of the warning. A list of the ignored keys is printed after it.
    text: str


class Refused(NamedTuple):
    """A key that protects something, unless its value matches one of two patterns."""

    remedy: str = "Remove it."
    # These values ask for what every container gets.
    default: str = ""
    # These values are ignored with a warning.
    harmless: str = ""


# A key with the rule None gets no warning, because its user has nothing to do.
Rule = Ignored | Refused | None
Rules = Mapping[str, Rule]

IGNORED = Ignored("These settings are ignored")
IPV6 = Ignored("Networks have only IPv4, so these settings are ignored")


def _ignored(keys: str) -> dict[str, Rule]:
    return dict.fromkeys(keys.split(), IGNORED)


def _silent(keys: str) -> dict[str, Rule]:
    return dict.fromkeys(keys.split())


def _refused(keys: str, remedy: str) -> dict[str, Rule]:
    return dict.fromkeys(keys.split(), Refused(remedy))


_ISOLATION = Refused("Remove it to use an ordinary container.", "default|process")

SERVICE: Rules = {
    # Only the `compose` commands use these keys.
    **_silent("pull_refresh_after"),
    # This key is for `docker compose watch`, which belongs on a laptop.
    **_silent("develop"),
    # These keys are for Windows, or only describe something.
    **_silent("cpu_count cpu_percent credential_spec ports.app_protocol"),
    # Weights only divide a busy machine among its containers, and are no limits.
    **_silent("cpu_shares blkio_config.weight blkio_config.weight_device"),
    # Only a Docker that runs with SELinux needs labels, and only on the folders of its node.
    **_silent("volumes.bind.selinux"),
    "domainname": Ignored("Put the domain in hostname, because this key is ignored"),
    "external_links": Ignored("Use an external network, because this key is ignored"),
    **_ignored("annotations mac_address models provider volumes.volume.labels volumes.image"),
    # These keys would give a container more than it gets here.
    **_ignored("cpu_rt_period cpu_rt_runtime device_cgroup_rules oom_kill_disable"),
    **_ignored("cgroup use_api_socket uts"),
    **_refused(
        "blkio_config.device_read_bps blkio_config.device_read_iops "
        "blkio_config.device_write_bps blkio_config.device_write_iops",
        "Remove it to run without this limit.",
    ),
    **_refused("storage_opt", "Remove it, or use read_only and a tmpfs with a size."),
    **_refused("cgroup_parent", "Remove it, and set limits with cpus and mem_limit."),
    **_refused("pre_start post_start", "Run the command in the service's entrypoint instead."),
    **_refused("pre_stop", "Let the entrypoint run the command when it gets the stop signal."),
    "isolation": _ISOLATION,
    "runtime": Refused(
        "Remove it to use the node's own runtime.", r"runc|crun|io\.containerd\.runc\.v2", "nvidia"
    ),
    "umask": Refused("Set it in the service's entrypoint instead.", "0+22", "0*|0*2"),
    "userns_mode": Refused("Remove it, and set user to run without root.", "host"),
    "volumes.bind.recursive": Refused(
        "Remove it. A bind includes the mounts below it, and read_only covers them.",
        "enabled|writable",
    ),
}

# These are the settings of a service for one of its networks.
ATTACHMENT: Rules = {
    "ipv6_address": IPV6,
    **_ignored("interface_name link_local_ips mac_address priority"),
    # The networks host and none have no use for these keys.
    **_ignored("aliases driver_opts ipv4_address"),
    "gw_priority": Refused("Remove it to send outgoing traffic through the node.", "0"),
    "use_service_name_alias": Refused("Remove it, or rename the service.", "true"),
}

NETWORK: Rules = {
    **_ignored("ipam.options ipam.config.ip_range ipam.config.aux_addresses"),
    "enable_ipv4": Refused("Remove it, because networks have only IPv4.", "true"),
}

EXTERNAL_NETWORK: Rules = {
    # An external network keeps its own settings.
    **_silent("attachable enable_ipv4 enable_ipv6 ipam"),
    "internal": Refused("Remove it, and create the external network with --internal.", "false"),
}

SECRET: Rules = _refused("driver driver_opts", "Remove it to store the secret in the cluster.")

BUILD: Rules = {
    # These keys don't change the image.
    **_silent("cache_from cache_to provenance sbom"),
    **_ignored("entitlements extra_hosts platforms privileged shm_size"),
    **dict.fromkeys(
        ("secrets.uid", "secrets.gid", "secrets.mode"),
        Ignored("Use RUN --mount=type=secret, because these keys of a build's secret are ignored"),
    ),
    "isolation": _ISOLATION,
    "network": Refused("Remove it to let the build reach the network.", "default|bridge", "host"),
    "ulimits": Refused("Run ulimit in the Dockerfile's steps instead."),
}
