"""Show the progress of services until they have converged."""

import math
import shutil
import sys
from collections.abc import Collection, Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from typing import Any

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.output.long_waits import NodeWaitLog
from swarm.cli.output.progress import ProgressDisplay
from swarm.cli.output.verdict import add_verdicts, finish_stacks
from swarm.cli.service.change_flags import wait_limit_s, warn_of_unused_timeout
from swarm.client import Client, SwarmError
from swarm.client.operations.services import stack_name
from swarm.client.operations.stacks.domains import wait_for_certificates
from swarm.client.operations.waiting.convergence import check_stopped, wait_for_service
from swarm.client.operations.waiting.deployment_monitor import (
    DeploymentError,
    describe_halted_update,
)
from swarm.client.operations.waiting.health import wait_until_working
from swarm.client.operations.waiting.progress import Convergence, ServiceProgress
from swarm.model.networks.domain_requests import find_unserved_pages, list_sites
from swarm.model.networks.proxy import CERTIFICATE_SERVICE
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.updates import has_canary, is_rolling_back

# The release of a converged service can still wait for another service, such as at its canary.
_CONFIRM_RELEASE_S = 5.0


def report_change(
    client: Client,
    name: str,
    answer: api.CreateServiceResponse | api.UpdateServiceResponse,
    flags: Mapping[str, Any],
    *,
    scaling: bool = False,
    domains: Collection[str] = (),
) -> None:
    """Print the manager's warnings, then wait for the service unless --detach is given.

    Also wait for the certificates of `domains`, and after an update for the service's stack.
    """
    view, quiet, timeout_ns = answer.service, flags["quiet"], flags["wait_timeout"]
    print_warnings(answer.warnings)
    click.echo(name)
    warn_of_unused_timeout(timeout_ns, detach=flags["detach"])
    if not flags["detach"]:
        try:
            show_progress(client, view, name, quiet=quiet, timeout_ns=timeout_ns, scaling=scaling)
            is_visited = list_sites(view.spec) or find_unserved_pages(view.spec)
            if is_visited and not (scaling or has_canary(view.service)):
                request = api.CheckHealthRequest(service=view.service.id)
                wait_until_working(client, request, wait_limit_s(timeout_ns) or math.inf)
        except SwarmError as error:
            if stack := stack_name(view):
                raise add_verdicts(client, error, {stack: ""}) from None
            raise
        show_certificates(client, domains, quiet=quiet, timeout_ns=timeout_ns)
        if isinstance(answer, api.UpdateServiceResponse):
            if answer.release and not has_canary(view.service):
                _await_release(client, stack_name(view))
            check_stacks_of(client, [view], timeout_ns, quiet=quiet)
    elif scaling:
        print_warnings(describe_halted_update(view.service))


def _await_release(client: Client, stack: str) -> None:
    """Give the leader a moment to confirm a release. The stack's verdict reports a failure."""
    with explain_interrupt("stack ls"), suppress(DeploymentError):
        wait_until_working(client, api.CheckHealthRequest(stack=stack), _CONFIRM_RELEASE_S)


def check_stacks_of(
    client: Client, changed: Iterable[api.ServiceView], timeout_ns: int | None, *, quiet: bool
) -> None:
    """End with the verdicts of the stacks whose services have converged after a change.

    Raise CliError if one doesn't work. A user who stops a service expects that, so it is left out.
    """
    done_by_stack = {
        stack: "The change was made."
        for view in changed
        if (stack := stack_name(view)) and not is_scaled_to_zero(view.spec)
    }
    with explain_interrupt("stack ls"):
        finish_stacks(client, done_by_stack, wait_limit_s(timeout_ns), quiet=quiet)


def show_progress(
    client: Client,
    view: api.ServiceView,
    name: str,
    *,
    quiet: bool = False,
    timeout_ns: int | None = None,
    scaling: bool = False,
) -> None:
    """Wait for a service. `view` is the manager's answer to the change.

    `wait_for_service` describes `scaling` and the errors.
    """
    display, node_waits = new_display(quiet=quiet), NodeWaitLog(client, quiet=quiet)

    def show(progress: ServiceProgress) -> None:
        display.update(progress)
        node_waits.update({view.service.name: progress})

    with explain_interrupt(f"service ps {name}"):
        progress = wait_for_service(
            client,
            view.service.id,
            timeout_s=wait_limit_s(timeout_ns),
            rollback_requested=is_rolling_back(view.service),
            scaling=scaling,
            on_progress=show,
        )
    if scaling and is_scaled_to_zero(view.spec):
        check_stopped(client.tasks.list(service_ids=[view.service.id]))
    _finish_display(display, name, progress, quiet=quiet)


def show_certificates(
    client: Client, domains: Collection[str], *, quiet: bool, timeout_ns: int | None
) -> None:
    """Wait until the domains have certificates, or raise SwarmError."""

    def print_line(text: str) -> None:
        if not quiet:
            click.echo(text)

    # This wait ends by itself when nothing moves, so a script needs no default timeout.
    timeout_s = None if timeout_ns is None else wait_limit_s(timeout_ns)
    with explain_interrupt(f"service logs {CERTIFICATE_SERVICE}"):
        for domain, end in wait_for_certificates(client, domains, timeout_s, print_line):
            print_line(f"https://{domain} has a certificate, valid until {end:%Y-%m-%d}.")


def new_display(*, quiet: bool) -> ProgressDisplay:
    tty = sys.stdout.isatty()
    width = shutil.get_terminal_size().columns if tty else 80
    return ProgressDisplay(sys.stdout, tty=tty, quiet=quiet, width=width)


def _finish_display(
    display: ProgressDisplay, name: str, progress: Convergence, *, quiet: bool
) -> None:
    done = "job complete" if progress.view.job else f"verify: Service {name} converged"
    display.finish(progress.canary or progress.view.schedule or done)
    if quiet and (message := progress.canary or progress.view.message):
        click.echo(f"service {name}: {message}", err=True)
    print_warnings([*progress.warnings, *progress.advice])


@contextmanager
def explain_interrupt(command: str) -> Generator[None]:
    """If the user presses Ctrl-C in the block, say that this cancels nothing."""
    try:
        yield
    except KeyboardInterrupt:
        click.echo("Operation continuing in background.")
        click.echo(f"Use `swarmctl {command}` to check progress.")
        raise
