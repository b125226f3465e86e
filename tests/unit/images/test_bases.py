"""Tests for finding the images that a Dockerfile uses, and for renaming them."""

import pytest

from swarm import api
from swarm.images.bases import BaseUse, list_uses, rename_bases
from swarm.images.context_sources import list_sources
from swarm.images.dockerfile import DockerfileError, parse
from swarm.images.platforms import automatic_arguments


def uses_of(text: str, **fields) -> list[BaseUse]:
    settings = api.BuildSettings(platform="linux/arm/v7", **fields)
    return list(list_uses(parse(text), settings, automatic_arguments("x86_64", settings.platform)))


@pytest.mark.parametrize(
    ("written", "image", "platform"),
    [
        ("--platform=$BUILDPLATFORM a", "a", "linux/amd64"),
        ('--platform="${BUILDOS}/${TARGETARCH}" a', "a", "linux/arm"),
        ("--platform=$UNKNOWN a", "a", "linux/arm/v7"),
        ("a:${UNSET:-1}-${TARGETARCH:?needed}", "a:1-arm", "linux/arm/v7"),
        ('"a:${TARGETARCH}${TARGETVARIANT:+-${TARGETVARIANT}}"', "a:arm-v7", "linux/arm/v7"),
    ],
)
def test_automatic_arguments_are_expanded_in_from(written, image, platform):
    (use,) = uses_of(f"FROM {written}\n")
    assert (use.image, use.platform) == (image, platform)


@pytest.mark.parametrize(
    ("text", "images"),
    [
        ("ARG V=3 W='4'\nARG B=a:${V}-$W\nFROM $B", ["a:given-4"]),
        ("ARG U E=\nFROM a:${U-1}${E-2}${E+3}${U+4}", ["a:13"]),
        ("ARG T=1\nFROM a\nARG T=2\nFROM b:$T\nCOPY --from=0 / /", ["a", "b:1"]),
        ("FROM\ta\nRUN\tx\nFROM\\\n  b\nCOPY --from=0 / /", ["a", "b"]),
        ("FROM a\nRUN echo $((1<<20)) <<<word\nFROM b", ["b"]),
        ("FROM a\nCOPY <<'END' /x\nFROM no\nEND\nRUN 3<<-X cat\nFROM no\n\tX", ["a"]),
        ("FROM node AS node\nfrom Node\nCOPY --from=b:1 / /", ["node", "b:1"]),
        ("FROM a AS s\nFROM scratch\nRUN --mount=from=b --mount=ro,from=s cp --from=c", ["a", "b"]),
    ],
)
def test_only_the_images_of_needed_stages_are_bases(text, images):
    assert [use.image for use in uses_of(text, build_args={"V": "given"})] == images


def test_context_takes_the_place_of_an_image_or_stage():
    text = "FROM scratch AS files\nFROM docker.io/library/a:latest\nCOPY --from=files / /"
    uses = uses_of(text, contexts={"a": "b:1", "files": ""})
    assert [(use.context, use.image) for use in uses] == [("files", ""), ("a", "b:1")]


def test_renaming_changes_nothing_but_the_names():
    text = (
        "FROM --platform=$BUILDPLATFORM \\\n a AS ab\nFROM ab\n"
        "RUN --mount=from=ab --mount=ro,\\\n# from=a\nfrom=a,dst=/ --mount=from=a echo from=a\n"
    )
    assert rename_bases(text, [(use, "new") for use in uses_of(text)]) == (
        "FROM --platform=$BUILDPLATFORM new as ab\n\nFROM ab\n"
        "RUN --mount=from=ab --mount=ro,\\\n# from=a\nfrom=new,dst=/ --mount=from=new echo from=a\n"
    )


@pytest.mark.parametrize(
    ("written", "platform"),
    [("arm64", "linux/arm64"), ("linux", "linux/amd64"), ("Linux/ARM64", "linux/arm64")],
)
def test_short_platform_is_completed(written, platform):
    assert automatic_arguments("x86_64", written)["TARGETPLATFORM"] == platform


def test_argument_cannot_double_without_end():
    with pytest.raises(DockerfileError, match="too long"):
        uses_of("ARG A=x\n" + "ARG A=$A$A\n" * 25 + "FROM a")


def test_context_replaces_a_whole_stage():
    text = "FROM unneeded AS files\nRUN false\nFROM scratch\nCOPY --from=0 / /\n"
    (use,) = uses_of(text, contexts={"files": ""})
    assert rename_bases(text, [(use, "new")]).startswith("FROM new as files\n\nFROM scratch\n")
    assert list_sources(parse(text), "files") == ["."]
