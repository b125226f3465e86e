"""Finds the images that a Dockerfile uses, and gives them other names."""

from __future__ import annotations

import re
from collections import defaultdict, deque
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import groupby
from typing import NamedTuple

from swarm import api
from swarm.images.dockerfile import (
    Instruction,
    expand,
    global_arguments,
    sources_of,
    split_lines,
    split_words,
    unused_stages,
)
from swarm.model.images.reference import image_key

_PLATFORM_FLAG = "--platform="
_COMMENT_OR_SOURCE = re.compile(r"""(?mi)^[ \t]*#.*|(\bfrom=["']?)([^\s,"'\\`]+)""")


class BaseUse(NamedTuple):
    """An instruction's use of an image or of an additional context."""

    instruction: Instruction
    name: str
    # The stage's `--platform`, or else that of the build. It is empty for the node's own.
    platform: str
    # The additional context that has this name, or "".
    context: str
    # The image that the name stands for, or "" for a folder.
    image: str


def list_uses(
    instructions: list[Instruction], settings: api.BuildSettings, automatic: Mapping[str, str]
) -> Iterator[BaseUse]:
    """Yield the uses in the stages that the build's target needs.

    As in BuildKit, an additional context takes the place of a stage or an image with its name.
    """
    context_by_key = {image_key(name.lower()): name for name in settings.contexts}
    instructions = _replace_stages(instructions, context_by_key)
    values = global_arguments(instructions, settings.build_args, automatic)
    unused = unused_stages(instructions, settings.target, values)
    unused_lines = {one.line for stage in unused for one in stage}
    stages = [one for one in instructions if one.keyword == "FROM"]
    line_by_stage = {name: one.line for one in stages for name in _stage_words(one)[2:]}
    for one in (one for one in instructions if one.line not in unused_lines):
        flags = [flag for flag in one.split_flags()[0] if flag.startswith(_PLATFORM_FLAG)]
        written = "".join(flags).removeprefix(_PLATFORM_FLAG).strip("\"'")
        platform = expand(written, values) or settings.platform
        for name in sources_of(one, values):
            # FROM sees only the earlier stages.
            line = line_by_stage.get(name.lower())
            if line is not None and (one.keyword != "FROM" or line < one.line):
                continue
            if context := context_by_key.get(image_key(name.lower())):
                yield BaseUse(one, name, platform, context, settings.contexts[context])
            elif name and not (name == "scratch" or name.isdecimal()):
                yield BaseUse(one, name, platform, "", name)


def base_images(
    instructions: list[Instruction], settings: api.BuildSettings, automatic: Mapping[str, str]
) -> list[str]:
    """Return the distinct images that a build needs."""
    uses = list_uses(instructions, settings, automatic)
    return list(dict.fromkeys(use.image for use in uses if use.image))


def rename_bases(text: str, names: Iterable[tuple[BaseUse, str]]) -> str:
    """Return the Dockerfile with new names for these uses. Each instruction keeps its line."""
    lines = split_lines(text)
    changed = ((use, name) for use, name in names if name != use.name)
    for one, pairs in groupby(changed, lambda pair: pair[0].instruction):
        place = slice(one.line - 1, one.last_line)
        if one.keyword == "FROM":
            words = ["FROM", *one.split_flags()[0], next(pairs)[1], *_stage_words(one)[1:]]
            lines[place] = [" ".join(words)] + [""] * (one.last_line - one.line)
        else:
            lines[place] = _rename_sources("\n".join(lines[place]), pairs).split("\n")
    return "\n".join(lines) + "\n"


def _rename_sources(text: str, names: Iterable[tuple[BaseUse, str]]) -> str:
    """Rename each `from=` of one instruction. The flags come first, so later matches are kept."""
    new_by_old: dict[str, deque[str]] = defaultdict(deque)
    for use, name in names:
        new_by_old[use.name].append(name)

    def rename(found: re.Match[str]) -> str:
        pending = new_by_old.get(found[2])
        return found[1] + pending.popleft() if pending else found[0]

    return _COMMENT_OR_SOURCE.sub(rename, text)


def _replace_stages(instructions: list[Instruction], contexts: Container[str]) -> list[Instruction]:
    """Turn each stage with the name of a context into one FROM that covers all its lines."""
    kept: list[Instruction] = []
    name = ""
    for one in instructions:
        if one.keyword == "FROM":
            name = "".join(word for word in _stage_words(one)[2:] if image_key(word) in contexts)
        if not name:
            kept.append(one)
        elif one.keyword == "FROM":
            kept.append(replace(one, rest=" ".join([*one.split_flags()[0], name, "AS", name])))
        else:
            kept[-1] = replace(kept[-1], last_line=one.last_line)
    return kept


def _stage_words(one: Instruction) -> list[str]:
    return split_words(one.split_flags()[1].lower())
