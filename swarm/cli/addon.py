"""`swarmctl addon`: deploys, upgrades and exports the stacks that come with swarmctl."""

from __future__ import annotations

import textwrap
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click

from swarm import api
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.compose.releases import roll_back
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.help import describe_commands
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import plan_flag, wait_timeout_flag
from swarm.cli.service.plan import print_plan
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.addons.addon import (
    Addon,
    Deployed,
    ForeignStackError,
    Values,
    find_deployed,
    generate_missing_secrets,
    merge_values,
    open_stack,
    write_files,
)
from swarm.client.operations.addons.images import pin_base, require_registries
from swarm.client.operations.addons.known import ADDON_BY_NAME
from swarm.client.operations.addons.secret_files import merge_secrets
from swarm.client.operations.stacks.deployments import DeployOptions, plan_stack
from swarm.client.operations.waiting.health import list_broken_stacks, visit_sites, wait_for_sites
from swarm.compose.stack import Stack
from swarm.model.quoting import quote_word
from swarm.model.services.sites import describe_answers, is_working

# With the names of the add-ons, the lines of the help have at most 80 characters.
_KEYS_WIDTH = 66
_ADDONS = ADDON_BY_NAME.values()
_NAMES = describe_commands("Add-ons", [(one.name, one.summary) for one in _ADDONS])
_KEYS = describe_commands(
    "Keys",
    [
        ("" if number else one.name, line)
        for one in _ADDONS
        for number, line in enumerate(textwrap.wrap(", ".join(one.keys), _KEYS_WIDTH))
    ],
)

addon = DockerGroup("addon", help="Deploy built-in stacks, such as HTTPS and monitoring")


@addon.command(
    "enable",
    help="Deploy or upgrade an add-on, and wait until it runs",
    epilog=f"{_NAMES}\n\n{_KEYS}\n\nValues are kept for the next run. KEY= restores the default.\n"
    "CERTIFICATE, DNS_CREDENTIALS and OUTAGE_PAGE name files. - is stdin.\n"
    "TRUSTED_PROXIES names your CDN or balancer, so that programs see the visitor.\n"
    "If a change breaks the add-on or a site, the command takes it back.\n"
    "An add-on is a stack, so `swarmctl stack rm` removes it.",
)
@plan_flag
@flags.quiet_option("Suppress progress output")
@wait_timeout_flag
@flags.docker_bool_option(
    "--yes", "-y", help="Agree to all questions, also to an authority's terms"
)
@click.argument("name")
@click.argument("assignments", metavar="KEY=VALUE", nargs=-1)
@click.pass_obj
def enable(
    session: Session,
    name: str,
    assignments: tuple[str, ...],
    plan: bool,
    quiet: bool,
    wait_timeout: int | None,
    yes: bool,
) -> int:
    chosen, given = _find_addon(name), dict(map(_split, assignments))
    return _deploy(session.client, chosen, given, wait_timeout, plan=plan, quiet=quiet, yes=yes)


def list_upgradable(client: Client) -> list[str]:
    """Return the names of the enabled add-ons. Warn of those that run from exported files."""
    names: list[str] = []
    for one in _ADDONS:
        deployed = None
        with suppress(ForeignStackError):
            deployed = find_deployed(client, one)
        if deployed and deployed.is_manual:
            advice = f"Upgrade it yourself, or run `swarmctl addon enable {one.name}`."
            print_warnings([f"Skipped stack {one.stack}, which runs from your own files. {advice}"])
        elif deployed:
            names.append(one.name)
    return names


def upgrade_addons(client: Client, *, plan: bool) -> int:
    """Do what `addon enable` does for each enabled add-on, also after one of them has failed."""
    exit_codes = [0]

    def upgrade(name: str) -> None:
        click.echo(f"Looking for updates of the add-on {name}")
        exit_codes.append(_deploy(client, ADDON_BY_NAME[name], {}, None, plan=plan))

    try_each(list_upgradable(client), upgrade)
    return max(exit_codes)


def _deploy(
    client: Client,
    chosen: Addon,
    given: Values,
    wait_timeout: int | None,
    *,
    plan: bool,
    quiet: bool = False,
    yes: bool = False,
) -> int:
    """Deploy this version's stack with the newest images, and return the exit code."""
    deployed = find_deployed(client, chosen)
    kept = deployed.values if deployed else dict[str, str]()
    values = merge_values(chosen, kept, given)
    files = merge_secrets(chosen, deployed, values, given)
    print_warnings(chosen.check_values(values, given))
    chosen.check_before(client, values)
    secrets = generate_missing_secrets(client, chosen)
    display = DeploymentDisplay(client, chosen.stack, quiet=quiet)
    # An add-on's tag names a minor version, and this command is the way to get its fixes.
    options = DeployOptions(resolve="always")
    safety = _SafetyNet(client, chosen)

    def finish_preparing(built: Stack) -> None:
        chosen.check_built(client, built, values, kept)
        if deployed:
            safety.record_state()
        for secret in secrets:
            client.secrets.create(secret)
            if chosen.secret_notice:
                click.echo(chosen.secret_notice.format(secret.data.decode()))

    with open_stack(chosen, values) as stack:
        files.add_to(stack)
        problems = pin_base(client, stack, deployed)
        try:
            if deployed:
                require_registries(client, stack, problems)
        except SwarmError:
            if not given:
                raise
            # A user can still change a setting while a registry is down.
            options = DeployOptions(resolve="missing")
        print_warnings(problems)
        for remark in files.remarks:
            display.on_step(remark)
        # The plan also finds a taken port or a missing right before anything is built or created.
        with_secrets = replace(stack, secrets=[*stack.secrets, *secrets])
        if plan:
            planned = plan_stack(client, with_secrets, options, display)
            return print_plan(planned, None, can_check_index=False)
        plan_stack(client, with_secrets, DeployOptions(resolve="never"))
        if not yes and (questions := _list_questions(chosen, values, deployed)):
            require_consent("\n".join(questions), "--yes")
        answer = display.deploy(stack, options, finish_preparing)
    try:
        display.wait(stack.services, answer.changes, wait_timeout)
        remark = chosen.check_after(client, stack, values) or ("" if deployed else chosen.next_step)
        safety.require_sites()
    except SwarmError as error:
        if any(one.action != api.STACK_ACTION_UNCHANGED for one in answer.changes):
            safety.take_back(error, wait_timeout, quiet=quiet)
        raise
    display.on_step(f"The add-on {chosen.name} runs as the stack {stack.name}. {remark}".rstrip())
    return 0


class _SafetyNet:
    """Records what works before an add-on changes, and goes back if the change breaks that."""

    def __init__(self, client: Client, chosen: Addon) -> None:
        self._client, self._addon = client, chosen
        self._has_worked = False
        self._status_by_url: dict[str, int] = {}
        self._lost: list[api.SiteAnswer] = []
        # 0 stands for the last good release.
        self._release = 0

    def record_state(self) -> None:
        client, stack = self._client, self._addon.stack
        self._has_worked = stack not in list_broken_stacks(client)
        working = (one for one in visit_sites(client) if is_working(one.status))
        self._status_by_url = {one.url: one.status for one in working}
        with suppress(NotFoundError):
            views = client.stacks.history(stack, brief=True)
            self._release = next((view.release.number for view in views if view.is_serving), 0)

    def require_sites(self) -> None:
        """Raise CliError if a site has lost its answer, its page or its password."""
        if self._find_lost():
            raise CliError(f"After the change, {describe_answers(self._lost)}.")

    def _find_lost(self) -> bool:
        self._lost = wait_for_sites(self._client, self._status_by_url)
        return bool(self._lost)

    def take_back(self, error: SwarmError, wait_timeout: int | None, *, quiet: bool) -> None:
        """Roll back and raise CliError, unless `error` has cost nothing that worked before."""
        if not (self._has_worked or self._lost or self._find_lost()):
            return
        click.echo(error.message, err=True)
        request = api.RollbackStackRequest(name=self._addon.stack, to=self._release)
        roll_back(self._client, request, wait_timeout, quiet=quiet)
        still = f" Even so, {describe_answers(self._lost)}." if self._find_lost() else ""
        raise CliError(
            f"The change of the add-on {self._addon.name} has failed, so its earlier release runs "
            f"again.{still} Look for the cause in `swarmctl stack ps {self._addon.stack}` and in "
            "the services' logs, because the next run tries the same images."
        )


@addon.command("export", help="Write an add-on's files, so that you can change them", epilog=_NAMES)
@click.argument("name")
@click.argument("folder")
def export(name: str, folder: str) -> None:
    chosen = _find_addon(name)
    write_files(chosen, Path(folder))
    file = quote_word(str(Path(folder, chosen.paths[0])))
    click.echo(f"Deploy your changes with `swarmctl stack deploy -c {file} {chosen.stack}`.")
    if chosen.variables:
        click.echo("That command takes the values from your environment, and keeps none.")


def _find_addon(name: str) -> Addon:
    if name not in ADDON_BY_NAME:
        raise CliError(f'There is no add-on "{name}". Choose one of {", ".join(ADDON_BY_NAME)}.')
    return ADDON_BY_NAME[name]


def _split(assignment: str) -> tuple[str, str]:
    key, equals, value = assignment.partition("=")
    if not equals:
        raise CliError(f'"{key}" has no value. Write KEY=VALUE, and enable one add-on at a time.')
    return key, value


def _list_questions(chosen: Addon, values: Values, deployed: Deployed | None) -> list[str]:
    terms = chosen.describe_terms(values)
    accepted = chosen.describe_terms(deployed.values) if deployed else ""
    questions = [terms] if terms != accepted else []
    if deployed and deployed.is_manual:
        questions.append(
            f"The stack {chosen.stack} was deployed from a file. If you have changed that file, "
            "the add-on undoes your changes. --plan shows the differences."
        )
    return questions
