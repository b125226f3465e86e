"""Test finding the instructions and their lines in a Dockerfile."""

import pytest

from swarm.images.dockerfile import DockerfileError, line_of, parse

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
