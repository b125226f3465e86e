"""Tests for variable interpolation and env files in Compose projects."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.compose.errors import ComposeError
from swarm.compose.loading.interpolation import (
    InvalidTemplateError,
    MissingVariableError,
    substitute,
)
from swarm.compose.project import format_notes

SET = {"FULL": "f", "EMPTY": "", "N": "1"}


def filled(text, variables=SET):
    return substitute(text, variables, lambda name: None)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("$FULL-${FULL}", "f-f"),
        ("$$FULL $${FULL}", "$FULL ${FULL}"),
        ("${NONE}x", "x"),
        ("${NONE:-d}${EMPTY:-d}${FULL:-d}", "ddf"),
        ("${NONE-d}${EMPTY-d}${FULL-d}", "df"),
        ("${NONE:+y}${EMPTY:+y}${FULL:+y}", "y"),
        ("${NONE+y}${EMPTY+y}${FULL+y}", "yy"),
        ("${FULL:?e}${FULL?e}${EMPTY?e}", "ff"),
        ("${NONE:-${EMPTY:-${FULL}}}", "f"),
        ("${NONE:-a:b-c?d}", "a:b-c?d"),
        ("${NONE:-http://x/$FULL}", "http://x/f"),
        ('${FULL:-{"a":{}}}${NONE:-{"a":{}}}', 'f{"a":{}}'),
        ("${NONE:-{}${FULL}", "{f"),
        ("no variables", "no variables"),
        ("echo $(date) $1 | grep ^$FULL$", "echo $(date) $1 | grep ^f$"),
    ],
)
def test_operators(text, wanted):
    assert filled(text) == wanted


@pytest.mark.parametrize("text", ["${NONE:?say}", "${EMPTY:?say}", "${NONE?say}"])
def test_required(text):
    with pytest.raises(MissingVariableError, match="is missing a value: say"):
        filled(text)


@pytest.mark.parametrize("text", ["${", "${}", "${1A}", "${A", "${A!b}"])
def test_invalid_braces_are_rejected(text):
    with pytest.raises(InvalidTemplateError):
        filled(text)


@given(st.text())
def test_escaped_text_survives_interpolation(text):
    assert filled(text.replace("$", "$$")) == text


@given(st.text(alphabet="${}:-?+AB", max_size=30))
def test_any_text_is_filled_in_or_refused(text):
    try:
        filled(text, {"A": "1"})
    except (InvalidTemplateError, MissingVariableError):
        pass


def test_callers_variables_override_env_files(files):
    files.write(".env", "A=file\nB='$A'\nexport C=\"$A-x\" # no comment\nD=${A}y # comment\n")
    files.environment = {"A": "mine"}
    stack = files.stack("services: {web: {image: 'x', environment: ['V=$A $B $C $D']}}\n")
    assert list(stack.services[0].task.container.env) == ["V=mine $A mine-x miney"]
    files.write("other.env", "A=other\nB=b\nC=c\n")
    files.environment = {}
    stack = files.stack(
        "services: {web: {image: 'x', environment: ['V=$A $B $C']}}\n", env_files=["other.env"]
    )
    assert list(stack.services[0].task.container.env) == ["V=other b c"]


def test_unset_variable_is_reported_once_with_its_line(files):
    stack = files.stack("services:\n  web:\n    image: x${A_B}\n    hostname: h${A_B}\n")
    assert [(note.place.line, note.item) for note in stack.notes] == [(3, "A_B")]


def test_note_on_a_dollar_in_a_password_hides_its_end(files):
    files.write(".env", "A=$a\n")
    files.write("web.env", "\nPASSWORD=se$cret\n")
    stack = files.stack("services: {web: {image: x, env_file: web.env}}\n")
    (note,) = format_notes(stack.notes)
    assert note.startswith(".env:1, web.env:2: These variables aren't set")
    assert note.endswith("empty: the one after $ in A, the one after $ in PASSWORD")


def test_names_of_variables_may_begin_with_a_digit(files):
    files.write("web.env", "2FA_KEY=k\nGRÖSSE=m\n")
    stack = files.stack("services: {web: {image: x, env_file: web.env}}\n")
    assert list(stack.services[0].task.container.env) == ["2FA_KEY=k", "GRÖSSE=m"]


def test_env_file_sees_variables_of_earlier_files(files):
    files.write("a.env", "HOST=db\nPORT=1\n")
    files.write("b.env", "PORT=2\nURL=$HOST:$PORT/$NAME\n")
    form = "services: {web: {image: x, env_file: [a.env, b.env], environment: {NAME: shop}}}\n"
    stack = files.stack(form)
    assert "URL=db:2/shop" in stack.services[0].task.container.env
    assert not stack.notes
    stack = files.stack(
        "services: {web: {image: x, hostname: '$URL'}}\n", env_files=["a.env", "b.env"]
    )
    assert stack.services[0].task.container.hostname == "db:2/"
    assert [(str(note.place), note.item[-8:]) for note in stack.notes] == [("b.env:2", "$ in URL")]


def test_raw_env_file_is_parsed_like_the_env_file_flag(files):
    """Docker uses the same parser for `format: raw` and for `run --env-file`."""
    files.environment = {"B": "mine"}
    files.write("web.env", "\ufeffA='$x' # y\n  # comment\n C=1\nB\nNONE\n")
    form = "services: {web: {image: x, env_file: [{path: web.env, format: raw}]}}\n"
    stack = files.stack(form)
    assert list(stack.services[0].task.container.env) == ["A='$x' # y", "C=1", "B=mine"]
    files.write("web.env", "export A=1\n")
    with pytest.raises(ComposeError, match=r"^web\.env:1: the variable's name contains"):
        files.stack(form)


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r"'Let\'s go!'", "Let's go!"),
        (r"'some\tvalue'", r"some\tvalue"),
        (r"'a\\' # note", r"a\\"),
        (r'"{\"hello\": \"json\"}"', '{"hello": "json"}'),
        (r"'${OTHER}'", "${OTHER}"),
        ("'a\u2028b\x0cc'", "a\u2028b\x0cc"),
        ("'a\r\nb'", "a\nb"),
        (r'"pa\$\$OTHER"', "pa$$OTHER"),
        (r'"\$5 or 6 $"', "$5 or 6 $"),
        ("VAL# not a comment", "VAL# not a comment"),
        ('"VAL # not a comment" # one', "VAL # not a comment"),
    ],
)
def test_quotes_in_env_files(files, written, value):
    files.write(".env", f"A={written}\n")
    files.write("compose.yml", "services: {web: {image: x}}\n")
    assert files.load().environment["A"] == value


@pytest.mark.parametrize("password", ["*Zq9", "!Zq9 x", "'x${Zq9?y}'", "'x${a?Zq9}'", "'x${Zq9'"])
def test_error_repeats_no_part_of_a_password(files, password):
    error = files.refused(f"services:\n  web:\n    environment:\n      A: {password}\n")
    assert error.startswith("compose.yml:4:")
    assert "Zq9" not in error
