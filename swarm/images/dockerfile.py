"""A minimal Dockerfile parser that finds base images and the line of each instruction.

The builder validates everything else. Source: docs.docker.com/reference/dockerfile.
"""

from __future__ import annotations

import glob
import re
import shlex
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import takewhile

from swarm.model.images import reference
from swarm.model.limits import DOCKERFILE_BYTES_MAX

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
VALUES_TOO_LONG = "the values of the variables are too long. Shorten them."
_DIRECTIVE = re.compile(r"#\s*(\w+)\s*=\s*(\S+)\s*")
_SYNTAX_LINE = re.compile(r"#\s*syntax\s*=", re.IGNORECASE)
# A heredoc marker must be a separate word, so that `$((1<<20))` doesn't match.
_HEREDOC = re.compile(r"""[0-9]*<<(?P<dash>-?)(?P<quote>['"]?)(?P<name>[\w.-]+)(?P=quote)""")
# Matches one shell word, which may contain spaces inside quotes.
_WORD = re.compile(r"""(?:\\.|"(?:\\.|[^"\\])*"|'[^']*'|\S)+""")
# Matches $A, ${A}, ${A:-word}, ${A:+word} and ${A:?word}, also without colons. Words can be nested.
_VARIABLE = re.compile(r"\$(?:\{(\w+)(?:(:?[-+?])((?:\{[^{}]*\}|[^{}])*))?\}|(\w+))")
_FROM_FLAG = re.compile(r"(?:--|--mount=|--mount=.*,)from=([^,]+)", re.IGNORECASE)


class DockerfileError(ValueError):
    """A Dockerfile is invalid. The message starts with the line number."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"{line}: {reason}")
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Heredoc:
    """An inline block of text, such as the lines between `RUN <<END` and `END`.

    `name` is the delimiter, and `content` includes its final newline. With the `<<-` form, leading
    tabs have already been stripped from `content`.
    """

    name: str
    content: str
    # True if variables in the content are expanded. Quoting the delimiter (<<"END") disables that.
    expands: bool


@dataclass(frozen=True, slots=True)
class Instruction:
    """One Dockerfile instruction. `line` and `last_line` are 1-based and inclusive."""

    line: int
    last_line: int
    keyword: str
    rest: str
    heredocs: tuple[Heredoc, ...] = ()

    def split_flags(self) -> tuple[list[str], str]:
        """Return the leading flags, such as `--from=build`, and the text after them."""
        flags: list[str] = []
        for word in _WORD.finditer(self.rest):
            if not word[0].startswith("--"):
                return flags, self.rest[word.start() :]
            flags.append(word[0])
        return flags, ""


class _LimitedValues(dict[str, str]):
    """Variables that can't be read without end. Each `ARG A=$A$A` doubles a value."""

    _read_length = 0

    def __getitem__(self, name: str) -> str:
        value = super().__getitem__(name)
        self._read_length += len(value)
        if self._read_length > DOCKERFILE_BYTES_MAX:
            raise DockerfileError(1, VALUES_TOO_LONG)
        return value


def split_lines(text: str) -> list[str]:
    """Split a Dockerfile at LF and CRLF only. `str.splitlines` would also split at form feeds."""
    return re.split(r"\r?\n", text.removeprefix("\ufeff").removesuffix("\n").removesuffix("\r"))


def syntax_image(text: str) -> str:
    """Return the parser image named by the `# syntax=` directive, or "" if there is none."""
    return _directives(split_lines(text)).get("syntax", "")


def with_syntax_image(text: str, image: str) -> str:
    """Replace every `# syntax=` line with one for `image`, or with none if that is empty.

    Blank lines after the leading comments keep the line numbers. They can't go in a directive's
    place, because parsers ignore any directives that follow a blank line.
    """
    lines = split_lines(text)
    head = list(takewhile(lambda line: line.strip()[:1] in ("", "#"), lines))
    kept = [f"# syntax={image}"] if image else []
    kept += [line for line in head if not _SYNTAX_LINE.match(line.strip())]
    lines[: len(head)] = kept + [""] * (len(head) - len(kept))
    return "\n".join(lines) + "\n"


def parse(text: str) -> list[Instruction]:
    """Return the instructions of a Dockerfile. Raise DockerfileError if its syntax is invalid."""
    lines = split_lines(text)
    escape = _directives(lines).get("escape", "\\")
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
        if logical.strip():
            found.append(_read_heredocs(_parse_instruction(start, at, logical), lines))
            at = found[-1].last_line
    first = next((one for one in found if one.keyword != "ARG"), None)
    if first is None:
        raise DockerfileError(1, "file with no instructions. Begin with FROM.")
    if first.keyword != "FROM":
        raise DockerfileError(first.line, "no build stage in current context. Begin with FROM.")
    return found


def global_arguments(
    instructions: list[Instruction], build_args: Mapping[str, str], automatic: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that FROM lines see: `automatic`, and the ARGs before the first stage.

    `automatic` holds the arguments that need no ARG line, such as TARGETARCH.

    An unset variable counts as empty here, as in Docker. `Variables` can't do the same, because
    in later lines the base image may set the variable.
    """
    values = _LimitedValues({key: build_args.get(key, value) for key, value in automatic.items()})
    for one in takewhile(lambda one: one.keyword == "ARG", instructions):
        for name, equals, default in (word.partition("=") for word in split_words(one.rest)):
            if equals or name in build_args:
                values[name] = build_args.get(name, expand(default, values))
    return values


def unused_stages(
    instructions: list[Instruction], target: str, values: Mapping[str, str]
) -> list[list[Instruction]]:
    """Return the instructions of each stage that the stage `target` doesn't need.

    An empty `target` means the last stage. `values` are the `global_arguments`.
    """
    if any(one.keyword == "ONBUILD" for one in instructions):
        return []  # Its trigger could copy from any stage.
    stages: list[list[Instruction]] = []
    index_by_name: dict[str, int] = {}
    for one in instructions:
        if one.keyword == "FROM":
            words = split_words(one.split_flags()[1].lower())
            index_by_name |= dict.fromkeys([str(len(stages)), *words[2:]], len(stages))
            stages.append([])
        if stages:
            stages[-1].append(one)
    needed: set[int] = set()
    pending = [index_by_name.get(target.lower(), len(stages) - 1)]
    while pending:
        if (index := pending.pop()) not in needed:
            needed.add(index)
            for source in (name for one in stages[index] for name in sources_of(one, values)):
                if "$" in source:
                    return []  # The variable could name any stage.
                pending.append(index_by_name.get(source.lower(), index))
    return [stage for at, stage in enumerate(stages) if at not in needed]


def sources_of(one: Instruction, values: Mapping[str, str]) -> list[str]:
    """Return the images and stages that an instruction reads from."""
    flags, arguments = one.split_flags()
    if one.keyword == "FROM":
        return [expand(word, values) for word in split_words(arguments)[:1]]
    return [found[1].strip("\"'") for found in map(_FROM_FLAG.match, flags) if found]


def registries_of(images: Iterable[str]) -> list[str]:
    """Return the registry hosts of the images, without duplicates.

    Invalid image names are skipped, because the builder reports them later.
    """
    found: dict[str, None] = {}
    for image in images:
        with suppress(reference.InvalidReference):
            found[reference.parse(image).domain] = None
    return list(found)


def line_of(instructions: list[Instruction], step: str) -> int:
    """Return the line number of a build step such as `RUN make all`, or 0 if not found."""
    wanted = _comparable(step)
    for one in instructions:
        shown = _comparable(f"{one.keyword} {one.rest}")
        if shown == wanted or (len(wanted) > 12 and shown.startswith(wanted.removesuffix("..."))):
            return one.line
    return next((one.line for one in instructions if _may_be_shown_as(one, wanted)), 0)


def _may_be_shown_as(one: Instruction, step: str) -> bool:
    """Allow for BuildKit expanding variables, and adding the first line of a here-document."""
    text = f"{one.keyword} {one.rest}"
    if one.keyword == "RUN" and one.heredocs:
        first, _, more = one.heredocs[0].content.strip().partition("\n")
        text += f" ({first}{'...' if more else ''})"
    pattern = _VARIABLE.sub("*", glob.escape(_comparable(text)))
    has_same_files = one.keyword == "RUN" or pattern.count(" ") == step.count(" ")
    return has_same_files and fnmatchcase(step, pattern)


def _comparable(step: str) -> str:
    """Normalize a build step so that it can be compared with BuildKit's output.

    BuildKit omits quotes and backslashes when it prints a step.
    """
    return " ".join(re.sub(r"""["'\\]""", "", step).split())


def _read_heredocs(one: Instruction, lines: list[str]) -> Instruction:
    """Read the here-documents that follow an instruction, and return a copy that includes them."""
    if one.keyword not in ("RUN", "COPY", "ADD"):
        return one
    heredocs: list[Heredoc] = []
    at = one.last_line
    for marker in filter(None, map(_HEREDOC.fullmatch, _WORD.findall(one.rest))):
        name, indent = marker["name"], "\t" if marker["dash"] else ""
        end = next((n for n in range(at, len(lines)) if lines[n].lstrip(indent) == name), None)
        if end is None:
            raise DockerfileError(one.line, f"unterminated heredoc. End it with a line {name}.")
        content = "".join(f"{line.lstrip(indent)}\n" for line in lines[at:end])
        heredocs.append(Heredoc(name, content, expands=not marker["quote"]))
        at = end + 1
    return replace(one, last_line=at, heredocs=tuple(heredocs))


def _parse_instruction(line: int, last_line: int, logical: str) -> Instruction:
    keyword, *others = logical.split(None, 1)
    rest = "".join(others)
    if keyword.upper() not in INSTRUCTIONS:
        raise DockerfileError(line, f"unknown instruction: {keyword}")
    if not rest.strip():
        raise DockerfileError(line, f"{keyword.upper()} requires at least one argument")
    if keyword.upper() in ("ENV", "LABEL") and "=" not in rest and len(rest.split()) < 2:
        raise DockerfileError(line, f"{keyword.upper()} must have two arguments, as in NAME=VALUE")
    return Instruction(line, last_line, keyword.upper(), rest.strip())


def split_words(text: str) -> list[str]:
    """Split the arguments of ARG, ENV or FROM, and remove their quotes."""
    try:
        return shlex.split(text)
    except ValueError:
        return text.split()


def _directives(lines: list[str]) -> dict[str, str]:
    """Return the parser directives, which are the `# name=value` lines at the very top."""
    found: dict[str, str] = {}
    for line in lines:
        directive = _DIRECTIVE.fullmatch(line.strip())
        if directive is None:
            break
        found[directive[1].lower()] = directive[2]
    return found


def expand(text: str, values: Mapping[str, str]) -> str:
    """Expand the variables in `text`. Variables missing from `values` are treated as empty."""

    def look_up(match: re.Match[str]) -> str:
        name = match[1] or match[4]
        known = values[name] if name in values else ""  # `get` has no limit.
        is_set = name in values if match[2] in ("-", "+") else bool(known)
        if match[2] in ("-", ":-"):
            return known if is_set else expand(match[3], values)
        if match[2] in ("+", ":+"):
            return expand(match[3], values) if is_set else ""
        return known

    return _VARIABLE.sub(look_up, text)
