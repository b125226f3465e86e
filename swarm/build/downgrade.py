"""Rewrites newer Dockerfile syntax for builders that don't know it.

Docker 20.10 and buildah 1.28, which Debian 12 ships, know neither here-documents nor `COPY --link`.
Source: docs.docker.com/reference/dockerfile, "Here-Documents" and "COPY --link".
"""

from __future__ import annotations

import re
import shlex

from swarm.build.dockerfile import DockerfileError, Instruction, parse, split_lines, syntax_image

_OFFICIAL_SYNTAX = re.compile(r"(docker\.io/)?docker/dockerfile(-upstream)?([:@].*)?")
_SYNTAX_LINE = re.compile(r"#\s*syntax\s*=", re.IGNORECASE)
# The errors of BuildKit and buildah for syntax that they don't know.
_UNKNOWN_SYNTAX = re.compile(
    r"unknown (instruction|flag)|only supports the --|\"/?<<|unexpected key", re.IGNORECASE
)


def downgrade(text: str) -> str:
    """Return a Dockerfile that builds the same image with older syntax.

    Every instruction stays on its line. `COPY <<END` has no older form, so it is left as it is. So
    is an invalid Dockerfile, which the builder then rejects.
    """
    try:
        instructions = parse(text)
    except DockerfileError:
        return text
    original = split_lines(text)
    lines = list(original)
    for one in instructions:
        if older := _older_form(one):
            lines[one.line - 1 : one.last_line] = [older] + [""] * (one.last_line - one.line)
    if _OFFICIAL_SYNTAX.fullmatch(syntax_image(text)):
        _remove_syntax_line(lines)
    return text if lines == original else "\n".join(lines) + "\n"


def is_unknown_syntax(error: str) -> bool:
    """Return True if a builder's error means that the builder is too old for the Dockerfile."""
    return _UNKNOWN_SYNTAX.search(error) is not None


def _remove_syntax_line(lines: list[str]) -> None:
    """Remove the `# syntax=` line. Later directives move up, as a blank line ends them."""
    at = next(at for at, line in enumerate(lines) if _SYNTAX_LINE.match(line.strip()))
    del lines[at]
    end = next(at for at, line in enumerate(lines) if not line.strip().startswith("#"))
    lines.insert(end, "")


def _older_form(one: Instruction) -> str:
    """Return the instruction as one line of older syntax, or "" if it stays as it is."""
    flags, arguments = one.split_flags()
    if one.keyword == "RUN" and one.heredocs:
        return " ".join(["RUN", *flags, _on_one_line(_script(one))])
    # `--link` lets BuildKit reuse a layer on top of another base. A plain copy has the same files.
    kept = [flag for flag in flags if flag.partition("=")[0] != "--link"]
    if one.keyword in ("COPY", "ADD") and kept != flags and not one.heredocs:
        return " ".join([one.keyword, *kept, arguments])
    return ""


def _script(one: Instruction) -> str:
    """Return the shell script that a RUN instruction with here-documents stands for."""
    _, command = one.split_flags()
    if len(command.split()) > 1 or not command.startswith("<<"):
        return command + "".join(f"\n{doc.content}{doc.name}" for doc in one.heredocs)
    doc = one.heredocs[0]
    if not doc.content.startswith("#!"):
        return doc.content
    interpreter = shlex.join(doc.content[2:].partition("\n")[0].strip().split(None, 1))
    return f"{interpreter} /dev/fd/3 3<<'{doc.name}'\n{doc.content}{doc.name}"


def _on_one_line(script: str) -> str:
    """Return a command that runs `script` in the stage's own shell, which SHELL may have set."""
    escaped = script.replace("\\", "\\\\").replace("\n", "\\n").replace("'", "\\0047")
    # Newer builders would take `<<` for the start of a here-document.
    escaped = escaped.replace("<<", "<\\0074")
    return f"""eval "$(printf %b '{escaped}')\""""
