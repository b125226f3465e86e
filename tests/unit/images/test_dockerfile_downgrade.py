"""Tests for rewriting newer Dockerfile syntax. A real shell runs the rewritten commands."""

import pytest

from swarm.images.dockerfile import DockerfileError, parse, with_syntax_image
from swarm.images.downgrade import downgrade, find_misread, find_new_syntax
from tests.support.images.heredocs import HEREDOCS, run_heredoc


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(("written", "output"), HEREDOCS)
def test_heredoc_runs_as_it_does_with_buildkit(shell, written, output):
    assert run_heredoc([shell], written) == output


def test_instructions_keep_their_lines_and_other_flags():
    text = (
        "# syntax = docker/dockerfile:1.4\n# escape=`\nFROM a\n"
        "RUN --mount=type=cache,target=/c <<E\nmake\nE\n"
        'COPY --link --chmod=644 `\n  ["a  b", "/"]\nADD --link=true x /\nRUN ln --link x\n'
    )
    assert downgrade(with_syntax_image(text, ""), {}).text == (
        "# escape=`\n\nFROM a\n"
        "RUN --mount=type=cache,target=/c eval \"$(printf %b 'make\\n')\"\n\n\n"
        'COPY --chmod=644 ["a  b", "/"]\n\nADD x /\nRUN ln --link x\n'
    )


@pytest.mark.parametrize(
    "text",
    [
        "FROM a\r\nRUN make",
        "# syntax=example.com/other\nFROM a\n",
        "FROM a\nCOPY <<E /file\nRUN <<X $UNKNOWN\nE\n",
        "FROM a\nCOPY <<E other /folder/\nE\n",
    ],
)
def test_other_dockerfiles_are_unchanged(text):
    assert downgrade(text, {}).text == text


@pytest.mark.parametrize(
    ("before", "written", "content"),
    [
        ("", r"costs $ 5, \$uri, 'a' $(date)", "costs $ 5, $uri, 'a' $(date)"),
        ("ARG GIVEN=no A=1", "$GIVEN ${A}x", "yes 1x"),
        ("ARG TOP", "$TOP", "top"),
        ('ENV A="a b" E=\nENV B $A/c', "$B ${E:-none}", "a b/c none"),
        ("ENV A=1\nFROM first", "$A", "1"),
        ("ENV A=1\nFROM other", "$A", None),
        ("", "$TOP", None),
        ("", "$GIVEN", None),
        ("ENV A=1\nENV A=$PATH", "$A", None),
        ("ENV A=1\nENV B='$A'", "$B", None),
        ("ENV A=1", "${A#1}", None),
        ("", r"a\nb", None),
    ],
)
def test_copied_heredoc_is_rewritten_only_if_certain(before, written, content):
    text = f"ARG TOP=top\nFROM a AS first\n{before}\nCOPY --link <<E /file\n{written}\nE\n"
    older = downgrade(text, {"GIVEN": "yes"})
    if content is None:
        assert older.text == text
        return
    [(path, file)] = older.files.items()
    assert file == f"{content}\n"
    assert parse(older.text)[-1].rest == f"--from=here-documents {path} /file"


def test_known_variables_in_flags_are_expanded():
    text = "FROM a\nARG C=/c M=644\nRUN --mount=type=cache,target=$C make\nCOPY --chmod=$M a /\n"
    *_, run, copy = parse(downgrade(text, {}).text)
    assert (run.rest, copy.rest) == ("--mount=type=cache,target=/c make", "--chmod=644 a /")


@pytest.mark.parametrize(
    ("line", "known_since"),
    [
        ("COPY --link --exclude=*.md . /", 42),
        ("ADD https://example.com/b.git#v1 /b", 44),
        ("COPY --chown=1 --chmod=a+x b /", 48),
        ("ADD --chown=1 app.tar.gz /", 48),
        ("ONBUILD COPY --chmod=$MODE b /", 48),
    ],
)
def test_instruction_is_misread_only_by_older_engines(line, known_since):
    instructions = parse(f"FROM a\nCOPY --chmod=0644 .git /\n{line}\n")
    assert find_misread(instructions, (1, known_since - 1)) == instructions[-1]
    assert find_misread(instructions, (1, known_since)) is None


@pytest.mark.parametrize("line", ["RUN --mount=dst=$HOME/.cache make", "COPY <<E /file\n$HOME\nE"])
def test_unknown_variable_needs_a_newer_parser(line):
    older = parse(downgrade(f"FROM a\nRUN --mount=dst=/a echo $A\n{line}\n", {}).text)
    assert find_new_syntax(older) == older[-1]


def test_heredoc_without_an_end_is_refused():
    with pytest.raises(DockerfileError, match="2: unterminated heredoc"):
        parse("FROM a\nRUN <<E\nmake\n E\n")


def test_inline_file_gets_automatic_arguments():
    text = "FROM a\nARG TARGETARCH\nCOPY <<END /arch\n$TARGETARCH\nEND\n"
    assert downgrade(text, {}, {"TARGETARCH": "arm64"}).files == {"3/END": "arm64\n"}


@pytest.mark.parametrize(
    ("last_stage", "target", "is_kept"),
    [
        ("FROM b", "", False),
        ("FROM b", "FIRST", True),
        ("FROM first AS last", "second", False),
        ("FROM ${UNSET:-First}", "", True),
        ("FROM b\nCOPY --from=0 / /", "", True),
        ("FROM b\nRUN --mount=from=first,target=/x true", "", True),
        ("FROM b\nCOPY --from=$STAGE / /", "", True),
    ],
)
def test_newer_flags_are_dropped_only_from_unused_stages(last_stage, target, is_kept):
    text = f"FROM a AS first\nCOPY --exclude=x \\\n . .\nFROM a AS second\n{last_stage}\n"
    older = downgrade(text, {}, target=target).text
    assert (". ." in older, older.count("\n")) == (is_kept, text.count("\n"))


def test_variable_cannot_double_without_end():
    with pytest.raises(DockerfileError, match="too long"):
        downgrade("FROM a\nENV A=x\n" + "ENV A=$A$A\n" * 25, {})


def test_stages_cannot_copy_variables_without_end():
    names = " ".join(f"A{number}=" for number in range(1000))
    with pytest.raises(DockerfileError, match="too long"):
        downgrade(f"FROM a AS b\nENV {names}\n" + "FROM b\n" * 1000, {})


@pytest.mark.parametrize("name", [".", "..", "E" * 256])
def test_heredoc_that_cannot_name_a_file_is_unchanged(name):
    text = f"FROM a\nCOPY <<{name} /file\n{name}\n"
    older = downgrade(text, {})
    assert (older.text, older.files) == (text, {})
