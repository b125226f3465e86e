"""A minimal Dockerfile parser that finds base images and the line of each instruction.

The builder validates everything else. Source: docs.docker.com/reference/dockerfile.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass

INSTRUCTIONS = frozenset(
    [
        "ADD",
        "ARG",
        "CMD",
        "COPY",
        "ENTRYPOINT",
        "ENV",
        "EXPOSE",
        "FROM",
        "HEALTHCHECK",
        "LABEL",
        "MAINTAINER",
        "ONBUILD",
        "RUN",
        "SHELL",
        "STOPSIGNAL",
        "USER",
        "VOLUME",
        "WORKDIR",
    ]
)
_DIRECTIVE = re.compile(r"#\s*(\w+)\s*=\s*(\S+)\s*")
# A heredoc marker must be a separate word, so that `$((1<<20))` doesn't match.
_HEREDOC = re.compile(r"(?:^|\s)[0-9]*<<-?(['\"]?)(\w+)\1(?=\s|$)")
_VARIABLE = re.compile(r"\$(?:\{(\w+)(?::([-+])([^}]*))?\}|(\w+))")
_FROM_FLAG = re.compile(r"--from=(\S+)")


class DockerfileError(ValueError):
    """A Dockerfile is invalid. The message starts with the line number."""


@dataclass(frozen=True, slots=True)
class Instruction:
    line: int
    keyword: str
    rest: str


def parse(text: str) -> list[Instruction]:
    """Return the instructions with their starting lines, or raise DockerfileError."""
    lines = text.removeprefix("\ufeff").splitlines()
    escape = _escape_char(lines)
    found: list[Instruction] = []
    at = 0
    while at < len(lines):
        start, logical = 0, ""
        while at < len(lines):
            line = lines[at].strip()
            at += 1
            if not line or line.startswith("#"):
                continue
            start = at if not logical else start
            # Keep leading whitespace, so that words don't run together when lines are joined.
            logical += (lines[at - 1].rstrip() if logical else line).removesuffix(escape)
            if not line.endswith(escape):
                break
        if not logical.strip():
            continue
        found.append(_parse_instruction(start, logical))
        if found[-1].keyword in ("RUN", "COPY", "ADD"):
            for _, end in _HEREDOC.findall(logical):
                while at < len(lines) and lines[at].strip() != end:
                    at += 1
                at += 1
    first = next((one for one in found if one.keyword != "ARG"), None)
    if first is None:
        raise DockerfileError("1: file with no instructions. Begin with FROM.")
    if first.keyword != "FROM":
        raise DockerfileError(f"{first.line}: no build stage in current context. Begin with FROM.")
    return found


def base_images(instructions: list[Instruction], build_args: Mapping[str, str]) -> list[str]:
    """Return the distinct images used by FROM and COPY --from, excluding build stages."""
    values: dict[str, str] = {}
    stages: set[str] = {"scratch"}
    found: dict[str, None] = {}
    is_before = True
    for one in instructions:
        if one.keyword == "ARG" and is_before:
            for word in _split_words(one.rest):
                name, _, default = word.partition("=")
                values[name] = build_args.get(name, _expand_args(default, values))
        elif one.keyword == "FROM":
            is_before = False
            words = [word for word in one.rest.split() if not word.startswith("--")]
            if words:
                name = _expand_args(words[0], values)
                if name.lower() not in stages:
                    found[name] = None
            if len(words) == 3 and words[1].lower() == "as":
                stages.add(words[2].lower())
        elif one.keyword == "COPY" and (source := _FROM_FLAG.search(one.rest)):
            name = source[1]
            if name.lower() not in stages and not name.isdecimal():
                found[name] = None
    return list(found)


def line_of(instructions: list[Instruction], step: str) -> int:
    """Return the line number of a build step such as `RUN make all`, or 0 if not found."""
    wanted = " ".join(step.split())
    for one in instructions:
        shown = " ".join(f"{one.keyword} {one.rest}".split())
        if shown == wanted or (len(wanted) > 12 and shown.startswith(wanted.removesuffix("..."))):
            return one.line
    return 0


def _parse_instruction(line: int, logical: str) -> Instruction:
    keyword, *others = logical.split(None, 1)
    rest = "".join(others)
    if keyword.upper() not in INSTRUCTIONS:
        raise DockerfileError(f"{line}: unknown instruction: {keyword}")
    if not rest.strip():
        raise DockerfileError(f"{line}: {keyword.upper()} requires at least one argument")
    if keyword.upper() in ("ENV", "LABEL") and "=" not in rest and len(rest.split()) < 2:
        raise DockerfileError(
            f"{line}: {keyword.upper()} must have two arguments, as in NAME=VALUE"
        )
    return Instruction(line, keyword.upper(), rest.strip())


def _split_words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError:
        return text.split()


def _escape_char(lines: list[str]) -> str:
    for line in lines:
        directive = _DIRECTIVE.fullmatch(line.strip())
        if directive is None:
            break
        if directive[1].lower() == "escape":
            return directive[2]
    return "\\"


def _expand_args(text: str, values: Mapping[str, str]) -> str:
    def look_up(match: re.Match[str]) -> str:
        known = values.get(match[1] or match[4], "")
        if match[2] == "-":
            return known or match[3]
        if match[2] == "+":
            return match[3] if known else ""
        return known

    return _VARIABLE.sub(look_up, text)
