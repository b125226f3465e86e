"""Images that a compose file says how to build."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.cli.framework.errors import CliError
from swarm.client import SwarmError

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.compose.stack import Build


def build_images(client: Client, builds: Sequence[Build], *, quiet: bool = False) -> None:
    """Build the images of a Compose project. Raise CliError at the first failure."""
    from swarm import api
    from swarm.cli.image.build import build_image

    for build in builds:
        context = Path(build.context)
        if not context.is_dir():
            raise CliError(f"{build.place}: the build context {build.context} is not a folder")
        settings = api.BuildSettings(
            names=[build.image, *build.tags],
            build_args=build.arguments,
            labels=build.labels,
            target=build.target,
            no_cache=build.no_cache,
        )
        file = str(context / build.dockerfile) if build.dockerfile else None
        try:
            build_image(client, settings, context, file, inline=build.inline, quiet=quiet)
        except SwarmError as error:
            raise CliError(f"{build.place}: service {build.service}: {error.message}") from None
