"""`swarmctl completion`, and tab completion for the names of services, nodes and so on.

click generates the shell scripts. They call swarmctl with the partial command line.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click
from click.shell_completion import CompletionItem, get_completion_class

from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.session import Session
from swarm.client import SwarmError
from swarm.model.stacks import stack_of

if TYPE_CHECKING:
    from swarm import api
    from swarm.client import Client

_TIMEOUT_S = 2.0
"""Completion gives up after this many seconds, so that the shell doesn't hang."""
_SHELLS = ("bash", "fish", "zsh")


@click.command(
    "completion",
    cls=DockerCommand,
    usage="(bash|fish|zsh)",
    help="Generate the autocompletion script for a shell",
)
@click.argument("shell")
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    if shell not in _SHELLS:
        raise CliError(f'unknown shell "{shell}": takes {", ".join(_SHELLS)}', EXIT_USAGE)
    found = get_completion_class(shell)
    assert found is not None
    program = ctx.find_root().info_name or "swarmctl"
    script = found(ctx.find_root().command, {}, program, "_SWARMCTL_COMPLETE")
    # Avoid `script.source()`, which runs bash to check its version.
    click.echo(script.source_template % script.source_vars())


def offer_names(command: click.Command) -> None:
    """Enable name completion for the command's parameters that refer to cluster objects."""
    for parameter in command.params:
        words = _words_of(command, parameter)
        list_names = next((ask for word, ask in _NAMES if word in words), None)
        if list_names is not None:
            _complete_with(parameter, list_names)


def _words_of(command: click.Command, parameter: click.Parameter) -> set[str]:
    """Return the parameter's placeholders in the help text, such as SERVICE or NODE."""
    if isinstance(parameter, click.Option):
        return {_FLAGS[name] for name in parameter.opts if name in _FLAGS}
    if command.name == "create":
        return set()  # a new name can't be completed
    text = parameter.metavar or str(getattr(command, "usage", None) or "")
    return set(re.findall(r"[A-Za-z]+", text))


def _complete_with(
    parameter: click.Parameter, list_names: Callable[[Client], Iterable[str]]
) -> None:
    def complete(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        prefix, comma, start = incomplete.rpartition(",")
        names = sorted(set(_fetch_names(ctx, list_names)))
        return [CompletionItem(prefix + comma + name) for name in names if name.startswith(start)]

    parameter.shell_complete = complete


def _fetch_names(ctx: click.Context, list_names: Callable[[Client], Iterable[str]]) -> list[str]:
    """Fetch completion candidates. Return an empty list if the cluster is unreachable."""
    typed = ctx.find_root().params
    session = Session(tuple(typed.get("host") or ()), context=typed.get("context") or "")
    try:
        return list(list_names(session.client))
    except SwarmError:
        return []
    finally:
        session.close()


def _service_annotations(client: Client) -> list[api.Annotations]:

    services = client.services.list(deadline_s=_TIMEOUT_S)
    return [view.spec.annotations for view in services]


def _service_names(client: Client) -> Iterable[str]:
    return [found.name for found in _service_annotations(client)]


def _stack_names(client: Client) -> Iterable[str]:
    return filter(None, (stack_of(found.labels) for found in _service_annotations(client)))


def _node_names(client: Client) -> Iterable[str]:

    nodes = client.nodes.list(deadline_s=_TIMEOUT_S)
    return [view.node.description.hostname for view in nodes]


def _secret_names(client: Client) -> Iterable[str]:

    secrets = client.secrets.list(deadline_s=_TIMEOUT_S)
    return [secret.spec.annotations.name for secret in secrets]


def _config_names(client: Client) -> Iterable[str]:

    configs = client.configs.list(deadline_s=_TIMEOUT_S)
    return [config.spec.annotations.name for config in configs]


def _volume_names(client: Client) -> Iterable[str]:

    answer = client.volumes.list(deadline_s=_TIMEOUT_S)
    return [volume.name for volume in answer.volumes]


def _container_names(client: Client) -> Iterable[str]:
    from swarm.cli.container.list import RUN_LABEL

    return [found.name for found in _service_annotations(client) if RUN_LABEL in found.labels]


_NAMES: tuple[tuple[str, Callable[[Client], Iterable[str]]], ...] = (
    ("SERVICE", _service_names),
    ("NODE", _node_names),
    ("SECRET", _secret_names),
    ("CONFIG", _config_names),
    ("STACK", _stack_names),
    ("CONTAINER", _container_names),
    ("VOLUME", _volume_names),
    ("worker", lambda _: ("worker", "manager")),
    ("bash", lambda _: _SHELLS),
)
_FLAGS = {
    "--secret": "SECRET",
    "--secret-add": "SECRET",
    "--secret-rm": "SECRET",
    "--config": "CONFIG",
    "--config-add": "CONFIG",
    "--config-rm": "CONFIG",
}
