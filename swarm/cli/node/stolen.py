"""`swarmctl node rm --stolen`: removes a machine, and says what the user must still change."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarm import api
from swarm.cli.cluster.ca import wait_for_rotation
from swarm.cli.cluster.unlock_keys import print_unlock_key
from swarm.cli.framework.errors import print_warnings
from swarm.client import Client
from swarm.client.operations.ca import remove_stolen_node
from swarm.model.docker.certificate_configs import NAME_PREFIX
from swarm.model.quoting import quote_operand
from swarm.model.text import blank_unprintable

# Maps each field of Exposure to its heading.
_HEADINGS = {
    "secrets": "Change these secrets",
    "configs": "Change any passwords and keys in these configs",
    "environments": "Change any passwords in the variables of these services",
    "registry_logins": "Change the registry passwords of these stacks and services",
    "channels": "Revoke the URLs of these notification channels",
    "backup_passwords": "Replace these backup targets, with a new location and password",
    "s3_keys": "Revoke the S3 keys of these backup targets",
    "repositories": "The node had keys that read and delete the backups in these repositories",
    "restorable_volumes": "These volumes have backups. Restore each with `swarmctl backup restore`",
    "volumes": "These volumes have no backup. Give each up with `swarmctl volume abandon`",
    "tokens": "Replace these tokens. The thief can pose as a manager to those who use them",
}


def remove_stolen(
    client: Client, references: Sequence[str], *, force: bool, abandon_volumes: bool
) -> None:
    """Remove the nodes. Print the lists before waiting, which a manager that is down prolongs."""
    knew_keys = False
    for reference in references:
        key = client.nodes.get(reference).node.id if reference == "self" else reference
        request = api.RemoveStolenNodeRequest(
            reference=key, force=force, abandon_volumes=abandon_volumes
        )
        answer = remove_stolen_node(client, request)
        click.echo("\n\n".join(describe_removal(answer)))
        knew_keys |= answer.removed.was_manager
    if not knew_keys:
        return
    if unlock_key := client.cluster.unlock_key():
        click.echo("\nThe unlock key is replaced. Managers that are down still need the old one.")
        print_unlock_key(unlock_key)
    _warn_of_absent_managers(client)
    wait_for_rotation(client)
    click.echo(
        "\nThe rotation of the root has ended. Make a new backup with `swarmctl backup create`, "
        "and delete the older ones. They would bring back the stolen keys."
    )


def _warn_of_absent_managers(client: Client) -> None:
    for view in client.nodes.list():
        if view.manager.reachability == api.REACHABILITY_UNREACHABLE:
            name = blank_unprintable(view.node.description.hostname)
            text = (
                f"Manager {name} can't be reached, and still trusts the stolen machine. A thief "
                "who reaches it first can take over the cluster. Keep the thief out of your "
                f"network until it is back, or also run "
                f"`swarmctl node rm --stolen {quote_operand(name)}`."
            )
            print_warnings([text])


def describe_removal(answer: api.RemoveStolenNodeResponse) -> list[str]:
    """Return the paragraphs that say what was done, and what the node could read."""
    name = blank_unprintable(answer.removed.hostname)
    if answer.removed.was_manager:
        summary = (
            f"Removed {name}, and replaced the root and the join tokens. It was a manager, so it "
            "knew all that the cluster stored."
        )
    else:
        summary = (
            f"Removed {name}, and replaced the join tokens. These lists cover the tasks that it "
            "has in the task history."
        )
    paragraphs = [summary]
    for field, heading in _HEADINGS.items():
        if names := getattr(answer.exposure, field):
            paragraphs.append("\n  ".join([f"{heading}:", *map(blank_unprintable, names)]))
    if answer.exposure.secrets and any(
        config.startswith(NAME_PREFIX) for config in answer.exposure.configs
    ):
        paragraphs.append(
            f"The configs {NAME_PREFIX}* hold the keys of your HTTPS certificates. Change "
            "the secret certificates-key to order new ones, and revoke the old ones."
        )
    paragraphs.append(
        "Revoke any tokens that were saved on the machine. Check that `swarmctl node ls` and "
        "`swarmctl user ls` show nobody that the thief has added."
    )
    return paragraphs
