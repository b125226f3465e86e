"""Says which unsupported Compose keys are ignored with a warning, and which refuse the file.

A key may be ignored only if that exposes no data or traffic, and lifts no limit. A key that is
missing from these tables is refused, so a new key of the specification is safe (decision 53).
The tables name nested keys with dots, and leave out the positions in lists.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Ignored(NamedTuple):
    """A key that protects nothing."""

    reason: str = ""


class Refused(NamedTuple):
    """A key that protects something, unless its value matches the pattern `harmless`."""

    remedy: str = "Remove it."
    harmless: str = ""


Rules = Mapping[str, Ignored | Refused]


def _ignored(keys: str, reason: str = "") -> dict[str, Ignored | Refused]:
    return dict.fromkeys(keys.split(), Ignored(reason))


def _refused(keys: str, remedy: str) -> dict[str, Ignored | Refused]:
    return dict.fromkeys(keys.split(), Refused(remedy))


_ONLY_IPV4 = "networks have only IPv4"
_ISOLATION = Refused("Remove it to use an ordinary container.", "default|process")

SERVICE: Rules = {
    **_ignored("pull_policy", "only `compose` uses it"),
    **_ignored("attach", "only `compose up` uses it"),
    **_ignored("develop", "only `compose watch` uses it"),
    **_ignored("domainname", "put the domain in hostname"),
    **_ignored("annotations", "use labels instead"),
    **_ignored("external_links", "put both services on the same external network"),
    **_ignored("cpu_count cpu_percent credential_spec", "it is for Windows"),
    **_ignored("mac_address models provider pull_refresh_after ports.app_protocol"),
    **_ignored("volumes.volume.labels volumes.image"),
    # These keys would give a container more than it gets here.
    **_ignored("cpu_rt_period cpu_rt_runtime device_cgroup_rules oom_kill_disable"),
    **_ignored("cgroup use_api_socket uts volumes.bind.selinux"),
    # Weights only divide a busy machine among its containers, and are no limits.
    **_ignored("cpu_shares blkio_config.weight blkio_config.weight_device"),
    **_refused(
        "blkio_config.device_read_bps blkio_config.device_read_iops "
        "blkio_config.device_write_bps blkio_config.device_write_iops",
        "Remove it to run without this limit.",
    ),
    **_refused("volumes_from", "Mount the same named volume in both services instead."),
    **_refused("storage_opt", "Remove it, or use read_only and a tmpfs with a size."),
    **_refused("cgroup_parent", "Remove it, and set limits with cpus and mem_limit."),
    **_refused("pre_start post_start", "Run the command in the service's entrypoint instead."),
    **_refused("pre_stop", "Let the entrypoint run the command when it gets the stop signal."),
    "isolation": _ISOLATION,
    "runtime": Refused(
        "Remove it to use the node's own runtime.", r"runc|crun|nvidia|io\.containerd\.runc\.v2"
    ),
    "umask": Refused("Set it in the service's entrypoint instead.", "0*|0*2|0+22"),
    "userns_mode": Refused("Remove it, and set user to run without root.", "host"),
    "volumes.bind.recursive": Refused(
        "Remove it. A bind includes the mounts below it, and read_only covers them.",
        "enabled|writable",
    ),
}

# These are the settings of a service for one of its networks.
ATTACHMENT: Rules = {
    **_ignored("ipv6_address", _ONLY_IPV4),
    **_ignored("interface_name link_local_ips mac_address priority"),
    # The networks host and none have no use for these keys.
    **_ignored("aliases driver_opts ipv4_address"),
    "gw_priority": Refused("Remove it to send outgoing traffic through the node.", "0"),
    "use_service_name_alias": Refused("Remove it, or rename the service.", "true"),
}

NETWORK: Rules = {
    **_ignored("ipam.options ipam.config.ip_range ipam.config.aux_addresses"),
    "enable_ipv4": Refused(f"Remove it, because {_ONLY_IPV4}.", "true"),
}

EXTERNAL_NETWORK: Rules = {
    **_ignored("attachable enable_ipv4 enable_ipv6 ipam"),
    "internal": Refused("Remove it, and create the external network with --internal.", "false"),
}

SECRET: Rules = _refused("driver driver_opts", "Remove it to store the secret in the cluster.")

BUILD: Rules = {
    **_ignored("additional_contexts cache_from cache_to entitlements extra_hosts no_cache_filter"),
    **_ignored("platforms privileged provenance sbom shm_size ssh"),
    **_ignored("secrets.uid secrets.gid secrets.mode", "set it in RUN --mount=type=secret"),
    "isolation": _ISOLATION,
    "network": Refused("Remove it to let the build reach the network.", "default|bridge|host"),
    "ulimits": Refused("Run ulimit in the Dockerfile's steps instead."),
}

WORKFLOW: Rules = _ignored("develop.watch.exec.privileged")
