"""How the bytes of a typed file become text."""

import codecs

import pytest

from swarm.model.text_files import NotTextError, check_text, decode_commented, decode_text

TEXT = "A=größe\nB=два\n"


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
    ],
)
def test_file_gives_same_text_however_it_is_saved(mark, encoding, ending):
    assert decode_text(mark + TEXT.replace("\n", ending).encode(encoding), "a.env") == TEXT


@pytest.mark.parametrize(
    ("content", "line"),
    [
        ("A=1\nB=größe\n".encode("latin-1"), 2),
        ("A=1\r\nB=größe\r\n".encode("latin-1"), 2),
        ("A=1\n".encode("utf-16-le"), 1),
        ("A=1\n".encode("utf-32"), 1),
        ("A=1\n".encode("utf-16")[:-1], 1),
        # PowerShell's >> appends UTF-16 to any file.
        (b"A=1\n" + "B=2\n".encode("utf-16-le"), 2),
    ],
)
def test_other_encoding_names_file_line_and_remedy(content, line):
    with pytest.raises(NotTextError) as refused:
        decode_text(content, "a.env")
    assert str(refused.value) == f"a.env:{line}: this isn't UTF-8 text. Save the file as UTF-8."


def test_single_cr_inside_a_line_stays():
    assert decode_text(b"RUN sed s/\r$// x\r\n", "Dockerfile") == "RUN sed s/\r$// x\n"


def test_stray_byte_is_refused_only_where_it_is_checked():
    comment, value = decode_commented("# größe\nA=1".encode("latin-1"), "a.env").split("\n")
    assert check_text(value, "a.env", 2) == "A=1"
    with pytest.raises(NotTextError, match=r"a\.env:7: "):
        check_text(comment, "a.env", 7)
