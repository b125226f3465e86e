"""A minimal Dockerfile parser that finds base images and the line of each instruction.

The builder validates everything else. Source: docs.docker.com/reference/dockerfile.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import takewhile

from swarm.model.images import reference
from swarm.model.limits import DOCKERFILE_BYTES_MAX
from swarm.model.text_files import NotTextError, check_text, decode_commented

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
_WORD = re.compile(r"""(?:[^\s\\"']+|\\.|"[^"\\]*(?:\\.[^"\\]*)*"|'[^']*'|\S)+""")
# Matches blanks, an escape, a quoted or a plain part of a word, or else a quote that has no end.
_WORD_PART = re.compile(
    r"""(?P<blank>[ \t\r\n]+)|\\(?P<escaped>.)|"(?P<double>[^"\\]*(?:\\.[^"\\]*)*)\""""
    r"""|'(?P<single>[^']*)'|(?P<plain>[^ \t\r\n\\"']+)|.""",
    re.DOTALL,
)
# Matches $A, ${A}, the start of ${A:-word}, ${A:+word} or ${A:?word}, or the end of such a word.
# The colons are optional.
_VARIABLE_PART = re.compile(r"\$\{(\w+)(?:\}|(?P<operator>:?[-+?]))|\$(\w+)|\}")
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


class LimitedValues(dict[str, str]):
    """Variables that can't be read without end. Each `ARG A=$A$A` doubles a value."""

    _read_length = 0

    def __getitem__(self, name: str) -> str:
        value = super().__getitem__(name)
        self._read_length += len(value)
        if self._read_length > DOCKERFILE_BYTES_MAX:
            raise DockerfileError(1, VALUES_TOO_LONG)
        return value


def decode(content: bytes, name: str) -> str:
    """Return the text of the Dockerfile `name`, or raise NotTextError or DockerfileError.

    A comment that isn't UTF-8 loses its text, so the result can be stored in any message.
    """
    if len(content) > DOCKERFILE_BYTES_MAX:
        raise DockerfileError(1, f"it is larger than {DOCKERFILE_BYTES_MAX} bytes. Shorten it.")
    lines = decode_commented(content, name).split("\n")
    error_by_line: dict[int, NotTextError] = {}
    for number, line in enumerate(lines, start=1):
        try:
            check_text(line, name, number)
        except NotTextError as error:
            if not line.lstrip().startswith("#") or _SYNTAX_LINE.match(line.lstrip()):
                raise
            lines[number - 1], error_by_line[number] = "#", error
    text = "\n".join(lines)
    # In a here-document, such a line is no comment but a part of a file or a script.
    for one in parse(text) if error_by_line else ():
        length = sum(doc.content.count("\n") + 1 for doc in one.heredocs)
        for number in range(one.last_line - length + 1, one.last_line):
            if number in error_by_line:
                raise error_by_line[number]
    return text


def split_lines(text: str) -> list[str]:
    """Split the result of `decode`. `str.splitlines` would also split at form feeds."""
    return text.removesuffix("\n").split("\n")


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
        start = 0
        parts: list[str] = []
        while at < len(lines):
            line = lines[at].strip()
            at += 1
            if not line or line.startswith("#"):
                continue
            start = start if parts else at
            # Keep leading whitespace, so that words don't run together when lines are joined.
            if part := (lines[at - 1].rstrip() if parts else line).removesuffix(escape):
                parts.append(part)
            if not line.endswith(escape):
                break
        logical = "".join(parts)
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
    values = LimitedValues({key: build_args.get(key, value) for key, value in automatic.items()})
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
    spaces = wanted.count(" ")
    return next((one.line for one in instructions if _may_be_shown_as(one, wanted, spaces)), 0)


def _may_be_shown_as(one: Instruction, step: str, spaces: int) -> bool:
    """Allow for BuildKit expanding variables, and adding the first line of a here-document."""
    text = f"{one.keyword} {one.rest}"
    if one.keyword == "RUN" and one.heredocs:
        first, _, more = one.heredocs[0].content.strip().partition("\n")
        text += f" ({first}{'...' if more else ''})"
    pattern = _substitute(_comparable(text), lambda _name, _operator: "\0")
    if one.keyword != "RUN" and pattern.count(" ") != spaces:
        return False  # It names other files.
    if "\0" not in pattern:
        return pattern == step
    start, *middle, end = pattern.split("\0")
    at = len(start)
    for part in middle:
        if (at := step.find(part, at)) < 0:
            return False
        at += len(part)
    return step.startswith(start) and step.endswith(end, at)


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
        raise DockerfileError(line, f"unknown instruction: {keyword:.80}")
    if not rest.strip():
        raise DockerfileError(line, f"{keyword.upper()} requires at least one argument")
    if keyword.upper() in ("ENV", "LABEL") and "=" not in rest and len(rest.split()) < 2:
        raise DockerfileError(line, f"{keyword.upper()} must have two arguments, as in NAME=VALUE")
    return Instruction(line, last_line, keyword.upper(), rest.strip())


def split_words(text: str) -> list[str]:
    """Split the arguments of ARG, ENV or FROM, and remove their quotes."""
    words: list[list[str]] = [[]]
    for part in _WORD_PART.finditer(text):
        if part.lastgroup is None:
            return text.split()
        if part.lastgroup == "blank":
            words.append([])
        elif part.lastgroup == "double":
            words[-1].append(re.sub(r'\\([\\"])', r"\1", part["double"]))
        else:
            words[-1].append(part[part.lastgroup])
    return ["".join(parts) for parts in words if parts]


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

    def look_up(name: str, operator: str) -> str | None:
        known = values[name] if name in values else ""  # `get` has no limit.
        is_set = name in values if operator in ("-", "+") else bool(known)
        if operator.endswith("-"):
            return known if is_set else None
        if operator.endswith("+"):
            return None if is_set else ""
        return known

    return _substitute(text, look_up)


def _substitute(text: str, look_up: Callable[[str, str], str | None]) -> str:
    """Replace each variable with `look_up(name, operator)`, or with its word if that is None.

    Words can be nested to any depth. A `${A:-` that has no end stays as it is.
    """
    pieces: list[str] = []
    # Each open word has the index of its first piece, and its variable's value.
    open_words: list[tuple[int, str | None]] = []
    at = 0
    for part in _VARIABLE_PART.finditer(text):
        pieces.append(text[at : part.start()])
        at = part.end()
        if part["operator"]:
            open_words.append((len(pieces), look_up(part[1], part["operator"])))
            pieces.append(part[0])
        elif part[0] != "}":
            pieces.append(look_up(part[1] or part[3], "") or "")
        elif not open_words:
            pieces.append("}")
        else:
            start, value = open_words.pop()
            if value is None:
                pieces[start] = ""
            else:
                pieces[start:] = [value]
    return "".join(pieces) + text[at:]
