"""Writes each stage's platform into a Dockerfile, so that buildah uses the same ones as BuildKit.

In a FROM line, buildah 1.28 expands `$BUILDPLATFORM` and `$TARGETARCH` to nothing. It also keeps
using one stage's `--platform` for later stages, so their base images have the wrong architecture.

Source: docs.docker.com/reference/dockerfile, "Automatic platform ARGs in the global scope".
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.build.dockerfile import DockerfileError, Instruction, parse, split_lines
from swarm.build.variables import Variables

_PLATFORM_FLAG = "--platform="


def pin_platforms(
    text: str, build_args: Mapping[str, str], *, build_platform: str, target_platform: str
) -> str:
    """Return the Dockerfile with the variables of its FROM lines expanded, keeping line numbers.

    If one stage has `--platform`, every stage gets that flag. Platforms are written
    OS/ARCHITECTURE[/VARIANT]. An invalid Dockerfile is returned unchanged, so that the builder
    reports the error.
    """
    try:
        instructions = parse(text)
    except DockerfileError:
        return text
    automatic = f"{_arguments('BUILD', build_platform)} {_arguments('TARGET', target_platform)}"
    variables = Variables(build_args)
    # FROM lines see only the ARGs before the first stage.
    for one in [Instruction(0, 0, "ARG", automatic), *instructions]:
        if one.keyword == "FROM":
            break
        variables.apply(one)
    stages = [one for one in instructions if one.keyword == "FROM"]
    default = target_platform if any(_PLATFORM_FLAG in one.rest for one in stages) else ""
    platform_by_stage: dict[str, str] = {}
    original = split_lines(text)
    lines = list(original)
    for one in stages:
        words = _pin_stage(one, variables, platform_by_stage, default)
        if words != one.rest.split():
            blanks = [""] * (one.last_line - one.line)
            lines[one.line - 1 : one.last_line] = [" ".join(["FROM", *words]), *blanks]
    return text if lines == original else "\n".join(lines) + "\n"


def _pin_stage(
    stage: Instruction, variables: Variables, platform_by_stage: dict[str, str], default: str
) -> list[str]:
    """Return the expanded words after FROM, and record the platform if the stage has a name."""
    flags, arguments = stage.split_flags()
    base, *alias = [variables.expand(word) or word for word in arguments.split()] or [""]
    if base.lower() in platform_by_stage:
        base = base.lower()
    platform = platform_by_stage.get(base, default)
    kept: list[str] = []
    for flag in flags:
        if flag.startswith(_PLATFORM_FLAG):
            written = flag.removeprefix(_PLATFORM_FLAG).strip("\"'")
            expanded = variables.expand(written)
            platform = written if expanded is None else expanded or platform
        else:
            kept.append(flag)
    if alias:
        platform_by_stage[alias[-1].lower()] = platform
    return [*kept, *([_PLATFORM_FLAG + platform] if platform else []), base, *alias]


def _arguments(prefix: str, platform: str) -> str:
    """Return the assignments of BuildKit's four automatic ARGs whose names start with `prefix`."""
    system, architecture, variant, *_ = [*platform.split("/"), "", ""]
    values = {"PLATFORM": platform, "OS": system, "ARCH": architecture, "VARIANT": variant}
    return " ".join(f"{prefix}{name}={value}" for name, value in values.items())
