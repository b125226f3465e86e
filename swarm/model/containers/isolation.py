"""The settings of a task that only a container can provide."""

from swarm import api
from swarm.model.containers.security_options import format_security_options
from swarm.model.images.reference import DEMO_NAME, is_demo
from swarm.model.networks.networks import HOST
from swarm.model.nodes.runtimes import DEMO_RUNTIME, PROCESS_RUNTIME


def find_isolation_setting(
    container: api.ContainerSpec, resources: api.ResourceRequirements, *, has_networks: bool
) -> str:
    """Return the name of a setting that a plain process can't have, or "" if there is none."""
    limits = resources.limits
    value_by_name = {
        "mounts": container.mounts,
        "read_only": container.read_only,
        "hostname": container.hostname,
        "hosts": container.hosts,
        "networks": has_networks,
        "dns": container.dns.ListFields(),
        "limits.cpu": limits.nano_cpus,
        "cpuset": resources.cpuset,
        "limits.memory": limits.memory_bytes,
        "limits.pids": resources.pids_limit,
        "limits.swap": resources.HasField("swap_bytes") or resources.HasField("memory_swappiness"),
        "sysctls": container.sysctls,
        "groups": container.groups,
        "cap_add": container.capability_add,
        "cap_drop": container.capability_drop,
        "privileged": container.privileged,
        "devices": container.devices,
        "gpus": container.device_requests,
        "security_opt": any(map(_restricts, format_security_options(container.privileges))),
    }
    return next((name for name, value in value_by_name.items() if value), "")


def find_foreign_code(container: api.ContainerSpec) -> str:
    """Name the code that a task runs in addition to the demo image's server, or return ""."""
    if not is_demo(container.image):
        return f"images other than {DEMO_NAME}"
    if container.command or container.args:
        return "commands"
    return "health checks" if container.health_check.test[:1] not in ([], ["NONE"]) else ""


def find_container_need(task: api.TaskSpec) -> str:
    """Name a part of the task that the demo runtime can't run, such as "commands", or return ""."""
    if code := find_foreign_code(task.container):
        return code
    has_networks = any(
        not network.implicit and network.network_id != HOST for network in task.networks
    )
    setting = find_isolation_setting(task.container, task.resources, has_networks=has_networks)
    return setting and f"tasks with {'volumes or mounts' if setting == 'mounts' else setting}"


def _restricts(security_option: str) -> bool:
    return not security_option.endswith(("=unconfined", "=disable"))


def runs_only_demo(node: api.Node) -> bool:
    """Return True if the node has no container runtime, and so runs only the demo image."""
    return node.description.engine.runtime == DEMO_RUNTIME


def confines_nothing(node: api.Node) -> bool:
    """Return True if the node runs its tasks' commands directly on the machine."""
    return node.description.engine.runtime == PROCESS_RUNTIME
