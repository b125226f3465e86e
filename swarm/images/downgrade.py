"""Rewrites newer Dockerfile syntax for Docker 20.10, and finds what older engines would misread.

Debian 12 ships Docker 20.10. It lacks here-documents, `COPY --link` and variables in flags.

Source: docs.docker.com/reference/dockerfile, "Here-Documents" and "COPY --link".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from swarm.images.dockerfile import (
    Instruction,
    global_arguments,
    parse,
    split_lines,
    unused_stages,
)
from swarm.images.variables import Variables
from swarm.model.quoting import join_words

# Docker 23 is the first version with here-documents and `COPY --link`.
NEW_SYNTAX_API_VERSION = (1, 42)
# A rewritten `COPY <<END` reads from the additional context with this name.
HEREDOCS = "here-documents"
# A here-document's file has the name of its delimiter, so that must be valid on a disk.
_FILE_NAME_BYTES_MAX = 255
# Matches the flags that Docker 20.10 can parse, or that are rewritten for it.
_KNOWN_FLAG = re.compile(
    r"--(platform|from|chown|chmod|link|mount|interval|timeout|retries|start-period)(=.*)?"
)
# Before these versions of its API, Docker accepts such an instruction but builds something else.
# A newer parser doesn't help, because the engine itself copies the files.
_API_VERSION_BY_MISREAD = {
    re.compile(r"(COPY|ADD) (--\S+\s+)*--(exclude|parents)"): (1, 42),
    re.compile(r"ADD .*(git@|git://|://(?:(?!://)\S)*\.git[#\s\"])"): (1, 44),
    re.compile(r"(COPY|ADD) (--\S+\s+)*--chmod=(?![\"']?[0-7]+[\"']?\s)"): (1, 48),
    re.compile(r"ADD (?=(--\S+\s+)*--chown=)(?!.*://).*\.(tar(\.\w+)?|t[gbx]z2?)[\s\"]"): (1, 48),
}
_MOUNT_WITH_VARIABLE = re.compile(r"(--\S+\s+)*--mount=\S*\$")
# Matches BuildKit's errors for syntax that a later version may know.
_UNKNOWN_SYNTAX = re.compile(
    r"unknown (instruction|flag)|unexpected key|unsupported modifier|missing ':' in substitution"
    r"|requested experimental feature|not supported by build server|requires the labs channel",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Downgraded:
    """A Dockerfile in older syntax with the same line numbers, and the files of `HEREDOCS`."""

    text: str
    files: dict[str, str] = field(default_factory=dict[str, str])


def downgrade(
    text: str,
    build_args: Mapping[str, str],
    automatic: Mapping[str, str] | None = None,
    *,
    target: str = "",
) -> Downgraded:
    """Return a Dockerfile that builds the same image on Docker 20.10, or raise DockerfileError.

    An instruction is left unchanged if it uses a variable whose value is unknown.

    Docker refuses unknown flags even in a stage that it skips. So instructions with such flags are
    left out if the stage `target` doesn't need them.
    """
    instructions = parse(text)
    automatic = automatic or {}
    files = _inline_files(instructions, Variables(build_args, automatic))
    original = split_lines(text)
    lines = list(original)
    variables = Variables(build_args, automatic)
    values = global_arguments(instructions, build_args, automatic)
    unused = {
        one.line for stage in unused_stages(instructions, target, values) for one in stage[1:]
    }
    for one in instructions:
        variables.apply(one)
        if one.line in unused and not all(map(_KNOWN_FLAG.fullmatch, one.split_flags()[0])):
            lines[one.line - 1 : one.last_line] = [""] * (one.last_line - one.line + 1)
        elif older := _older_form(one, variables, files):
            lines[one.line - 1 : one.last_line] = [older] + [""] * (one.last_line - one.line)
    return Downgraded(text if lines == original else "\n".join(lines) + "\n", files)


def find_misread(
    instructions: list[Instruction], api_version: tuple[int, ...]
) -> Instruction | None:
    """Return the first instruction from which this version of Docker would build another image."""
    patterns = [one for one, since in _API_VERSION_BY_MISREAD.items() if api_version < since]
    for one in instructions:
        written = f"{one.keyword} {one.rest}".removeprefix("ONBUILD ")
        if any(pattern.match(written) for pattern in patterns):
            return one
    return None


def find_new_syntax(instructions: list[Instruction]) -> Instruction | None:
    """Return the first instruction that Docker 20.10's own parser would take literally."""
    found = (one for one in instructions if one.heredocs or _MOUNT_WITH_VARIABLE.match(one.rest))
    return next(found, None)


def is_unknown_syntax(error: str) -> bool:
    """Return True if a builder's error means that the builder is too old for the Dockerfile."""
    return _UNKNOWN_SYNTAX.search(error) is not None


def _inline_files(instructions: list[Instruction], variables: Variables) -> dict[str, str]:
    """Return the contents of the `COPY <<NAME` here-documents, keyed by "LINE/NAME".

    A here-document is skipped if it uses a variable whose value is unknown.
    """
    files: dict[str, str] = {}
    for one in instructions:
        variables.apply(one)
        for doc in one.heredocs if one.keyword != "RUN" else ():
            content = variables.expand(doc.content) if doc.expands else doc.content
            is_name = doc.name not in (".", "..") and len(doc.name.encode()) <= _FILE_NAME_BYTES_MAX
            if content is not None and is_name:
                files[f"{one.line}/{doc.name}"] = content
    return files


def _older_form(one: Instruction, variables: Variables, files: Mapping[str, str]) -> str:
    """Rewrite an instruction as one line of older syntax. Return "" to leave it unchanged."""
    if one.keyword not in ("RUN", "COPY", "ADD"):
        return ""
    flags, arguments = one.split_flags()
    # With its classic image store, a current Docker ignores `--link` too.
    kept = [_expand_flag(flag, variables) for flag in flags if flag.partition("=")[0] != "--link"]
    if not one.heredocs:
        return " ".join([one.keyword, *kept, arguments]) if kept != flags else ""
    if one.keyword == "RUN":
        return " ".join(["RUN", *kept, _on_one_line(_script(one))])
    sources = [f"{one.line}/{doc.name}" for doc in one.heredocs]
    *written, target = arguments.split()
    if len(written) != len(sources) or not all(source in files for source in sources):
        return ""
    return " ".join(["COPY", f"--from={HEREDOCS}", *kept, *sources, target])


def _expand_flag(flag: str, variables: Variables) -> str:
    """Expand the variables in `--mount` or `--chmod`, unless that would change how it is split."""
    known = variables.expand(flag) if flag.startswith(("--mount=", "--chmod=")) else None
    if known is None or re.search(r"[\s']", known) or known.count(",") != flag.count(","):
        return flag
    return known


def _script(one: Instruction) -> str:
    """Convert a RUN instruction with here-documents to an equivalent shell script."""
    _, command = one.split_flags()
    if len(command.split()) > 1 or not command.startswith("<<"):
        return command + "".join(f"\n{doc.content}{doc.name}" for doc in one.heredocs)
    doc = one.heredocs[0]
    if not doc.content.startswith("#!"):
        return doc.content
    interpreter = join_words(doc.content[2:].partition("\n")[0].strip().split(None, 1))
    return f"{interpreter} /dev/fd/3 3<<'{doc.name}'\n{doc.content}{doc.name}"


def _on_one_line(script: str) -> str:
    """Encode a multi-line script as a one-line shell command.

    The command uses `eval`, so the script runs in the shell selected by any SHELL instruction.
    """
    escaped = script.replace("\\", "\\\\").replace("\n", "\\n").replace("'", "\\0047")
    # Escape `<<`, which newer builders would parse as the start of a here-document.
    escaped = escaped.replace("<<", "<\\0074")
    return f"""eval "$(printf %b '{escaped}')\""""
