"""BuildKit's automatic arguments, such as TARGETARCH.

Source: docs.docker.com/reference/dockerfile, "Automatic platform ARGs in the global scope".
"""

from __future__ import annotations

import re

from swarm.images.dockerfile import Instruction
from swarm.model.images.architectures import go_architecture

_AUTOMATIC_NAME = re.compile("(BUILD|TARGET)(PLATFORM|OS|ARCH|VARIANT)")


def automatic_arguments(machine: str, target_platform: str) -> dict[str, str]:
    """Return the values of BUILDARCH, TARGETARCH and the other automatic arguments.

    `machine` is `uname -m` of the node that builds. `target_platform` is written
    OS/ARCHITECTURE[/VARIANT]. That node supplies a missing OS or architecture.
    """
    own = f"linux/{machine}"
    target = own if target_platform in ("", "linux") else target_platform.lower()
    target = target if "/" in target else f"linux/{target}"
    return _arguments("BUILD", own) | _arguments("TARGET", target)


def uses_automatic_arguments(instructions: list[Instruction]) -> bool:
    return any(_AUTOMATIC_NAME.search(one.rest) for one in instructions)


def _arguments(prefix: str, platform: str) -> dict[str, str]:
    """Return BuildKit's four automatic ARGs whose names start with `prefix`."""
    system, architecture, variant, *_ = [*platform.split("/"), "", ""]
    # Compose files often have `platform: linux/x86_64`, which BuildKit reads as linux/amd64.
    architecture = go_architecture(architecture)
    platform = "/".join(filter(None, (system, architecture, variant)))
    values = {"PLATFORM": platform, "OS": system, "ARCH": architecture, "VARIANT": variant}
    return {prefix + name: value for name, value in values.items()}
