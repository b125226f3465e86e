"""The rules of docs/reference/rights.md, stated again without the code that enforces them."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase

from simulator.world.agent_checks import list_host_access
from swarm import api
from swarm.model.networks.networks import HOST, NONE
from swarm.model.stacks.stacks import PROJECT_LABEL, STACK_LABEL


def owns(user: api.UserSpec, stack: str) -> bool:
    return any(fnmatchcase(stack, own) for own in user.stacks)


def may_change(user: api.UserSpec, stack: str) -> bool:
    return user.role == api.USER_ROLE_DEPLOYER and owns(user, stack)


def prefix_of(name: str) -> str:
    return name.partition("_")[0] if "_" in name else ""


def stack_of(annotations: api.Annotations) -> str:
    return annotations.labels.get(STACK_LABEL) or prefix_of(annotations.name)


def needs_host_access(spec: api.ServiceSpec) -> bool:
    task, container = spec.task, spec.task.container
    return bool(
        list_host_access(container)
        or set(container.capability_add) - {"CHOWN", "CAP_CHOWN"}
        or container.oom_score_adj < 0
        or container.privileges.selinux_disable
        or any(not name.startswith("net.") for name in container.sysctls)
        or any(limit.name in ("nice", "rtprio") for limit in container.ulimits)
        or any(m.type == api.MOUNT_TYPE_BIND or m.volume_options for m in container.mounts)
        or task.log_driver.name not in ("", "json-file", "local", "none")
        or "path" in task.log_driver.options
        or [network.network_id for network in task.networks] == [HOST]
        or not (task.networks or spec.domains)
    )


def may_write(user: api.UserSpec, spec: api.ServiceSpec) -> bool:
    """Return True if the spec uses only what the user has."""
    return all(_judge_settings(user, spec))


def _judge_settings(user: api.UserSpec, spec: api.ServiceSpec) -> Iterator[bool]:
    container = spec.task.container
    yield may_change(user, stack_of(spec.annotations))
    yield user.host_access or not needs_host_access(spec)
    used = [
        *(secret.secret_name for secret in container.secrets),
        *(config.config_name for config in container.configs),
        *(m.source for m in container.mounts if m.source and m.type == api.MOUNT_TYPE_VOLUME),
        *(dependency.service_name for dependency in spec.depends_on),
    ]
    yield all(owns(user, prefix_of(other.partition("{{")[0])) for other in used)
    for labels in (
        spec.annotations.labels,
        container.labels,
        *(m.volume_labels for m in container.mounts),
    ):
        yield not any(key.startswith("com.docker.swarm.") for key in labels)
        yield all(owns(user, labels[key]) for key in (STACK_LABEL, PROJECT_LABEL) if key in labels)
    yield not any(
        key.startswith("traefik.") for key in (*spec.annotations.labels, *container.labels)
    )
    for domain in spec.domains:
        yield any(fnmatchcase(domain.name, granted) for granted in user.domains)
        yield not domain.middlewares
    for number in filter(None, (port.published_port for port in spec.endpoint.ports)):
        yield any(granted.first <= number <= granted.last for granted in user.ports)
    for network in spec.task.networks:
        other = network.network_name or network.network_id
        if other not in (HOST, NONE) and not owns(user, prefix_of(other)):
            yield other in user.networks and not network.fixed_address
            yield not any("." in alias for alias in network.aliases)
