"""Test finding the instructions and their lines in a Dockerfile."""

import pytest

from swarm.images.dockerfile import DockerfileError, decode, expand, line_of, parse, split_words
from swarm.model.limits import DOCKERFILE_BYTES_MAX
from swarm.model.text_files import NotTextError
from tests.support.hostile.saved_files import SAVE_BY_NAME

TEXT = r"""# syntax=docker/dockerfile:1
ARG TAG=3.8-slim
ARG OTHER
FROM python:${TAG} AS base

# a comment
RUN apt-get update && \
    # one inside
    apt-get install -y \
      git
from base as final
COPY --from=nginx:1 /etc/nginx /etc/nginx
COPY --from=base /a /b
COPY --from=0 /a /b
RUN <<END
FOO is no instruction here
END
CMD ["run"]
FROM scratch
FROM ${OTHER:-alpine}
"""


def test_instructions_with_their_lines() -> None:
    found = parse(TEXT)
    assert [(one.line, one.keyword) for one in found] == [
        (2, "ARG"), (3, "ARG"), (4, "FROM"), (7, "RUN"), (11, "FROM"), (12, "COPY"), (13, "COPY"),
        (14, "COPY"), (15, "RUN"), (18, "CMD"), (19, "FROM"), (20, "FROM"),
    ]  # fmt: skip
    assert line_of(found, 'CMD ["run"]') == 18
    assert line_of(found, "RUN apt-get update &&     apt-get install -y       git") == 7
    assert line_of(found, "RUN something else") == 0


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "1: file with no instructions"),
        ("# only\n", "1: file with no instructions"),
        ("RUN x\n", "1: no build stage in current context"),
        ("FROM a\n\nFOO bar\n", "3: unknown instruction: FOO"),
        ("FROM a\nRUN\n", "2: RUN requires at least one argument"),
        ("FROM a\nENV A\n", "2: ENV must have two arguments"),
    ],
)
def test_syntax_error_names_its_line(text: str, error: str) -> None:
    with pytest.raises(DockerfileError, match=error):
        parse(text)


@pytest.mark.parametrize(
    ("step", "line"),
    [("COPY a /app", 2), ("COPY a b /app", 0), ("RUN make -j 2", 3), ("RUN <<E (set -e...)", 4)],
)
def test_step_is_found_as_buildkit_shows_it(step: str, line: int) -> None:
    found = parse('FROM a\nCOPY a $HOME\nRUN make "${FLAGS}"\nRUN <<E\nset -e\nmake\nE\n')
    assert line_of(found, step) == line


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_text_is_the_same_however_it_is_saved(way: str) -> None:
    assert decode(SAVE_BY_NAME[way](TEXT), "Dockerfile") == TEXT


def test_comment_in_latin_1_loses_its_text() -> None:
    content = "# für\nFROM a\nRUN a \\\n  # für\n b <<E\nE\n# für\n".encode("latin-1")
    assert decode(content, "Dockerfile") == "#\nFROM a\nRUN a \\\n#\n b <<E\nE\n#\n"


@pytest.mark.parametrize(
    ("content", "line"),
    [
        (b"FROM a\nLABEL by=M\xfcller\n", 2),
        (b"# syntax=f\xfcr\nFROM a\n", 1),
        (b"FROM a\nCOPY <<A <<B /\n# f\xfcr\nA\nB\n", 3),
        ("FROM a\n".encode("utf-16-le"), 1),
    ],
)
def test_other_text_that_is_not_utf_8_is_refused(content: bytes, line: int) -> None:
    with pytest.raises(NotTextError, match=f"^web/Dockerfile:{line}: .* Save the file as UTF-8"):
        decode(content, "web/Dockerfile")


def test_oversized_dockerfile_is_refused() -> None:
    with pytest.raises(DockerfileError, match="is larger than"):
        decode(b"#" * (DOCKERFILE_BYTES_MAX + 1), "Dockerfile")


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("${U:-${V:-${W:-x}}}y", "xy"),
        ("${A:-${V:-${W:-x}}}y}", "1y}"),
        ("${A:+<${U:+no}${A}>}", "<1>"),
        ("${U:-$A", "${U:-1"),
        pytest.param("${U:-" * 2000 + "x" + "}" * 2000, "x", id="deep"),
    ],
)
def test_variables_nest_to_any_depth(text: str, expanded: str) -> None:
    assert expand(text, {"A": "1"}) == expanded


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (r"""a="b c"'d\' e\ f "" "\"\$\\" """, ["a=b cd\\", "e f", "", '"\\$\\']),
        ("it's open", ["it's", "open"]),
    ],
)
def test_words_are_split_as_in_a_shell(text: str, words: list[str]) -> None:
    assert split_words(text) == words
