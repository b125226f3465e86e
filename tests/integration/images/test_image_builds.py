"""Tests for builds on a private engine, and on the engine of the runtime docker."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock, patch

import pytest

from swarm.images.context import Folder
from swarm.model.images.login import Login
from swarm.worker.drivers.docker import images, loopback_registry
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.drivers.docker.layer_export import export_image
from swarm.worker.runtime.driver import RuntimeRefused
from tests.support.agent.builder import Builder, hide_engine_folders, open_builder
from tests.support.docker.engine import CONTAINERD_STORE
from tests.support.needs import OCI, needs

pytestmark = needs(*OCI, "dockerd", "skopeo")


@pytest.fixture(params=["docker", "oci"])
async def builder(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Builder]:
    is_docker = request.param == "docker"
    docker = await asyncio.to_thread(request.getfixturevalue, "dockerd") if is_docker else None
    async with open_builder(tmp_path, docker) as builder:
        (builder.context / "deep").mkdir()
        (builder.context / "deep" / "file").write_text("content")
        yield builder


@pytest.fixture
def has_folders(builder: Builder, pytestconfig: pytest.Config) -> bool:
    """Return False if the engine keeps its layers in containerd, so that it must push them."""
    return builder.runtime.name != "docker" or pytestconfig.option.engine != CONTAINERD_STORE


NEW_SYNTAX = r"""# syntax=docker/dockerfile:1.4
FROM --platform=$BUILDPLATFORM base:1 AS Tools
ARG WHO
WORKDIR /work
RUN --mount=target=cache,type=cache,sharing=private --mount=source=deep,target=in <<EOF
mkdir /made
# It's a "comment".
printf '%s\n' "$WHO" \
  'a\tb' $((1<<3)) >/made/script
cp /work/in/file /made/bound
EOF
RUN cat <<-ONE >/made/one && cat <<'TWO' >/made/two
	for $WHO
	ONE
for $WHO
TWO
RUN <<EOF
#!/bin/busybox cat
printed by its interpreter
EOF
RUN --mount=type=secret,id=token,required cp /run/secrets/token /made/token \
 && stat -f -c 'kept on %T' /run/secrets/token
COPY <<three <<'four' /made/
for $WHO
three
for $WHO
four
FROM base:1 AS wanted
COPY --chmod=710 --chown=7 <<EOF /inline
EOF
COPY --link --from=tools /made /made
COPY --link --chmod=751 deep/file /mode
FROM not-needed.invalid/image
"""


async def test_buildkit_syntax_builds_without_docker_hub(builder: Builder) -> None:
    image = await builder.build(
        NEW_SYNTAX, target="wanted", build_args={"WHO": "you"}, secrets={"token": b"\0\xff"}
    )
    made = builder.read_files(image)
    assert {name[5:]: file[2] for name, file in made.items() if name.startswith("made/")} == {
        "script": b"you\na\\tb\n8\n",
        "bound": b"content",
        "one": b"for you\n",
        "two": b"for $WHO\n",
        "three": b"for you\n",
        "four": b"for $WHO\n",
        "token": b"\0\xff",
    }
    assert made["inline"][:2] == (0o710, 7)
    assert made["mode"][0] == 0o751
    assert "printed by its interpreter\n" in builder.output
    assert "kept on tmpfs" in builder.output


INSTALLING = """
FROM base:1
COPY large /
VOLUME /data
RUN --mount=source=lock,target=/lock --mount=type=cache,target=/cache,id={cache} \\
    cat /lock >>/cache/all && mkdir /data && cp /cache/all /data
"""


@pytest.mark.parametrize("can_read_folders", [True, False])
async def test_second_build_moves_only_what_has_changed(
    builder: Builder, can_read_folders: bool, has_folders: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not can_read_folders:
        hide_engine_folders(monkeypatch)
    # A registry of another test could take the usual port between the two builds.
    monkeypatch.setattr(loopback_registry, "_PORTS", [62_000 + os.getpid() % 3_000])
    load = DockerImages.load

    async def load_stand_ins(engine: DockerImages, archive: Path) -> list[str]:
        assert (await asyncio.to_thread(archive.stat)).st_size < 50_000
        return await load(engine, archive)

    monkeypatch.setattr(DockerImages, "load", load_stand_ins)
    monkeypatch.setattr(DockerImages, "save", AsyncMock(side_effect=AssertionError))
    dockerfile, lock = INSTALLING.format(cache=secrets.token_hex(8)), builder.context / "lock"
    (builder.context / "large").write_bytes(os.urandom(3 << 20))
    lock.write_text("1.0")
    os.utime(lock, (1, 1))
    first = await builder.build(dockerfile)
    assert builder.sent_bytes == (3 << 20) + 3
    stored = builder.store.layout.read_image(builder.store.get_descriptor(first.id))
    # Only a push compresses.
    assert (list(stored.layers) == stored.diff_ids) == (can_read_folders and has_folders)
    kept = [builder.store.layout.blob_path(layer) for layer in builder.list_layers(first)[:-1]]
    written_at = [path.stat().st_mtime_ns for path in kept]

    # Neither the size nor the time shows this change.
    lock.write_text("1.1")
    os.utime(lock, (1, 1))
    second = await builder.build(dockerfile)
    assert builder.sent_bytes == 3
    assert builder.read_files(second)["data/all"][2] == b"1.01.1"
    assert builder.list_layers(second)[:-1] == builder.list_layers(first)[:-1]
    assert [path.stat().st_mtime_ns for path in kept] == written_at

    assert (await builder.build(dockerfile)).id == second.id
    assert builder.sent_bytes == 0


async def test_odd_files_are_read_from_the_engines_folders(
    builder: Builder, has_folders: bool
) -> None:
    steps = f"rm bin/demo; echo {secrets.token_hex(8)} >$(printf 'f\\377'); ln f* h; : >{'n' * 200}"
    image = await builder.build(f"FROM base:1\nRUN cd /; {steps}\n")
    stored = builder.store.layout.read_image(builder.store.get_descriptor(image.id))
    assert (list(stored.layers) == stored.diff_ids) == has_folders
    assert not builder.store.layout.damaged_blobs(stored.layers)
    assert {"bin/.wh.demo", os.fsdecode(b"f\xff"), "h"} <= builder.read_files(image).keys()


@pytest.mark.parametrize("builder", ["oci"], indirect=True)
@pytest.mark.parametrize("damage", ["content", "fifo", "link"])
async def test_damaged_layer_of_the_engine_is_not_stored(
    builder: Builder, damage: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "outside").write_text("content")

    def damage_and_export(store: Any, root: Path, *others: Any) -> Any:
        for path in root.glob("overlay2/*/diff/copied"):
            path.unlink()
            if damage == "content":
                path.write_text("CONTENT")
            elif damage == "fifo":
                os.mkfifo(path)
            else:
                path.symlink_to(tmp_path / "outside")
        return export_image(store, root, *others)

    monkeypatch.setattr(images, "export_image", damage_and_export)
    monkeypatch.setattr(images, "open_registry", Mock(side_effect=RuntimeRefused("no push")))
    with pytest.raises(RuntimeRefused, match="no push"):
        await builder.build("FROM scratch\nCOPY deep/file /copied\n")


@pytest.mark.parametrize("builder", ["docker"], indirect=True)
@pytest.mark.parametrize("has_cache", [True, False])
async def test_docker_pulls_its_own_build_only_if_it_lacks_it(
    builder: Builder, has_cache: bool, has_folders: bool
) -> None:
    image = await builder.build(f"FROM base:1\nRUN echo {secrets.token_hex(8)} >/word\n")
    engine = cast("DockerImages", builder.runtime.images)
    if not has_cache:
        await engine.prune_cache()
    with patch.object(images, "open_registry", wraps=images.open_registry) as registry:
        assert await engine.has(await builder.images.load_into(engine, "", image.id))
    assert registry.called != (has_cache and has_folders)


async def test_engine_that_cannot_reach_us_gets_archives(
    builder: Builder, monkeypatch: pytest.MonkeyPatch
) -> None:
    hide_engine_folders(monkeypatch)
    monkeypatch.setattr(
        loopback_registry, "_listen", lambda: socket.create_server(("127.0.0.9", 0))
    )
    image = await builder.build("FROM swarm/demo\nCOPY deep/file /www/\n")
    assert {"www/file", "bin/demo"} <= builder.read_files(image).keys()


async def test_additional_context_hides_an_image(builder: Builder) -> None:
    builder.id_by_base["common"] = builder.id_by_base["base:1"]
    builder.folder_by_name["common"] = Folder(builder.context / "deep")
    dockerfile = "FROM alpine\nCOPY --from=common . /copied/\n"
    image = await builder.build(dockerfile, contexts={"common": "", "alpine": "base:1"})
    assert [name for name in builder.read_files(image) if "copied/" in name] == ["copied/file"]
    assert "COPY --from=common . /copied/" in builder.output


CROSS_COMPILING = """
FROM --platform=$BUILDPLATFORM base:1 AS tools-s390x
FROM foreign:1 AS runtime
FROM tools-$TARGETARCH AS compiled
ARG TARGETPLATFORM
RUN echo $TARGETPLATFORM >/compiled
FROM runtime
COPY --from=compiled /compiled /
"""


async def test_each_stage_is_built_for_its_own_platform(builder: Builder) -> None:
    foreign = await builder.build("FROM scratch\nCOPY deep/file /\n", platform="linux/s390x")
    builder.id_by_base["foreign:1"] = foreign.id
    image = await builder.build(CROSS_COMPILING, platform="linux/s390x")
    assert image.architecture == "s390x"
    assert builder.read_files(image)["file"][2] == b"content"
    assert builder.read_files(image)["compiled"][2] == b"linux/s390x\n"
    with pytest.raises(RuntimeRefused, match="FROM --platform=linux/s390x foreign:1"):
        await builder.build("FROM foreign:1\n")


async def test_private_base_is_pulled_with_the_login(builder: Builder, registry: str) -> None:
    dockerfile = f"FROM {registry}/private/app:1\nLABEL a=b\n"
    with pytest.raises(RuntimeRefused, match="refused the login"):
        await builder.build(dockerfile, pull=True)
    logins = {registry: Login("me", "secret").to_header(registry)}
    image = await builder.build(dockerfile, pull=True, registry_auths=logins)
    assert "bin/demo" in builder.read_files(image)
    # Another user has neither the login nor the first one's copy.
    with pytest.raises(RuntimeRefused, match="refused the login"):
        await builder.build(dockerfile, confined_user_id="other")


async def test_failed_build_shows_no_argument(builder: Builder) -> None:
    arguments = {"TOKEN": "hunter2", "UNUSED": "hunter3"}
    for step in ('RUN test -z "$TOKEN"', "COPY $TOKEN /", "USER $TOKEN\nRUN true"):
        with pytest.raises(RuntimeRefused) as refusal:
            await builder.run_steps(f"ARG TOKEN\n{step}", build_args=arguments)
        assert "hunter" not in builder.output + str(refusal.value)


async def test_image_without_layers_can_be_a_base(builder: Builder) -> None:
    builder.id_by_base["empty"] = (await builder.build("FROM scratch\nENV NAME=made")).id
    image = await builder.build("FROM empty\nCOPY deep/file /$NAME")
    assert list(builder.read_files(image)) == ["made"]


@pytest.mark.parametrize("builder", ["docker"], indirect=True)
async def test_prune_removes_the_tag_of_an_interrupted_build(builder: Builder) -> None:
    with (
        patch.object(DockerImages, "copy_out"),
        patch.object(DockerImages, "remove_tag", autospec=True) as remove_tag,
    ):
        await builder.build("FROM scratch\nCOPY . /")
    engine, tag = remove_tag.call_args.args
    assert await engine.has(tag)
    await builder.node_builder.prune()
    assert not await engine.has(tag)


async def test_buildkit_does_not_read_the_ignore_file(builder: Builder) -> None:
    (builder.context / ".dockerignore").write_bytes("schlüssel\n[\n".encode("utf-16"))
    image = await builder.build("FROM scratch\nCOPY . /\n")
    assert builder.read_files(image)["deep/file"][2] == b"content"
