"""Which files of a build context a Dockerfile can read."""

import pytest

from swarm.images.context_sources import ContextSources, list_sources
from swarm.images.dockerfile import parse

FILES = ["a.py", "b c", "src/a.py", "src/b.txt"]


@pytest.mark.parametrize(
    ("line", "read"),
    [
        ("RUN cat a.py", []),
        ("COPY --from=build . /", []),
        ("RUN --mount=type=cache,target=/c --mount=from=build,target=/b make", []),
        ("COPY --chown=1 a.py ./src/b.txt src", ["a.py", "src/b.txt"]),
        ('ADD ["b c", "/"]', ["b c"]),
        ("COPY *.py /", ["a.py"]),
        ("COPY ../src/ /", ["src/a.py", "src/b.txt"]),
        ("RUN --mount=type=bind,source=src/a.py,target=/a make", ["src/a.py"]),
        ("RUN --mount=target=/src make", FILES),
        ("COPY ./ /", FILES),
        ("COPY $FILE /", FILES),
        ("COPY a[[.]py /", ["a.py"]),
        ("COPY [a /", FILES),
        ("ONBUILD COPY a.py /", FILES),
    ],
)
def test_dockerfile_reads_only_its_sources(line, read):
    sources = ContextSources(list_sources(parse(f"FROM x\n{line}\n")))
    assert list(filter(sources.includes, FILES)) == read


def test_each_context_has_its_own_sources():
    text = "FROM root\nCOPY a /\nCOPY --from=lib b /\nRUN --mount=from=lib,source=c,dst=/c make\n"
    found = [list_sources(parse(text), name) for name in ("", "lib", "root", "unused")]
    assert found == [["a"], ["b", "c"], ["."], []]


def test_deeply_nested_list_is_a_plain_word():
    assert list_sources(parse(f"FROM x\nCOPY {'[' * 100_000} /\n")) == ["[" * 100_000]


def test_only_the_parents_of_a_source_lead_to_it():
    sources = ContextSources(["a/*/c", "*x" * 50 + "y"])
    names = ["a", "a/b", "a/b/c", "a/b/c/d", "a/b/d", "b", "x" * 200]
    assert list(filter(sources.leads_to, names)) == ["a", "a/b", "a/b/c"]
