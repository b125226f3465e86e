"""Show a deployment or a rollback: its steps, its new advice, and its verdict."""

from __future__ import annotations

import math
import re
import shutil
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.framework.flags import Value, docker_bool_option, list_option, metavar, option_group
from swarm.cli.framework.session import Session
from swarm.cli.output.long_waits import ImageStepLog, NodeWaitLog, WaitLog
from swarm.cli.output.verdict import add_verdicts, print_verdict, try_read_verdict
from swarm.cli.service.change_flags import wait_limit_s
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.client import Client, SwarmError
from swarm.client.errors import UnavailableError
from swarm.client.operations.files.copies import warn_of_skipped
from swarm.client.operations.images.builds import BuildError
from swarm.client.operations.plans import NOUN_BY_TABLE, is_sent_file
from swarm.client.operations.stacks.advice import AdviceMemory
from swarm.client.operations.stacks.deployments import (
    DeployOptions,
    Observer,
    deploy_stack,
    wait_for_deployment,
)
from swarm.client.operations.waiting.health import (
    wait_until_working,
)
from swarm.client.operations.waiting.progress import Convergence, describe_problem, describe_status
from swarm.client.registry_logins import registry_auth
from swarm.compose.files.copy_rules import FileChoices
from swarm.compose.project import Note, merge_notes
from swarm.compose.stack import Stack
from swarm.model.messages import copy_with
from swarm.model.quoting import join_words
from swarm.model.services.health import Phase
from swarm.model.services.sites import list_failed
from swarm.model.stacks.releases import name_release
from swarm.model.text import name_all

_VERB_BY_ACTION = {
    api.STACK_ACTION_CREATED: "Creating",
    api.STACK_ACTION_UPDATED: "Updating",
    api.STACK_ACTION_REMOVED: "Removing",
}


def _parse_path(text: str) -> str:
    if not text:  # An unset variable must not choose for the whole project.
        raise ValueError("the path is empty")
    return text


path_flags = option_group(
    list_option(
        "--import",
        "imports",
        type=metavar("path"),
        help="Copy a mounted path into a new volume, which containers can write to",
    ),
    list_option(
        "--keep",
        type=Value("path", _parse_path),
        help="Keep the volume's version of a file that you have changed too",
    ),
    list_option(
        "--overwrite",
        type=Value("path", _parse_path),
        help="Replace or delete a file in the cluster, as your project has it",
    ),
)
registry_auth_option = docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to Swarm agents"
)
_PIPE = re.compile(r"(^|[=,])(-|/dev/stdin|/(dev|proc/self)/fd/[0-9]+)($|,)")


def read_options(session: Session, flags: Mapping[str, Any], **others: Any) -> DeployOptions:
    """Return the options for the flags that all deploying commands have."""
    # A flag after the command of `compose run` would be the container's.
    # A pipe such as <(pass show shop) has a name that is gone when the command has ended.
    is_repeatable = "entrypoint" not in flags and not any(map(_PIPE.search, session.words))
    command = join_words(["swarmctl", *session.words]) if is_repeatable else ""
    return DeployOptions(
        imports=flags["imports"],
        files=FileChoices(flags["keep"], flags["overwrite"], command),
        check_index=flags.get("check_index"),
        login=partial(registry_auth, session.environment),
        sends_login=flags["with_registry_auth"],
        **others,
    )


class DeploymentDisplay(Observer):
    """Shows a stack's deployment. With `quiet`, it prints only warnings and errors.

    A terminal gets a live line for each service that changes, until the verdict replaces them. A
    log gets only problems and long waits.
    """

    def __init__(self, client: Client, stack: str, *, quiet: bool) -> None:
        self._client, self._stack, self._quiet = client, stack, quiet
        self._advice = AdviceMemory(client, stack)
        self._live = new_display(quiet=quiet or not sys.stdout.isatty())
        self._has_changes = self._is_rollback = False
        self._shown_names: set[str] = set()
        # The services and their problems that the log has.
        self._logged: set[tuple[str, str]] = set()
        self._node_waits = NodeWaitLog(client, quiet=quiet)
        self._other_waits = WaitLog(quiet=quiet)
        self._image_step: ImageStepLog | None = None

    def deploy(
        self,
        stack: Stack,
        options: DeployOptions,
        before_send: Callable[[Stack], object] = lambda _: None,
    ) -> api.DeployStackResponse:
        """Call `deploy_stack`, and print its changes or the output of the build that has failed."""
        self._advice.load(keeps_notes=False)
        try:
            answer = deploy_stack(self._client, stack, options, self, before_send)
        except BuildError as error:
            self.on_build_output("")
            click.echo(error.output, nl=False, err=True)
            raise
        finally:
            self._end_image_step()
        self.print_changes(answer.changes)
        return answer

    def roll_back(
        self, request: api.RollbackStackRequest, shown: Collection[str] = ()
    ) -> api.RollbackStackResponse:
        """Send a rollback, and print its changes. The user has seen the texts in `shown`."""
        self._advice.load(keeps_notes=True)
        self._is_rollback = True
        answer = self._client.stacks.rollback(request)
        restored = copy_with(answer.release, number=answer.rollback_to)
        # With data, the answer has the release that is being replaced, and so the wrong commit.
        if answer.transfers:
            self.on_step(f"Returning stack {request.name} and its data to release {request.to}")
        elif any(change.action != api.STACK_ACTION_UNCHANGED for change in answer.changes):
            self.on_step(f"Returning stack {request.name} to {name_release(restored)}")
        self.print_changes(answer.changes)
        self._has_changes |= bool(answer.transfers)
        for note in (text for text in answer.notes if text not in shown):
            click.echo(note, err=True)
        self.on_warnings([text for text in answer.warnings if text not in shown])
        self.on_advice(answer.advice)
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

    def detach(self, release: api.Release) -> None:
        """End a command that doesn't wait, and so has no verdict."""
        self.save_advice()
        hint = f"Check it with `swarmctl explain stack {self._stack}`."
        text = f"{name_release(release)} continues in the background. {hint}"
        self.on_step(f"{self._stack}: {text if self._has_changes else 'nothing has changed'}")

    def save_advice(self) -> None:
        """Let the cluster remember this command's advice, so that the next one leaves it out."""
        self._advice.save()

    def wait(
        self,
        specs: Sequence[api.ServiceSpec],
        changes: Sequence[api.StackChange],
        timeout_ns: int | None,
        *,
        domains: Collection[str] = (),
        forgives_broken_checks: bool = True,
    ) -> None:
        """Call `wait_for_deployment`, and end with the stack's verdict, also in an error."""
        try:
            with explain_interrupt(f"explain stack {self._stack}"):
                progress_by_name = wait_for_deployment(
                    self._client,
                    self._stack,
                    [spec.annotations.name for spec in specs],
                    changes,
                    self,
                    domains=domains,
                    timeout_s=wait_limit_s(timeout_ns),
                    forgives_broken_checks=forgives_broken_checks,
                    # A hundred certificates take longer than a script's default timeout.
                    limits_certificates=timeout_ns is not None,
                )
            canaries = [one.canary for one in progress_by_name.values() if one.canary]
            answer = try_read_verdict(self._client, self._stack)
            if list_failed(answer.sites) and not canaries:
                # A site has failed since the wait, which decides whether that is a passing error.
                request = api.CheckHealthRequest(stack=self._stack)
                wait_until_working(self._client, request, wait_limit_s(timeout_ns) or math.inf)
                answer = try_read_verdict(self._client, self._stack)
            self._live.update_lines([])
            self._print_skipped(specs)
            for one in progress_by_name.values():
                self.on_warnings(one.warnings)
                self.on_advice(one.advice)
        except SwarmError as error:
            self._print_skipped(() if isinstance(error, UnavailableError) else specs)
            raise add_verdicts(self._client, error, {self._stack: ""}) from None
        finally:
            self._live.keep_lines()
            self.save_advice()
        for text in canaries:
            click.echo(text, err=self._quiet)
        if not self._has_changes:
            self.on_step(f"{self._stack}: nothing has changed")
        print_verdict(answer.verdict, quiet=self._quiet)

    def _print_skipped(self, specs: Sequence[api.ServiceSpec]) -> None:
        self.on_warnings(warn_of_skipped(self._client, specs, with_kept=self._is_rollback))

    def on_notes(self, notes: Sequence[Note]) -> None:
        self._print_advice(api.Advice(place=place, text=text) for place, text in merge_notes(notes))

    def on_advice(self, advice: Sequence[str]) -> None:
        self._print_advice(api.Advice(text=text) for text in advice)

    def _print_advice(self, advice: Iterable[api.Advice]) -> None:
        for one in self._advice.select_new(advice):
            self._live.keep_lines()
            click.echo(f"{one.place or 'warning'}: {one.text}", err=True)

    def on_warnings(self, warnings: Sequence[str]) -> None:
        if warnings:
            self._live.keep_lines()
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
            self._log_progress(shown)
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
        text = f"{self._stack}: waiting, because {reason}"
        self._live.update_lines([text])
        self._other_waits.continue_wait(lambda: text)

    def _log_progress(self, progress_by_name: Mapping[str, Convergence]) -> None:
        """Print each problem once, and name the services that take long."""
        names_by_problem: dict[str, list[str]] = {}
        for name, progress in progress_by_name.items():
            # If waiting is hopeless, the error follows immediately.
            problem = "" if progress.ended else describe_problem(progress)
            if problem and (name, problem) not in self._logged:
                self._logged.add((name, problem))
                names_by_problem.setdefault(problem, []).append(name)
        for problem, names in names_by_problem.items():
            self.on_step(f"{', '.join(names)}: {problem}")
        unfinished = {name: one for name, one in progress_by_name.items() if not one.converged}
        self._node_waits.update({name: one.view for name, one in unfinished.items()})
        if unfinished and not any(one.view.preparing_node_ids for one in unfinished.values()):
            name = min(unfinished, key=lambda name: unfinished[name].health.phase is Phase.HELD)
            self._other_waits.continue_wait(lambda: f"{name}: {describe_status(unfinished[name])}")
