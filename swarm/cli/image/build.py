"""`swarmctl build`: builds an image from a Dockerfile and makes it available to all nodes."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING, docker_bool_option, ignored_option, list_option
from swarm.cli.framework.session import Session
from swarm.cli.service.values import to_map
from swarm.client.operations.images.builds import BuildError, build_image
from swarm.client.operations.images.remote_contexts import save_context
from swarm.host import regular_file

ssh_flag = list_option(
    "--ssh",
    "ssh",
    help='SSH agent socket or keys to expose to the build (format: "default|ID=PATH")',
)
progress_flag = click.option(
    "--progress",
    type=STRING,
    expose_value=False,
    help='Set type of progress output (always "plain")',
)


@docker_command(
    "build",
    usage="[OPTIONS] PATH | URL | -",
    help="Build an image from a Dockerfile",
    unsupported=(
        "--add-host", "--annotation", "--attest",
        "--cache-from", "--cache-to", "--cgroup-parent", "--compress",
        "--cpu-period", "--cpu-quota", "--cpu-shares", "-c",
        "--cpuset-cpus", "--cpuset-mems", "--iidfile", "--isolation",
        "--memory", "-m", "--memory-swap", "--metadata-file",
        "--network", "--no-cache-filter", "--output", "-o",
        "--provenance", "--push", "--sbom", "--security-opt", "--shm-size", "--squash",
        "--ulimit",
    ),
)  # fmt: skip
@list_option("--tag", "-t", "names", help='Name and optionally a tag (format: "name:tag")')
@click.option(
    "--file", "-f", type=STRING, help='Name of the Dockerfile (default: "PATH/Dockerfile")'
)
@list_option("--build-arg", "build_args", help="Set build-time variables")
@list_option("--build-context", "contexts", help="Additional build contexts (e.g., name=path)")
@list_option("--label", "labels", help="Set metadata for an image")
@click.option("--target", type=STRING, help="Set the target build stage to build")
@ignored_option("--load", help="Load the image into the cluster (always on)")
@docker_bool_option("--no-cache", help="Do not use cache when building the image")
@click.option("--platform", type=STRING, help="Set target platform for build")
@docker_bool_option("--pull", help="Always attempt to pull all referenced images")
@list_option(
    "--secret",
    "secrets",
    help='Secret to expose to the build (format: "id=mysecret[,src=/local/secret]")',
)
@ssh_flag
@progress_flag
@ignored_option(
    "--rm",
    "--force-rm",
    hidden=True,
    help="Remove intermediate containers after a successful build (always on)",
)
@docker_bool_option("--quiet", "-q", help="Suppress the build output and print image ID on success")
@click.argument("path", metavar="PATH")
@click.pass_obj
def build(
    session: Session,
    file: str | None,
    build_args: tuple[str, ...],
    contexts: tuple[str, ...],
    labels: tuple[str, ...],
    secrets: tuple[str, ...],
    ssh: tuple[str, ...],
    quiet: bool,
    path: str,
    **fields: Any,
) -> None:
    settings = api.BuildSettings(
        build_args=parse_build_args(build_args, session.environment),
        labels=to_map(labels),
        secrets=dict(_read_secret(text, session.environment) for text in secrets),
        **fields,
    )
    with print_build(quiet=quiet) as on_output:
        start = partial(
            build_image,
            session.client,
            settings,
            contexts=to_map(contexts),
            ssh=parse_ssh(ssh),
            on_output=on_output,
        )
        image = _build_from_stdin(start, file) if path == "-" else start(path, file)
    built = ", ".join(image.names) or image.config_digest
    click.echo(image.config_digest if quiet else f"Built {built}")


@contextmanager
def print_build(*, quiet: bool) -> Generator[Callable[[str], object]]:
    """Yield a function that prints a build's output. With `quiet`, print only a failed one's."""
    try:
        yield lambda text: quiet or click.echo(text, nl=False)
    except BuildError as error:
        if quiet:
            click.echo(error.output, nl=False, err=True)
        raise


def parse_build_args(pairs: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Parse --build-arg values. A name without "=" takes its value from the environment."""
    values: dict[str, str] = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if equals:
            values[name] = value
        elif name in environment:
            values[name] = environment[name]
    return values


def parse_ssh(values: Sequence[str]) -> dict[str, list[str]]:
    """Parse --ssh values such as "default" and "ID=KEY,KEY". Return the paths by their id."""
    return {
        name or "default": [os.path.expanduser(path) for path in paths.split(",") if path]  # noqa: PTH111
        for name, paths in to_map(values).items()
    }


def _read_secret(text: str, environment: Mapping[str, str]) -> tuple[str, bytes]:
    """Parse a --secret value, and return the secret's ID and content.

    The content comes from `src=FILE` or `env=VARIABLE`. If neither is given, it comes from the
    environment variable named after the ID, or else from the file with that name.
    """
    fields = to_map(text.split(","))
    name, kind = fields.pop("id", ""), fields.pop("type", "")
    file, variable = fields.pop("src", fields.pop("source", "")), fields.pop("env", "")
    if not name or fields or kind not in ("", "file", "env"):
        raise CliError("invalid --secret. Use id=NAME,src=FILE or id=NAME,env=VARIABLE.")
    if kind == "env" or (not kind and not file and name in environment):
        variable = variable or file or name
    try:
        if variable:
            return name, os.fsencode(environment[variable])
        return name, regular_file.read(file or name)
    except OSError as error:
        raise CliError(f"secret {name}: cannot read {file or name}: {error.strerror}") from None
    except KeyError:
        raise CliError(f"secret {name}: the variable {variable} is not set") from None


def _build_from_stdin(start: Callable[..., api.Image], file: str | None) -> api.Image:
    """Build an image from a Dockerfile or a tar archive read from stdin.

    For an archive, `file` is the path of the Dockerfile inside it.
    """
    if file == "-":
        raise CliError("invalid argument: can't use stdin for both build context and dockerfile")
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        if content := save_context(sys.stdin.buffer, root):
            return start(root, "-", inline=content)
        return start(root, str(root / (file or "Dockerfile")))
