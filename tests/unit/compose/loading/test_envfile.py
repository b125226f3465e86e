"""Test env files whose values are read literally."""

import pytest

from swarm.compose.loading import envfile


def test_lines_are_variables_or_comments():
    assert envfile.parse("A=1\n #c\nB\nC\n", {"B": "2"}) == ["A=1", "B=2"]
    assert envfile.parse("\ufeffA=x\u2028y z\r\n B=\x0c1 \r\n", {}) == ["A=x\u2028y z", "B=\x0c1 "]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("=x", "no variable name on line 1"),
        ("A B=x", "the variable name on line 1 contains whitespaces"),
        ("A\t=x", "the variable name on line 1 contains whitespaces"),
        ("export A", "the variable name on line 1 contains whitespaces"),
    ],
)
def test_invalid_line_is_rejected(text, message):
    with pytest.raises(ValueError) as error:
        envfile.parse(text, {})
    assert str(error.value) == message
