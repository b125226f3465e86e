"""The public Python library. See docs/reference/python.md.

These names are a promise to users' scripts, so they stay here when their code moves.
"""

from swarm import api
from swarm.client import (
    AmbiguousError,
    Client,
    InUseError,
    NotFoundError,
    OutdatedError,
    RefusedError,
    SwarmError,
)
from swarm.client.operations.container_lookup import find_container, get_container, list_containers
from swarm.client.operations.containers import (
    kill_task,
    prune_containers,
    start_container,
    stop_container,
    stop_options,
    stop_service,
)
from swarm.client.operations.data.backups import await_lost, back_up_stack, list_lost
from swarm.client.operations.data.transfers import (
    check_succeeded,
    wait_for_restart,
    wait_for_transfers,
)
from swarm.client.operations.data.volumes import (
    create_volume,
    find_generation,
    list_volumes,
    prune_volumes,
    remove_generation,
    remove_volumes,
)
from swarm.client.operations.filters import matcher
from swarm.client.operations.history import describe_release, describe_revision, find_differences
from swarm.client.operations.images.builds import build_image
from swarm.client.operations.images.digests import pin_images
from swarm.client.operations.images.images import list_images, load_lines, prune_images
from swarm.client.operations.logs import follow_logs, log_options
from swarm.client.operations.networks import (
    connect_container,
    disconnect_container,
    find_networks,
    inspect_network,
    prune_networks,
)
from swarm.client.operations.plans import diff_specs, plan_to_json
from swarm.client.operations.runs import await_end, watch_container
from swarm.client.operations.services import change_service, plan_change, scale_to, services_of
from swarm.client.operations.stacks.data_rollbacks import plan_data_rollback, wait_for_data_rollback
from swarm.client.operations.stacks.deployments import (
    DeployOptions,
    Observer,
    deploy_stack,
    plan_stack,
    wait_for_deployment,
)
from swarm.client.operations.stacks.stacks import load_stack
from swarm.client.operations.system import system_info
from swarm.client.operations.waiting.convergence import (
    wait_for_removal,
    wait_for_service,
    wait_for_services,
)
from swarm.client.operations.waiting.health import read_verdict, wait_for_stack

__all__ = [
    "AmbiguousError", "Client", "DeployOptions", "InUseError", "NotFoundError", "Observer",
    "OutdatedError", "RefusedError", "SwarmError", "api", "await_end", "await_lost",
    "back_up_stack", "build_image", "change_service", "check_succeeded", "connect_container",
    "create_volume", "deploy_stack", "describe_release", "describe_revision", "diff_specs",
    "disconnect_container", "find_container", "find_differences", "find_generation",
    "find_networks", "follow_logs", "get_container", "inspect_network", "kill_task",
    "list_containers", "list_images", "list_lost", "list_volumes", "load_lines", "load_stack",
    "log_options", "matcher", "pin_images", "plan_change", "plan_data_rollback", "plan_stack",
    "plan_to_json", "prune_containers", "prune_images", "prune_networks", "prune_volumes",
    "read_verdict", "remove_generation", "remove_volumes", "scale_to", "services_of",
    "start_container", "stop_container", "stop_options", "stop_service", "system_info",
    "wait_for_data_rollback", "wait_for_deployment", "wait_for_removal", "wait_for_restart",
    "wait_for_service", "wait_for_services", "wait_for_stack", "wait_for_transfers",
    "watch_container",
]  # fmt: skip
