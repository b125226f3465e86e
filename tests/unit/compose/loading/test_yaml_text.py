# ruff: noqa: E501 - a case is a line
"""Files that Docker's YAML parser takes, saved as people save them."""

import pytest

from swarm.compose.loading import yaml_text
from swarm.compose.tree import to_plain
from swarm.compose.yaml_output import dump_plain
from tests.support.hostile.saved_files import SAVE_BY_NAME

PROJECT = {
    "compose.yml": "include: [db.yml]\nservices:\n  web:\n    image: $IMAGE\n    env_file: [a.env, {path: raw.env, format: raw}]\n    label_file: a.env\n    security_opt: [seccomp=seccomp.json]\n    command: |\n      größe\n      two\n",
    "db.yml": "services:\n  db:\n    extends: {file: base.yml, service: base}\n",
    "base.yml": "services:\n  base:\n    image: db\n",
    ".env": "IMAGE=app\n",
    "a.env": 'A=größe\nB="one\ntwo"\n',
    "raw.env": 'C="x"\n',
    "seccomp.json": '{\n"defaultAction": "SCMP_ACT_ALLOW"}\n',
}  # fmt: skip


def parse(text):
    return to_plain(yaml_text.parse(text, "a.yml")[0])


@pytest.mark.parametrize("save", SAVE_BY_NAME.values(), ids=SAVE_BY_NAME)
def test_project_is_the_same_however_its_files_are_saved(files, save):
    files.content = {f"/app/{name}": save(text) for name, text in PROJECT.items()}
    project = files.load()
    web, db = (to_plain(project.services[name]) for name in ("web", "db"))
    assert (web["image"], web["command"], db) == ("app", "größe\ntwo\n", {"image": "db"})
    assert (
        web["environment"]
        == web["labels"] | {"C": '"x"'}
        == {"A": "größe", "B": "one\ntwo", "C": '"x"'}
    )
    assert project.contents == {("seccomp", "seccomp.json"): PROJECT["seccomp.json"].encode()}


def test_only_a_comment_may_be_in_latin_1(files):
    files.content["/app/compose.yml"] = "# größe\nservices:\n  web: {image: x} # é\n".encode(
        "latin-1"
    )
    assert to_plain(files.load().services["web"]) == {"image": "x"}
    files.content["/app/compose.yml"] += "x-a: '# größe'\n".encode("latin-1")
    with pytest.raises(yaml_text.ComposeError) as caught:
        files.load()
    assert str(caught.value) == "compose.yml:4: this isn't UTF-8 text. Save the file as UTF-8."


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("a: {A:, B: 1, C:}\nb: x:,y:}\nc: {'d:':}\n", {"a": {"A": None, "B": 1, "C": None}, "b": "x:,y:}", "c": {"d:": None}}),
        ("a: [?b, # c\n  :80]\n", {"a": ["?b", ":80"]}),
        ("a: x\t\nb:\ty\t# c\n", {"a": "x", "b": "y"}),
        ("a: [-b, :8000,:1, ::1]\nb: x, :y\n", {"a": ["-b", ":8000", ":1", "::1"], "b": "x, :y"}),
        ("a: &php8.2 {x: 1}\nb: {<<: *php8.2}\nc: 'rm *a.log &b.c'\n", {"a": {"x": 1}, "b": {"x": 1}, "c": "rm *a.log &b.c"}),
        ("a: &k b\n*k : 1\n&j 007: 2\nc: *j\n", {"a": "b", "b": 1, "007": 2, "c": 7}),
        ("a: â\x80\x99 # â\x80\x99\n", {"a": "â\x80\x99"}),
        (r"a: '\ud83d\ude00'", {"a": r"\ud83d\ude00"}),
        ("a: [12e4567, 0x_, ! 12, !!str 1, 0o17]\n", {"a": ["12e4567", "0x_", "12", "1", 15]}),
        ("a: [1, !reset 2]\n'<<': 3\n", {"a": [1], "<<": 3}),
    ],
)  # fmt: skip
def test_text_is_read_as_docker_reads_it(text, wanted):
    assert parse(text) == wanted


@pytest.mark.parametrize("start", ["", "# größe größe\n"])
@pytest.mark.parametrize("line", ["\timage: x", "\t# a comment"])
def test_tab_that_indents_is_named(files, start, line):
    said = files.refused(f"{start}services:\n  web:\n{line}\n")
    number = 3 + start.count("\n")
    assert (
        said
        == f"compose.yml:{number}: this is not valid YAML: a tab indents this line. Use spaces."
    )


@pytest.mark.parametrize("line", ["\xa0\xa0b: 2", "  b:\xa02", "  -\xa0b", "  \xa0b: 2"])
@pytest.mark.parametrize("start", ["a:\n  # größe\n", "a:\n  c: 1\n"])
def test_no_break_space_from_a_web_page_is_named(files, start, line):
    said = files.refused(f"{start}{line}\n  d: 3\n")
    assert said.startswith("compose.yml:3: ")
    assert said.endswith("this line has a no-break space. Replace it with an ordinary one.")


def test_no_break_space_in_a_value_stays():
    assert parse("a: Note:\xa0x\nb: |\n  \xa0c\n") == {"a": "Note:\xa0x", "b": "\xa0c\n"}


def test_fence_of_a_pasted_block_is_named(files):
    assert "1: this is not valid YAML: a value can't begin with `." in files.refused("```yaml\n")


def test_written_strings_stay_strings():
    assert dump_plain(["0X1F", "0B1", "1e1_0", "2001-1-1", "1g"]).count("'") == 8
    words = [
        "1e3",
        "0o17",
        "08",
        "1_000",
        "1.10",
        "no",
        "null",
        "~",
        "",
        "22:22",
        "a\n b\n",
        "\t😀",
        "<<",
    ]
    assert parse(dump_plain({"a": words, "<<": 1.5})) == {"a": words, "<<": 1.5}
