"""`swarmctl cluster upgrade`: gives every node this swarmctl's version.

The add-ons come last, because their new files may need the new managers.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

import click

from swarm.cli.addon import list_upgradable, upgrade_addons
from swarm.cli.cluster.backup import no_images_flag, save_backup
from swarm.cli.cluster.unlock_keys import read_unlock_key
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import STRING
from swarm.cli.framework.passwords import read_password
from swarm.cli.framework.session import Session
from swarm.cli.machines.fleet import Fleet
from swarm.cli.service.change_flags import plan_flag
from swarm.cli.service.plan import EXIT_CHANGES
from swarm.client.contexts import find_managers
from swarm.client.endpoints import user_config_dir
from swarm.client.machines.rolling_upgrade import RollingUpgrade
from swarm.client.machines.steps import StepError, stop_at
from swarm.client.machines.upgrades import name_of
from swarm.model.text import join_names


@docker_command(
    "upgrade",
    help="Upgrade all nodes through SSH, and then the add-ons",
    epilog="Nodes get the version of this swarmctl. Add-ons also get their newest images, even if "
    "no node needs an upgrade. Name the nodes that have joined by hand. The cluster knows the SSH "
    "addresses of the others. Before a node changes, the command saves a backup in "
    "~/.swarm/backups. If it stops, run it again.",
)
@no_images_flag
@click.option(
    "--password-file", type=STRING, help="Read the backup's password from a file (default: ask)"
)
@click.option("--force", is_flag=True, help="Continue an upgrade although a stack doesn't work")
@plan_flag
@click.argument("machines", metavar="ssh://USER@HOST", nargs=-1)
@click.pass_obj
def upgrade(
    session: Session,
    machines: Sequence[str],
    no_images: bool,
    password_file: str | None,
    force: bool,
    plan: bool,
) -> int:
    steps = RollingUpgrade(session.client, machines, _Terminal())
    _, token = find_managers(session.environment, session.hosts, session.context)
    steps.reach_managers(None if plan else token)
    nodes = steps.find_machines()
    if plan:
        for view in nodes:
            steps.report_node(view, "planned")
    elif nodes:
        names = join_names([name_of(view) for view in nodes])
        click.echo(
            f"Backing up the cluster, and then upgrading {names} to {steps.version}", err=True
        )
        unlock_key = _ask_for_unlock_key(session)
        password = read_password(password_file, confirm=True)
        folder = user_config_dir(session.environment) / "backups"
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = folder / f"{time.strftime('%Y%m%d-%H%M%S')}-before-{steps.version}.backup"
        save_backup(session.client, path, password, without_images=no_images)
        steps.prepare_nodes()
        steps.switch_nodes(unlock_key, force=force)
    if plan and nodes:
        # The old managers may be unable to plan the new files.
        for name in list_upgradable(session.client):
            click.echo(f"The add-on {name} is upgraded afterwards.")
        exit_code = EXIT_CHANGES
    else:
        if not steps.skipped:
            click.echo(f"All nodes run {steps.version}.")
        try:
            exit_code = upgrade_addons(session.client, plan=plan)
            if not plan:
                steps.await_feature_level()  # A conversion may need the new add-ons.
        except (CliError, StepError):
            print_warnings(steps.skipped)
            raise
    stop_at(steps.skipped, "Run this command again when they are back, or remove those nodes.")
    return exit_code


def _ask_for_unlock_key(session: Session) -> str:
    """Make sure that the user has the key, because stopped managers can no longer tell it."""
    key = session.client.cluster.unlock_key()
    if key and read_unlock_key() != key:
        raise CliError(
            "The managers lock when they restart, and you haven't given their unlock key. Get it "
            "with `swarmctl swarm unlock-key`, and type it or pass it on stdin."
        )
    return key


class _Terminal(Fleet):
    """Shows the upgrade's progress, and asks the user."""

    def ask_for_unlock_key(self) -> str:
        return read_unlock_key()

    def on_warnings(self, warnings: Iterable[str]) -> None:
        print_warnings(warnings)

    def on_waiting(self, text: str) -> None:
        click.echo(text, err=True)

    def on_node(self, line: str) -> None:
        click.echo(line)
