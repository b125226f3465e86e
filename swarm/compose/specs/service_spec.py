"""Convert a Compose service to a ServiceSpec.

unsupported.py says what happens to the other keys. Where possible, the conversion matches
`docker stack deploy` (docker/cli, cli/compose/convert).
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.compose.errors import ComposeError
from swarm.compose.project import Note, Project
from swarm.compose.specs import unsupported
from swarm.compose.specs.command_words import split_command
from swarm.compose.specs.deploy import apply_deploy, apply_restart
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.host_access import apply_host_access
from swarm.compose.specs.mounts import apply_mounts
from swarm.compose.specs.names import Names
from swarm.compose.specs.networks import parse_references
from swarm.compose.specs.ports import apply_ports
from swarm.compose.specs.secrets_configs import apply_files
from swarm.compose.tree import (
    Listing,
    Mapping,
    Node,
    Scalar,
    as_mapping,
    as_text,
    is_null,
)
from swarm.model.services.defaults import LOG_DRIVER
from swarm.model.services.placeholders import escape_foreign_templates
from swarm.model.services.settings import list_misplaced
from swarm.model.stacks.stacks import COMPOSE_LABEL, CONTAINER_NAME_LABEL, IMAGE_LABEL, STACK_LABEL

_RETRIES_MAX = 2**31 - 1
CONDITIONS: dict[str, api.DependencyCondition.ValueType] = {
    "service_started": api.DEPENDENCY_CONDITION_STARTED,
    "service_healthy": api.DEPENDENCY_CONDITION_HEALTHY,
    "service_completed_successfully": api.DEPENDENCY_CONDITION_COMPLETED,
}


def service_spec(
    name: str, node: Mapping, project: Project, names: Names
) -> tuple[api.ServiceSpec, list[Note]]:
    """Convert a Compose service to a spec and a list of warnings, or raise ComposeError."""
    fields = Fields(node, f"services.{name}")
    notes: list[Note] = []
    fields.pop_node("build")  # The client builds the image before it deploys the stack.
    container = _parse_container(name, fields, names)
    container.health_is_advisory = True
    _apply_command(container, fields, notes)
    task = api.TaskSpec(container=container)
    spec = api.ServiceSpec(
        annotations=api.Annotations(name=names.scoped(name), labels={STACK_LABEL: names.stack}),
        task=task,
    )
    spec.annotations.labels[IMAGE_LABEL] = container.image
    spec.annotations.labels[COMPOSE_LABEL] = "true"
    if container_name := fields.text("container_name"):
        spec.annotations.labels[CONTAINER_NAME_LABEL] = container_name
    apply_restart(spec.task, fields)
    apply_deploy(spec, fields)
    _check_setting_labels(spec, fields)
    apply_ports(spec, fields, notes)
    apply_mounts(spec.task.container, fields, project, names, notes)
    apply_host_access(spec.task.container, fields, project, notes)
    apply_files(spec.task.container, fields, project, names)
    _apply_log_driver(spec.task, fields)
    _apply_dependencies(spec, fields, names)
    spec.task.networks.extend(parse_references(name, container_name, fields, project, names, notes))
    _apply_platform(spec.task, fields)
    return spec, [*notes, *fields.unread_notes(unsupported.SERVICE)]


def _check_setting_labels(spec: api.ServiceSpec, fields: Fields) -> None:
    """Refuse a misplaced setting. A job would run at each deployment, or data lack its backup."""
    for label in list_misplaced(spec):
        raise fields.error("labels", f"has {label}, which works only under deploy.labels. Move it.")


def image_of(name: str, node: Mapping, stack: str) -> str:
    """Return the service's image name, which defaults to STACK-SERVICE for a built image.

    Raise ComposeError if the service has neither `image` nor `build`.
    """
    image = node.get("image")
    written = as_text(image, f"services.{name}.image") if image is not None else ""
    if written:
        return written
    if node.get("build") is None:
        raise ComposeError(node.place, f"services.{name} needs an image or a build section")
    return name_own_image(stack, name)


def name_own_image(stack: str, service: str) -> str:
    return f"{stack}-{service}".lower()


def _parse_container(name: str, fields: Fields, names: Names) -> api.ContainerSpec:
    image = image_of(name, fields.node, names.stack)
    fields.pop_node("image")
    container = api.ContainerSpec(
        image=image,
        labels=fields.text_map("labels") | {STACK_LABEL: names.stack},
        hostname=fields.text("hostname"),
        env=_parse_env(fields),
        dir=fields.text("working_dir"),
        user=fields.text("user"),
        groups=fields.text_list("group_add"),
        tty=bool(fields.boolean("tty")),
        open_stdin=bool(fields.boolean("stdin_open")),
        read_only=bool(fields.boolean("read_only")),
        stop_signal=fields.text("stop_signal"),
        hosts=_parse_hosts(fields),
        capability_add=sorted(_capability_name(c) for c in fields.text_list("cap_add")),
        capability_drop=sorted(_capability_name(c) for c in fields.text_list("cap_drop")),
        sysctls=fields.text_map("sysctls"),
        ulimits=_parse_ulimits(fields),
        init=fields.boolean("init"),
        stop_grace_period_ns=fields.duration_ns("stop_grace_period"),
        oom_score_adj=fields.integer("oom_score_adj", -1000, 1000),
        health_check=_health_check(fields.section("healthcheck")),
    )
    container.dns.nameservers.extend(fields.text_list("dns"))
    container.dns.search.extend(fields.text_list("dns_search"))
    container.dns.options.extend(fields.text_list("dns_opt"))
    return container


def _parse_env(fields: Fields) -> list[str]:
    node = as_mapping(fields.pop_node("environment"), fields.path_of("environment"))
    # A name without a value removes the image's variable.
    entries = (
        name if is_null(value) else f"{name}={as_text(value, 'environment')}"
        for name, value in node.entries.items()
    )
    return list(map(escape_foreign_templates, entries))


def _apply_command(container: api.ContainerSpec, fields: Fields, notes: list[Note]) -> None:
    entrypoint = _parse_command(fields, "entrypoint", notes)
    command = _parse_command(fields, "command", notes)
    if (_is_empty(fields, "entrypoint") or entrypoint == [""]) and command:
        # A spec can't clear the image's entrypoint, but replacing it has the same effect.
        container.command.extend(command)
        return
    container.command.extend(entrypoint)
    container.args.extend(command)
    notes += [
        fields.note(key, "is empty, so the image's own is used.")
        for key in ("command", "entrypoint")
        if _is_empty(fields, key)
    ]


def _is_empty(fields: Fields, key: str) -> bool:
    node = fields.node.get(key)
    return (
        not node.items
        if isinstance(node, Listing)
        else isinstance(node, Scalar) and node.value == ""
    )


def _parse_command(fields: Fields, key: str, notes: list[Note]) -> list[str]:
    node = fields.pop_node(key)
    if node is None:
        return []
    if isinstance(node, Listing):
        return [as_text(item, fields.path_of(key)) for item in node]
    try:
        words, rest = split_command(as_text(node, fields.path_of(key)))
    except ValueError as error:
        raise ComposeError(node.place, f"{fields.path_of(key)}: {error}") from None
    if rest:
        operator = rest.lstrip("0123456789")[0]
        notes.append(fields.note(key, f"ends at {operator}, because no shell runs it. Use sh -c."))
    return words


def _parse_hosts(fields: Fields) -> list[str]:
    node = as_mapping(fields.pop_node("extra_hosts"), fields.path_of("extra_hosts"))
    return [
        f"{as_text(address, fields.path_of('extra_hosts'))} {name}"
        for name, addresses in node.entries.items()
        for address in (addresses.items if isinstance(addresses, Listing) else (addresses,))
    ]


def _capability_name(text: str) -> str:
    name = text.strip().upper()
    return name if name == "ALL" or name.startswith("CAP_") else f"CAP_{name}"


def _parse_ulimits(fields: Fields) -> list[api.Ulimit]:
    node = as_mapping(fields.pop_node("ulimits"), fields.path_of("ulimits"))
    found: list[api.Ulimit] = []
    for name, value in node.entries.items():
        path = f"{fields.path_of('ulimits')}.{name}"
        whole = value if isinstance(value, Mapping) else _same_twice(value)
        limits = Fields(whole, path)
        soft, hard = limits.integer("soft"), limits.integer("hard")
        if soft is None or hard is None:
            raise ComposeError(value.place, f"{path} needs both soft and hard")
        found.append(api.Ulimit(name=name, soft=soft, hard=hard))
    return found


def _same_twice(value: Node) -> Mapping:
    return Mapping({"soft": value, "hard": value}, value.place)


def _health_check(fields: Fields | None) -> api.HealthCheck | None:
    if fields is None:
        return None
    if fields.boolean("disable"):
        fields.ignore_rest()
        return api.HealthCheck(test=["NONE"])
    test = fields.pop_node("test")
    health = api.HealthCheck(retries=fields.count("retries", _RETRIES_MAX) or 0)
    if isinstance(test, Listing):
        health.test.extend(as_text(item, fields.path_of("test")) for item in test)
        if health.test and health.test[0] not in ("NONE", "CMD", "CMD-SHELL"):
            raise ComposeError(
                test.place, f"{fields.path_of('test')} must begin with CMD, CMD-SHELL or NONE"
            )
    elif test is not None:
        health.test.extend(["CMD-SHELL", as_text(test, fields.path_of("test"))])
    for key in ("interval", "timeout", "start_period", "start_interval"):
        setattr(health, f"{key}_ns", fields.duration_ns(key) or 0)
    return health


def _apply_log_driver(task: api.TaskSpec, fields: Fields) -> None:
    logging = fields.section("logging")
    if logging is None:
        return
    driver, options = logging.text("driver"), logging.text_map("options")
    if driver or options:
        task.log_driver.CopyFrom(api.LogDriver(name=driver or LOG_DRIVER, options=options))


def _apply_dependencies(spec: api.ServiceSpec, fields: Fields, names: Names) -> None:
    node = as_mapping(fields.pop_node("depends_on"), fields.path_of("depends_on"))
    for name, how in node.entries.items():
        one = Fields(as_mapping(how, "depends_on"), f"{fields.path_of('depends_on')}.{name}")
        condition = one.one_of("condition", CONDITIONS)
        one.pop_node("required")  # check_references has already handled optional dependencies.
        spec.depends_on.append(
            api.ServiceDependency(
                service_name=names.scoped(name),
                condition=condition or api.DEPENDENCY_CONDITION_STARTED,
                restart=bool(one.boolean("restart")),
            )
        )


def _apply_platform(task: api.TaskSpec, fields: Fields) -> None:
    """Restrict placement to the service's `platform`, written OS[/ARCHITECTURE[/VARIANT]]."""
    written: Sequence[str] = fields.text("platform").split("/")
    if written[0]:
        architecture = written[1] if len(written) > 1 else ""
        task.placement.platforms.append(api.Platform(os=written[0], architecture=architecture))
