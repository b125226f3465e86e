"""`swarmctl addon`: deploys and exports the stacks that come with swarmctl."""

from __future__ import annotations

import shlex
import textwrap
from dataclasses import replace
from pathlib import Path

import click

from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.help import describe_commands
from swarm.cli.framework.pruning import require_consent
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import plan_flag, wait_timeout_flag
from swarm.cli.service.plan import print_plan
from swarm.client.operations.addons.addon import (
    Addon,
    Deployed,
    Values,
    find_deployed,
    generate_missing_secrets,
    merge_values,
    open_stack,
    write_files,
)
from swarm.client.operations.addons.known import ADDON_BY_NAME
from swarm.client.operations.addons.secret_files import merge_secrets
from swarm.client.operations.deployments import DeployOptions, plan_stack
from swarm.compose.stack import Stack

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
    "CERTIFICATE and DNS_CREDENTIALS name files, which become secrets. - is stdin.\n"
    "TRUSTED_PROXIES names your CDN or balancer, so that programs see the visitor.\n"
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
) -> None:
    chosen, given, client = _find_addon(name), dict(map(_split, assignments)), session.client
    deployed = find_deployed(client, chosen)
    kept = deployed.values if deployed else dict[str, str]()
    values = merge_values(chosen, kept, given)
    files = merge_secrets(chosen, deployed, values, given)
    chosen.check_before(client, values)
    secrets = generate_missing_secrets(client, chosen)
    display = DeploymentDisplay(client, chosen.stack, quiet=quiet)
    # An add-on's tag names a minor version, and this command is the way to get its fixes.
    options = DeployOptions(resolve="always")

    def finish_preparing(built: Stack) -> None:
        chosen.check_built(client, built, values, kept)
        for secret in secrets:
            client.secrets.create(secret)
            if chosen.secret_notice:
                click.echo(chosen.secret_notice.format(secret.data.decode()))

    with open_stack(chosen, values) as stack:
        files.add_to(stack)
        for remark in files.remarks:
            display.on_step(remark)
        # The plan also finds a taken port or a missing right before anything is built or created.
        with_secrets = replace(stack, secrets=[*stack.secrets, *secrets])
        if plan:
            planned = plan_stack(client, with_secrets, options, display)
            raise click.exceptions.Exit(print_plan(planned, None, can_check_index=False))
        plan_stack(client, with_secrets, DeployOptions(resolve="never"))
        if not yes and (questions := _list_questions(chosen, values, deployed)):
            require_consent("\n".join(questions), "--yes")
        answer = display.deploy(stack, options, finish_preparing)
    display.wait(stack.services, answer.changes, wait_timeout)
    remark = chosen.check_after(client, stack, values) or chosen.next_step
    if not quiet:
        click.echo(f"The add-on {name} runs as the stack {stack.name}. {remark}")


@addon.command("export", help="Write an add-on's files, so that you can change them", epilog=_NAMES)
@click.argument("name")
@click.argument("folder")
def export(name: str, folder: str) -> None:
    chosen = _find_addon(name)
    write_files(chosen, Path(folder))
    file = shlex.quote(str(Path(folder, chosen.paths[0])))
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
