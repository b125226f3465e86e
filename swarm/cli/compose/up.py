"""`swarmctl compose up` and `create`: deploy a project by the rules of Docker Compose."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.compose.attached import AttachedUp
from swarm.cli.compose.deploy import print_deployment
from swarm.cli.compose.files import ComposeOptions, print_notes
from swarm.cli.compose.images import image_flags, provide_images, select_builds, select_pulled
from swarm.cli.compose.output import ProjectOutput
from swarm.cli.compose.project_files import import_flag, prepare_files, print_import
from swarm.cli.compose.running import parse_scale
from swarm.cli.compose.startup import Startup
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
from swarm.cli.service.wait import show_certificates
from swarm.client.operations.digests import pin_images
from swarm.client.operations.service_states import ServiceState, read_states
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks import (
    check_domains,
    fill_volumes,
    list_awaited_domains,
    plan_stack,
    send_stack,
)
from swarm.client.registry_logins import registry_auth
from swarm.compose.project_files import ProjectFiles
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
    ("build", "no_build"),
)

registry_auth_option = docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to swarm agents"
)
_create_flags = option_group(
    image_flags,
    import_flag,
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
    unsupported=("--menu", "--renew-anon-volumes", "-V", "--watch", "-w"),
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
@docker_bool_option("--detach", "-d", help="Detached mode: Run containers in the background")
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
@timeout_option
@docker_bool_option("--timestamps", help="Show timestamps")
@docker_bool_option(
    "--wait", help="Wait for services to be running|healthy. Implies detached mode."
)
@wait_timeout_flag
@_create_flags
@click.pass_obj
def up(options: ComposeOptions, services: tuple[str, ...], **flags: Any) -> int:
    stack, files = _read_request(options, services, flags)
    named = _find_names(stack, services) or stack.names
    if flags["plan"]:
        return _plan(Deployment.prepare(options.session, stack, files, flags), named, flags)
    deployment = Deployment.prepare(options.session, stack, files, flags)
    startup = Startup(deployment.before, must_run=flags["wait"], quiet=flags["quiet"])
    is_attached = not (flags["detach"] or flags["wait"] or flags["no_start"])
    if flags["wait_timeout"] is not None and (is_attached or flags["no_start"]):
        print_warnings(["--wait-timeout has no effect without --detach or --wait."])
    if flags["timeout"] is not None and not is_attached:
        print_warnings(["--timeout has no effect in the background. Set stop_grace_period."])
    foreground = _foreground(options.session, stack, named, startup, flags) if is_attached else None
    _submit(deployment, named, flags)
    if foreground is not None:
        return foreground.run()
    if not flags["no_start"]:
        startup.wait(options.session.client, stack.names, flags["wait_timeout"])
        domains = list_awaited_domains(stack) if flags["wait"] else ()
        show_certificates(
            options.session.client, domains, quiet=flags["quiet"], timeout_ns=flags["wait_timeout"]
        )
    return 0


@docker_command("create", help="Create services without starting them")
@_create_flags
@click.pass_obj
def create(options: ComposeOptions, services: tuple[str, ...], **flags: Any) -> None:
    flags |= {"no_start": True, "no_deps": False, "always_recreate_deps": False, "quiet": False}
    stack, files = _read_request(options, services, flags)
    deployment = Deployment.prepare(options.session, stack, files, flags)
    _submit(deployment, _find_names(stack, services) or stack.names, flags)


@dataclass(frozen=True)
class Deployment:
    """A stack that is ready to deploy. `before` holds the services' states before deployment."""

    session: Session
    stack: Stack
    files: ProjectFiles
    before: Sequence[ServiceState]
    with_registry_auth: bool

    @classmethod
    def prepare(
        cls, session: Session, stack: Stack, files: ProjectFiles, flags: dict[str, Any]
    ) -> Deployment:
        """Build and pull the stack's images according to `flags`, and read the current state.

        Raise SwarmError if the project's name is too long, or if a build or a pull fails.
        """
        _check_project_name(stack)
        check_domains(session.client, stack)
        if not flags.get("plan"):
            provide_images(session, stack, flags)
        before = read_states(session.client, services_of(session.client, stack.name))
        return cls(session, stack, files, before, flags["with_registry_auth"])

    def submit(
        self,
        *,
        recreate: Collection[str] = (),
        keep: Collection[str] = (),
        prune: bool = False,
        check_index: int | None = None,
        quiet: bool = False,
    ) -> None:
        """Deploy the stack that `revise_stack` returns."""
        stack, client = self.revise_stack(recreate, keep), self.session.client
        on_start, imports = partial(print_import, stack, quiet=quiet), self.files.imports
        fill_volumes(
            client, stack, imports, prune=prune, check_index=check_index, on_start=on_start
        )
        answer = send_stack(client, stack, prune=prune, check_index=check_index, login=self.login)
        print_deployment(answer, quiet=quiet)

    @property
    def login(self) -> Callable[[str], str] | None:
        return partial(registry_auth, self.session.environment) if self.with_registry_auth else None

    def revise_stack(self, recreate: Collection[str], keep: Collection[str]) -> Stack:
        """Return a stack that restarts the services that have finished or are in `recreate`.

        The services in `keep` retain their deployed spec.
        """
        old_by_name = {state.name: state for state in self.before}
        specs: list[api.ServiceSpec] = []
        for spec in self.stack.services:
            old = old_by_name.get(spec.annotations.name)
            if old is not None and (old.is_finished or old.name in recreate):
                spec.task.force_update = old.view.spec.task.force_update + 1
            specs.append(old.view.spec if old is not None and old.name in keep else spec)
        return replace(self.stack, services=specs)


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


def _read_request(
    options: ComposeOptions, services: Sequence[str], flags: dict[str, Any]
) -> tuple[Stack, ProjectFiles]:
    """Load the stack with its files, and apply `--no-deps` and `--scale`.

    Raise CliError if flags conflict.
    """
    for pair in _CONFLICTS:
        if all(map(flags.get, pair)):
            one, other = (name.replace("_", "-") for name in pair)
            raise CliError(f"--{one} and --{other} are incompatible")
    stack = options.load_stack(services)
    print_notes(stack.notes)
    if services and flags["no_deps"]:
        stack = stack.only(_find_names(stack, services))
    if services and flags["remove_orphans"]:
        print_warnings(["--remove-orphans has no effect if you name services."])
        flags["remove_orphans"] = False
    for service, replicas in map(parse_scale, flags["scale"]):
        (name,) = _find_names(stack, [service])
        spec = stack.services[stack.names.index(name)]
        if not spec.HasField("replicated"):
            raise CliError(
                f"Service {service} can't be scaled, because its mode is not replicated."
            )
        spec.replicated.replicas = replicas
    client, quiet = options.session.client, flags["quiet"] or flags.get("plan", False)
    return stack, prepare_files(client, stack, flags["imports"], quiet=quiet, prefers_binds=True)


def _apply_flags(
    deployment: Deployment, named: Sequence[str], flags: dict[str, Any]
) -> tuple[set[str], set[str]]:
    """Apply `--no-start` to the specs. Return the services to recreate, and those to keep."""
    stack = deployment.stack
    active = {state.name for state in deployment.before if not state.is_stopped}
    for spec in stack.services if flags["no_start"] else ():
        name = spec.annotations.name
        if name not in active and not spec.HasField("replicated"):
            raise CliError(f"Service {name} can't be created without being started.")
        if name not in active:
            spec.replicated.replicas = 0
    recreate = set(named if flags["force_recreate"] else ())
    recreate |= set(stack.names) - set(named) if flags["always_recreate_deps"] else set[str]()
    return recreate, active if flags["no_recreate"] else set()


def _plan(deployment: Deployment, named: Sequence[str], flags: dict[str, Any]) -> int:
    """Print what `_submit` would do after the pulls and builds. Return the exit code."""
    client, prune = deployment.session.client, flags["remove_orphans"]
    stack = deployment.revise_stack(*_apply_flags(deployment, named, flags))
    deployed = {state.name: state.view.spec for state in deployment.before}
    print_warnings(pin_images(client, select_pulled(stack, flags), deployed, deployment.login))
    stack = select_builds(client, stack, flags)
    answer, _ = plan_stack(
        client,
        stack,
        prune=prune,
        check_index=flags["check_index"],
        resolve=None,
        files=deployment.files,
    )
    return print_plan(answer, flags["format"])


def _submit(deployment: Deployment, named: Sequence[str], flags: dict[str, Any]) -> None:
    recreate, keep = _apply_flags(deployment, named, flags)
    deployment.submit(
        recreate=recreate,
        keep=keep,
        prune=flags["remove_orphans"],
        check_index=flags.get("check_index"),
        quiet=flags["quiet"],
    )


def _foreground(
    session: Session, stack: Stack, named: Sequence[str], startup: Startup, flags: dict[str, Any]
) -> AttachedUp:
    selected = _find_names(stack, filter(None, [flags["exit_code_from"]]))
    shown = stack.names if flags["attach_dependencies"] else named
    shown = _find_names(stack, flags["attach"]) or [n for n in shown if stack.workflows[n].attach]
    shown = set(shown) - set(_find_names(stack, flags["no_attach"]))
    on_failure = flags["abort_on_container_failure"]
    on_exit = flags["abort_on_container_exit"] or bool(selected and not on_failure)
    output = ProjectOutput(
        session.client,
        shown,
        startup.old_task_ids,
        prefix=not flags["no_log_prefix"],
        timestamps=flags["timestamps"],
    )
    return AttachedUp(
        session.client,
        startup,
        output,
        names=stack.names,
        awaited={*(shown or named), *selected},
        owned={*named, *(set(stack.names) - startup.running_before)},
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
