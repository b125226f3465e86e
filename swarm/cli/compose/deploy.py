"""Show a deployment or a rollback: its steps, the services that change, and how it has ended."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.compose.files import print_notes
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option, list_option, metavar
from swarm.cli.framework.session import Session
from swarm.cli.output.long_waits import ImageStepLog, NodeWaitLog
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.client import Client, SwarmError
from swarm.client.operations.builds import BuildError
from swarm.client.operations.deployment_monitor import DeploymentError
from swarm.client.operations.deployments import (
    DeployOptions,
    Observer,
    deploy_stack,
    wait_for_deployment,
)
from swarm.client.operations.plans import NOUN_BY_TABLE, is_sent_file
from swarm.client.operations.progress import Convergence, describe_problem, describe_status
from swarm.client.registry_logins import registry_auth
from swarm.compose.project import Note
from swarm.compose.stack import Stack
from swarm.model.networks.domains import list_sites
from swarm.model.services.health import Phase
from swarm.model.services.tasks import is_terminal
from swarm.model.stacks.releases import describe_serving, name_release
from swarm.model.units import join_names, name_all

_VERB_BY_ACTION = {
    api.STACK_ACTION_CREATED: "Creating",
    api.STACK_ACTION_UPDATED: "Updating",
    api.STACK_ACTION_REMOVED: "Removing",
}

import_flag = list_option(
    "--import",
    "imports",
    type=metavar("path"),
    help="Copy a mounted path into a new volume, which containers can write to",
)
registry_auth_option = docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to Swarm agents"
)


def read_options(session: Session, flags: Mapping[str, Any], **others: Any) -> DeployOptions:
    """Return the options for the flags that all deploying commands have."""
    return DeployOptions(
        imports=flags["imports"],
        check_index=flags.get("check_index"),
        login=partial(registry_auth, session.environment),
        sends_login=flags["with_registry_auth"],
        **others,
    )


class DeploymentDisplay(Observer):
    """Shows a stack's deployment. With `quiet`, it prints only warnings and errors.

    A terminal gets one live line for each service that changes. A log gets each step once.
    """

    def __init__(self, client: Client, stack: str, *, quiet: bool) -> None:
        self._client, self._stack, self._quiet = client, stack, quiet
        self._began = time.monotonic()
        self._live = new_display(quiet=quiet or not sys.stdout.isatty())
        # The release that the command has made. If it is unknown, the newest one is taken.
        self.release: api.Release | None = None
        self._has_changes = False
        self._shown_names: set[str] = set()
        # The services and their steps that the log has.
        self._logged: set[tuple[str, str]] = set()
        self._node_waits = NodeWaitLog(client, quiet=quiet)
        self._image_step: ImageStepLog | None = None

    def deploy(
        self,
        stack: Stack,
        options: DeployOptions,
        before_send: Callable[[Stack], object] = lambda _: None,
    ) -> api.DeployStackResponse:
        """Call `deploy_stack`, and print its changes or the output of the build that has failed."""
        try:
            answer = deploy_stack(self._client, stack, options, self, before_send)
        except BuildError as error:
            self.on_build_output("")
            click.echo(error.output, nl=False, err=True)
            raise
        finally:
            self._end_image_step()
        self.release = answer.release if answer.HasField("release") else None
        self.print_changes(answer.changes)
        return answer

    def print_changes(self, changes: Iterable[api.StackChange]) -> None:
        """Name the services that change. Other objects matter only if no service changes."""
        made = [one for one in changes if one.action in _VERB_BY_ACTION and not is_sent_file(one)]
        self._has_changes = bool(made)
        names_by_kind: dict[tuple[str, str], list[str]] = {}
        for one in [one for one in made if one.table == api.TABLE_SERVICE] or made:
            kind = _VERB_BY_ACTION[one.action], NOUN_BY_TABLE[one.table]
            names_by_kind.setdefault(kind, []).append(one.name)
            self._shown_names.add(one.name)
        for (verb, noun), names in names_by_kind.items():
            self.on_step(f"{verb} {name_all(noun, names, len(names))}")

    def print_detached(self, release: api.Release) -> None:
        """Print the last line of a command that doesn't wait."""
        hint = f"Check it with `swarmctl stack history {self._stack}`."
        text = f"{name_release(release)} continues in the background. {hint}"
        self.on_step(f"{self._stack}: {text if self._has_changes else 'nothing has changed'}")

    def wait(
        self,
        specs: Sequence[api.ServiceSpec],
        changes: Sequence[api.StackChange],
        timeout_ns: int | None,
        *,
        domains: Collection[str] = (),
        forgives_broken_checks: bool = True,
    ) -> None:
        """Call `wait_for_deployment`, and end with the release that serves, also in an error."""
        release = self.release or next((view.release for view in self._read_history()[-1:]), None)
        try:
            with explain_interrupt(f"stack ps {self._stack}"):
                progress_by_name = wait_for_deployment(
                    self._client,
                    self._stack,
                    [spec.annotations.name for spec in specs],
                    changes,
                    self,
                    domains=domains,
                    timeout_s=wait_limit_s(timeout_ns),
                    forgives_broken_checks=forgives_broken_checks,
                )
        except SwarmError as error:
            lines = (
                _describe_failure(self._read_history(), release.number, error) if release else ()
            )
            raise CliError("\n".join([error.message, *lines]), error.exit_code) from None
        finally:
            self._live.keep_lines()
        print_warnings(text for one in progress_by_name.values() for text in one.warnings)
        subject = name_release(release) if release else "the stack"
        canaries = [one.canary for one in progress_by_name.values() if one.canary]
        for text in canaries:
            click.echo(text, err=self._quiet)
        self.on_step(f"{self._stack}: {self._describe_success(subject, specs, bool(canaries))}")

    def on_notes(self, notes: Sequence[Note]) -> None:
        print_notes(notes)

    def on_warnings(self, warnings: Sequence[str]) -> None:
        print_warnings(warnings)

    def on_step(self, text: str) -> None:
        self._live.keep_lines()
        if not self._quiet:
            click.echo(text)

    def on_image_step(self, text: str) -> None:
        self.on_step(text)
        self._image_step = ImageStepLog(text, quiet=self._quiet)

    def _end_image_step(self) -> None:
        if self._image_step:
            self._image_step.close()

    def on_build_output(self, text: str) -> None:
        if not text:
            self._end_image_step()
        elif self._image_step:
            self._image_step.ingest_output(text)
        if (lines := text.strip().splitlines()) or not text:
            self._live.update_lines(lines[-1:])

    def on_progress(self, progress_by_name: Mapping[str, Convergence]) -> None:
        # An unchanged service is shown only if the deployment has to wait for it.
        self._shown_names |= {name for name, one in progress_by_name.items() if not one.converged}
        shown = {name: one for name, one in progress_by_name.items() if name in self._shown_names}
        if not sys.stdout.isatty():
            self._log_steps(shown)
            self._node_waits.update({name: one.view for name, one in shown.items()})
            return
        width, rows = max(map(len, shown), default=0), shutil.get_terminal_size().lines - 1
        # Lines that have scrolled out of the window can't be redrawn.
        fitting = sorted(shown, key=lambda name: shown[name].converged)[:rows]
        self._live.update_lines(
            [
                f"{name:<{width}}  {describe_status(shown[name])}"
                for name in shown
                if name in fitting
            ]
        )

    def on_waiting(self, reason: str) -> None:
        if (self._stack, reason) not in self._logged:
            self._logged.add((self._stack, reason))
            self.on_step(f"{self._stack}: waiting, because {reason}")

    def _log_steps(self, progress_by_name: Mapping[str, Convergence]) -> None:
        names_by_text: dict[str, list[str]] = {}
        for name, progress in progress_by_name.items():
            is_held = progress.health.phase is Phase.HELD
            # If waiting is hopeless, the error follows immediately.
            has_problem = describe_problem(progress) and not progress.ended
            has_news = is_held or progress.converged or has_problem
            text = describe_status(progress)
            # A wait is one step, although its list of dependencies shrinks.
            step = name, "held" if is_held and not progress.converged else text
            if has_news and step not in self._logged:
                self._logged.add(step)
                names_by_text.setdefault(text, []).append(name)
        for text, names in names_by_text.items():
            self.on_step(f"{', '.join(names)}: {text}")

    def _describe_success(
        self, subject: str, specs: Iterable[api.ServiceSpec], has_canary: bool
    ) -> str:
        if has_canary:
            return (
                f"{subject} waits at a canary. Run `swarmctl stack promote {self._stack}` or "
                f"`swarmctl stack abort {self._stack}`."
            )
        # We know that a site serves only if the managers have visited it.
        visited = (domain for spec in specs if list_sites(spec) for domain in spec.domains)
        urls = sorted(f"https://{domain.name}" for domain in visited if domain.port)
        text = f"{subject} serves {join_names(urls, 3)}" if urls else f"{subject} runs"
        if not self._has_changes:
            return f"nothing has changed, and {text}"
        return f"{text} after {time.monotonic() - self._began:.0f} s"

    def _read_history(self) -> Sequence[api.ReleaseView]:
        # Docker's own client records no releases, and this error must not hide a deployment's own.
        with suppress(SwarmError):
            return self._client.stacks.history(self._stack)
        return ()


def _describe_failure(
    history: Sequence[api.ReleaseView], number: int, error: SwarmError
) -> Iterator[str]:
    """Yield a line that says why the release with this number doesn't work, and what serves."""
    for release in (view.release for view in history if view.release.number == number):
        others = [view for view in history if view.release.number != number]
        subject = f"{release.stack}: {name_release(release)}"
        if release.result.state == api.RELEASE_STATE_SUCCEEDED:
            yield f"{subject} is deployed, but has the problem above."
            return
        has_failed = release.result.state == api.RELEASE_STATE_FAILED
        # An error about a task that has ended already says how it has ended.
        task = error.task if isinstance(error, DeploymentError) else None
        is_told = has_failed and task is not None and is_terminal(task)
        reason = "" if is_told else release.result.reason
        because = f", because {reason}" if reason else ""
        yield f"{subject} {'failed' if has_failed else 'is unfinished'}{because}."
        serving = [view.release for view in history if view.is_serving]
        has_good = any(view.release.result.state == api.RELEASE_STATE_SUCCEEDED for view in others)
        said = describe_serving(release, release.result.state, serving, offers_rollback=has_good)
        if text := " ".join(said):
            yield text
