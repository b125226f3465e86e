"""Tests for both formats of env files, and for the variables that reach a container."""

import pytest

from swarm.compose.errors import ComposeError
from swarm.compose.loading.reading import Files
from swarm.compose.tree import to_plain


def read(content, environment=None, **options):
    content = content.encode() if isinstance(content, str) else content
    return Files(lambda _: content, "").read_variables(["e"], environment or {}, **options)


def refuse(content, **options):
    with pytest.raises(ComposeError) as caught:
        read(content, **options)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ('export A="two words"\nB=dry # or real', {"A": "two words", "B": "dry"}),
        ("\ufeffA=1\r\n\ufeffB=2\r\n", {"A": "1", "B": "2"}),
        ('SHELL=1\nSHELL\nA="x"# it\'s', {"SHELL": "sh", "A": "x"}),
        ("A = 1\t# one\nB: 2\nexport=3", {"A": "1", "B": "2", "export": "3"}),
        ('A="x" # it\'s "x"\nB=\'y\'#why\nC="1" D=2', {"A": "x", "B": "y", "C": "1", "D": "2"}),
        ('A="first  \n  second"\nB=\n C=1', {"A": "first  \n  second", "B": "", "C": "1"}),
        (r'A="a\"b\n\$c\\"', {"A": 'a"b\n$c\\'}),
        (r"A='a\'b\n$c'", {"A": "a'b\\n$c"}),
        (r'A="C:\backup"' + "\nB=a#b\nC=a${", {"A": r"C:\backup", "B": "a#b", "C": "a${"}),
        ("A=1\nB=$A-${SHELL}\nA\nSHELL\nUNSET", {"A": "1", "B": "1-sh", "SHELL": "sh"}),
    ],
)
def test_env_file_is_read_as_its_author_meant_it(text, wanted):
    assert read(text, {"SHELL": "sh"}) == wanted


@pytest.mark.parametrize(
    "value", ['"x7"k9Qm"', '"x7"k9Qm', "'x7'k9Qm'", '"x7"#k9Qm"', '"x7" k9Qm', '"x7\nB="k9Qm"']
)
def test_password_is_never_cut_at_a_quote(value):
    said = refuse(f"\n# one\nPASSWORD={value}\n")
    assert said.startswith("e:3: PASSWORD has text after its closing quote. Write a ")
    assert "k9Qm" not in said


def test_line_number_counts_the_lines_of_a_value():
    assert refuse('A="1\n2"\n\nB C=3') == "e:4: this line is not in the form NAME=VALUE"


def test_raw_file_keeps_quotes_and_spaces():
    text = 'A="1" # x\n #c\n\nB\nC\n D=x\u2028y \n'
    assert read(text, {"B": "2"}, is_raw=True) == {"A": '"1" # x', "B": "2", "D": "x\u2028y "}


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("=x", "is missing"),
        *((one, "contains whitespace") for one in ("A B=x", "A\t=x", "export A")),
    ],
)
def test_invalid_raw_line_is_rejected(line, reason):
    said = refuse(f"A=1\n\n{line}", is_raw=True)
    assert said == f"e:3: the variable's name {reason}. Write NAME=VALUE."


@pytest.mark.parametrize("is_raw", [False, True])
def test_only_a_comment_may_be_in_latin_1(is_raw):
    assert read("# größe\nA=1\n".encode("latin-1"), is_raw=is_raw) == {"A": "1"}
    for line in ("A=größe", "größe=1"):
        said = refuse(f"B=1\n{line}\n".encode("latin-1"), is_raw=is_raw)
        assert said == "e:2: this isn't UTF-8 text. Save the file as UTF-8."


@pytest.mark.parametrize("written", ["[DEBUG]", "{DEBUG: }", "[DEBUG]\n    env_file: a.env"])
def test_name_without_value_removes_the_images_variable(files, written):
    files.write("a.env", "DEBUG=file\n")
    text = f"services:\n  web:\n    image: x\n    environment: {written}\n"
    assert files.spec(text).task.container.env == ["DEBUG"]
    assert to_plain(files.load().services["web"])["environment"] == {"DEBUG": None}
    files.environment["DEBUG"] = "shell"
    assert files.spec(text).task.container.env == ["DEBUG=shell"]


def test_optional_file_with_backslashes_is_not_skipped(files):
    text = r"services: {web: {image: x, env_file: [{path: .\c\a.env, required: false}]}}"
    assert files.refused(text).startswith(r"compose.yml:1: .\c\a.env doesn't exist. Write the path")


def test_label_files_share_their_variables(files):
    files.write("a", "a=1\nbare\n")
    files.write("b", "b=$a\n")
    files.write("compose.yml", "services: {web: {image: x, label_file: [a, b]}}")
    assert to_plain(files.load().services["web"])["labels"] == {"a": "1", "b": "1"}


def test_env_files_name_without_value_keeps_the_images(files):
    files.write("a.env", "DEBUG\n")
    assert files.spec("services: {web: {image: x, env_file: a.env}}").task.container.env == []
