"""`swarmctl compose up` and `create`: deploy a project, with the flags of Docker Compose."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import click

from swarm.cli.compose.attached import AttachedUp
from swarm.cli.compose.deploy import (
    DeploymentDisplay,
    path_flags,
    read_options,
    registry_auth_option,
)
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.compose.images import image_flags, read_image_flags
from swarm.cli.compose.output import ProjectOutput
from swarm.cli.compose.running import parse_scale
from swarm.cli.compose.stop import timeout_option
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import (
    STRING,
    docker_bool_option,
    ignored_option,
    list_option,
    option_group,
)
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import plan_flags, wait_timeout_flag
from swarm.cli.service.plan import print_plan
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.deployments import DeployOptions, plan_stack
from swarm.client.operations.stacks.stacks import list_awaited_domains
from swarm.client.operations.waiting.service_states import ended_task_ids, read_states
from swarm.compose.stack import Stack
from swarm.model.limits import NAME_LENGTH_MAX

_FOREGROUND_FLAGS = (
    "abort_on_container_exit", "abort_on_container_failure", "exit_code_from", "attach",
    "attach_dependencies",
)  # fmt: skip
_CONFLICTS = (
    *((one, other) for one in ("detach", "wait", "no_start") for other in _FOREGROUND_FLAGS),
    ("abort_on_container_exit", "abort_on_container_failure"),
    ("attach", "attach_dependencies"),
    ("force_recreate", "no_recreate"),
    ("always_recreate_deps", "no_recreate"),
    ("no_recreate", "renew_anon_volumes"),
    ("build", "no_build"),
)

_create_flags = option_group(
    image_flags,
    path_flags,
    docker_bool_option("--no-build", help="Don't build an image, even if it's policy"),
    docker_bool_option(
        "--force-recreate",
        help="Recreate containers even if their configuration and image haven't changed",
    ),
    docker_bool_option("--no-recreate", help="If containers are running, don't recreate them"),
    docker_bool_option(
        "--remove-orphans", help="Remove containers for services not defined in the Compose file"
    ),
    list_option(
        "--scale",
        help="Scale SERVICE to NUM instances. Overrides the `scale` setting in the Compose file if"
        " present.",
    ),
    ignored_option(
        "--yes",
        "-y",
        help='Assume "yes" as answer to all prompts and run non-interactively (always on)',
    ),
    registry_auth_option,
    click.argument("services", metavar="SERVICE", nargs=-1),
)


@docker_command(
    "up",
    help="Create and start containers",
    unsupported=("--menu", "--watch", "-w"),
)
@docker_bool_option(
    "--abort-on-container-exit", help="Stop all containers if any container was stopped"
)
@docker_bool_option(
    "--abort-on-container-failure", help="Stop all containers if any container exited with failure"
)
@docker_bool_option("--always-recreate-deps", help="Recreate dependent containers")
@list_option("--attach", help="Restrict attaching to the specified services")
@docker_bool_option(
    "--attach-dependencies", help="Automatically attach to log output of dependent services"
)
@docker_bool_option(
    "--detach", "-d", help="Detached mode: Wait until the containers work, and leave them running"
)
@click.option(
    "--exit-code-from",
    type=STRING,
    help="Return the exit code of the selected service container. Implies "
    "--abort-on-container-exit",
)
@list_option("--no-attach", help="Do not attach (stream logs) to the specified services")
@ignored_option("--no-color", help="Produce monochrome output (always on)")
@docker_bool_option("--no-deps", help="Don't start linked services")
@docker_bool_option("--no-log-prefix", help="Don't print prefix in logs")
@docker_bool_option("--no-start", help="Don't start the services after creating them")
@plan_flags
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@docker_bool_option(
    "--renew-anon-volumes",
    "-V",
    help="Recreate anonymous volumes instead of retrieving data from the previous containers",
)
@timeout_option
@docker_bool_option("--timestamps", help="Show timestamps")
@docker_bool_option(
    "--wait", help="Wait for services to be running|healthy. Implies detached mode."
)
@wait_timeout_flag
@_create_flags
@click.pass_obj
def up(options: ComposeOptions, services: tuple[str, ...], **flags: Any) -> int:
    session, stack = options.session, _read_request(options, services, flags)
    named = _find_names(stack, services)
    is_attached = not (flags["detach"] or flags["wait"] or flags["no_start"] or flags["plan"])
    chosen = _read_options(session, stack, named, flags, is_attached=is_attached)
    display = DeploymentDisplay(session.client, stack.name, quiet=flags["quiet"])
    if flags["plan"]:
        return print_plan(plan_stack(session.client, stack, chosen, display), flags["format"])
    if flags["wait_timeout"] is not None and (is_attached or flags["no_start"]):
        print_warnings(["--wait-timeout has no effect without --detach or --wait."])
    if flags["timeout"] is not None and not is_attached:
        print_warnings(["--timeout has no effect in the background. Set stop_grace_period."])
    foreground = _foreground(session, stack, named or stack.names, flags) if is_attached else None
    answer = display.deploy(stack, chosen)
    if foreground is not None:
        display.save_advice()
        return foreground.run()
    if not flags["no_start"]:
        display.wait(
            stack.services,
            answer.changes,
            flags["wait_timeout"],
            domains=list_awaited_domains(stack),
            forgives_broken_checks=not flags["wait"],
        )
    return 0


@docker_command("create", help="Create services without starting them")
@_create_flags
@click.pass_obj
def create(options: ComposeOptions, services: tuple[str, ...], **flags: Any) -> None:
    flags |= dict.fromkeys(("no_deps", "always_recreate_deps", "renew_anon_volumes"), False)
    flags["no_start"] = True
    session, stack = options.session, _read_request(options, services, flags)
    chosen = _read_options(session, stack, _find_names(stack, services), flags, is_attached=False)
    DeploymentDisplay(session.client, stack.name, quiet=False).deploy(stack, chosen)


def _check_project_name(stack: Stack) -> None:
    """Raise CliError if a shorter project name is needed for a service's or network's name."""
    names = [*stack.names, *(network.annotations.name for network in stack.networks)]
    longest = max((n for n in names if n.startswith(f"{stack.name}_")), key=len, default="")
    excess = len(longest) - NAME_LENGTH_MAX
    if excess > 0 and (shorter := stack.name[:-excess].rstrip("-_.")):
        raise CliError(
            f"The project's name is too long, because {longest} may have at most "
            f"{NAME_LENGTH_MAX} characters. Add `-p {shorter}` after `compose`, or put "
            f"`name: {shorter}` into the Compose file."
        )


def _read_request(options: ComposeOptions, services: Sequence[str], flags: dict[str, Any]) -> Stack:
    """Load the stack, and apply `--no-deps` and `--scale`.

    Raise CliError if flags conflict.
    """
    for pair in _CONFLICTS:
        if all(map(flags.get, pair)):
            one, other = (name.replace("_", "-") for name in pair)
            raise CliError(f"--{one} and --{other} are incompatible")
    stack = options.load_stack(services)
    _check_project_name(stack)
    if services and flags["no_deps"]:
        stack = stack.only(_find_names(stack, services))
    for service, replicas in map(parse_scale, flags["scale"]):
        (name,) = _find_names(stack, [service])
        spec = stack.services[stack.names.index(name)]
        if not spec.HasField("replicated"):
            raise CliError(
                f"Service {service} can't be scaled, because its mode is not replicated. "
                "Leave out the number, or change deploy.mode."
            )
        spec.replicated.replicas = replicas
    return stack


def _read_options(
    session: Session, stack: Stack, named: list[str], flags: dict[str, Any], *, is_attached: bool
) -> DeployOptions:
    """Return the options for the flags. `named` are the services that the user has typed."""
    selected = set(named or stack.names)
    renew = selected if flags["renew_anon_volumes"] else set[str]()
    recreate = selected if flags["force_recreate"] else renew
    dependencies = set(stack.names) - selected if flags["always_recreate_deps"] else set[str]()
    return read_options(
        session,
        flags,
        prune=flags["remove_orphans"],
        recreate=recreate | dependencies,
        renew=renew and renew | dependencies,
        # The foreground would otherwise show nothing for a service that has finished.
        rerun=stack.names if is_attached else named,
        keeps_deployed=flags["no_recreate"],
        starts=not flags["no_start"],
        **read_image_flags(flags),
    )


def _foreground(
    session: Session, stack: Stack, named: Sequence[str], flags: dict[str, Any]
) -> AttachedUp:
    before = read_states(session.client, services_of(session.client, stack.name))
    running = {state.name for state in before if state.running_tasks}
    selected = _find_names(stack, filter(None, [flags["exit_code_from"]]))
    shown = stack.names if flags["attach_dependencies"] else named
    shown = _find_names(stack, flags["attach"]) or [n for n in shown if stack.workflows[n].attach]
    shown = set(shown) - set(_find_names(stack, flags["no_attach"]))
    on_failure = flags["abort_on_container_failure"]
    on_exit = flags["abort_on_container_exit"] or bool(selected and not on_failure)
    output = ProjectOutput(
        session.client,
        shown,
        ended_task_ids(before),
        prefix=not flags["no_log_prefix"],
        timestamps=flags["timestamps"],
    )
    return AttachedUp(
        session.client,
        before,
        output,
        names=stack.names,
        awaited={*(shown or named), *selected},
        owned={*named, *(set(stack.names) - running)},
        aborts_on=lambda code: on_exit or (on_failure and code != 0),
        exit_code_from=next(iter(selected), ""),
        timeout_s=flags["timeout"],
    )


def _find_names(stack: Stack, services: Iterable[str]) -> list[str]:
    """Return the services' full names, such as "shop_web". Raise CliError if one is unknown."""
    names: list[str] = []
    for service in services:
        if f"{stack.name}_{service}" not in stack.names:
            raise CliError(f"no such service: {service}")
        names.append(f"{stack.name}_{service}")
    return names
