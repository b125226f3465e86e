"""Tests that Docker and buildah produce the same files and configuration from a Dockerfile."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import os
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.images.layout import Layout
from swarm.model.login import Login
from swarm.worker.api.images import load_bases
from swarm.worker.images.buildah import BuildahBuilder
from swarm.worker.images.builders import Builder
from swarm.worker.images.fetcher import ImageFetcher
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.docker.images import DockerImages
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.port import Identity, RuntimeFailed, RuntimeRefused
from tests.support.needs import OCI, needs

pytestmark = needs(*OCI, "buildah")

BASE = "docker.io/library/base:1"


def context_of(folder: Path, dockerfile: str) -> Path:
    """Create a build context archive like the one that swarmctl uploads."""
    source = folder / "source"
    (source / "deep").mkdir(parents=True)
    (source / "Dockerfile").write_text(dockerfile)
    (source / "deep" / "file").write_text("content")
    (source / "deep" / "file").chmod(0o664)
    os.utime(source / "deep" / "file", (1_000_000_000, 1_000_000_000))
    # Only swarmctl applies .dockerignore, so builders must use every file that they receive.
    (source / "deep" / "notes").write_text("sent")
    (source / ".dockerignore").write_text("deep/notes\n")
    (source / "out").symlink_to("/etc/passwd")
    with tarfile.open(source / "added.tar", "w") as tar:
        tar.add(source / "deep" / "file", "inner")
    (source / "added.tar.gz").write_bytes(
        gzip.compress((source / "added.tar").read_bytes(), mtime=0)
    )
    archive = folder / "context.tar"
    with tarfile.open(archive, "w") as tar:
        tar.add(source, "")
    return archive


async def built(
    builder: Builder, folder: Path, dockerfile: str, base: Path, **more: Any
) -> tuple[Any, ...]:
    """Build an image into a new store, and return the store, the image and the build output."""
    await builder.load_base(BASE, base)
    context = context_of(folder, dockerfile)
    said = ""
    settings = api.BuildSettings(names=["app:1"], build_args={"WHO": "you", "TAG": "1"}, **more)
    async for text in builder.build(settings, context, folder / "result.tar"):
        said += text
    store = ImageStore(Layout(folder / "images"))
    (image,) = await store.load(folder / "result.tar", ["app:1"])
    return store, image, said


def files(store: ImageStore, image: api.Image) -> dict[str, tuple[Any, ...]]:
    """Return the image's files, with upper layers overriding lower ones."""
    found: dict[str, tuple[Any, ...]] = {}
    for layer in store.layout.read_image(store.get_descriptor(image.id)).layers:
        with tarfile.open(store.layout.blob_path(layer)) as tar:
            for member in tar:
                content = tar.extractfile(member) if member.isreg() else None
                digest = hashlib.sha256(content.read()).hexdigest() if content else ""
                name = member.name.strip("./")
                found[name] = (
                    member.type, oct(member.mode & 0o7777), member.uid, member.gid,
                    member.linkname, digest,
                )  # fmt: skip
    found.pop("", None)
    return found


def config(store: ImageStore, image: api.Image) -> dict[str, Any]:
    """Return the fields of the image's configuration that affect its containers."""
    whole = store.layout.read_image(store.get_descriptor(image.id)).config
    names = (
        "Env", "Cmd", "Entrypoint", "WorkingDir", "User", "ExposedPorts", "Volumes", "Labels",
        "StopSignal", "Healthcheck", "Shell", "OnBuild",
    )  # fmt: skip
    found = {name: whole["config"].get(name) or None for name in names}
    # Sort the variables, because Docker and buildah order overridden ones differently.
    return {**found, "Env": sorted(found["Env"] or [])}


@pytest.fixture(params=["docker", "buildah"])
async def builder(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Builder]:
    if request.param == "buildah":
        yield BuildahBuilder(tmp_path / "buildah")
        return
    socket = await asyncio.to_thread(request.getfixturevalue, "dockerd")
    runtime = DockerRuntime(Identity("c", "n"), str(socket), tmp_path / "scratch")
    yield runtime.images
    await runtime.close()


@pytest.fixture
async def base(tmp_path: Path) -> Path:
    await write_demo_image(tmp_path / "base.tar", BASE)
    return tmp_path / "base.tar"


def digest_of(content: str) -> str:
    return hashlib.sha256(content.encode()).hexdigest()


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
HEALTHCHECK --start-interval=1s CMD true
FROM not-needed.invalid/image
"""


async def test_buildkit_syntax_builds_without_docker_hub(
    builder: Builder, base: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DockerImages, "pull", AsyncMock(side_effect=RuntimeFailed("offline")))
    secrets = {"token": "zwölf\n".encode()}
    store, image, said = await built(
        builder, tmp_path / "1", NEW_SYNTAX, base, target="wanted", secrets=secrets
    )
    made = files(store, image)
    assert {name[5:]: file[5] for name, file in made.items() if name.startswith("made/")} == {
        "script": digest_of("you\na\\tb\n8\n"),
        "bound": digest_of("content"),
        "one": digest_of("for you\n"),
        "two": digest_of("for $WHO\n"),
        "three": digest_of("for you\n"),
        "four": digest_of("for $WHO\n"),
        "token": digest_of("zwölf\n"),
    }
    assert made["inline"][1:3] == ("0o710", 7)
    assert made["mode"][1] == "0o751"
    assert "printed by its interpreter\n" in said
    assert "kept on tmpfs" in said


async def test_cache_mount_survives_its_build(builder: Builder, base: Path, tmp_path: Path) -> None:
    mounted = "FROM base:1\nRUN --mount=type=cache,target=/kept "
    await built(builder, tmp_path / "1", f"{mounted} echo $((6*7)) >/kept/file", base)
    _, _, said = await built(builder, tmp_path / "2", f"{mounted} sed s/^/=/ /kept/file", base)
    assert "=42\n" in said


async def test_platform_is_that_of_the_image(builder: Builder, base: Path, tmp_path: Path) -> None:
    dockerfile = "FROM scratch\nCOPY deep/file /\n"
    _, image, _ = await built(builder, tmp_path / "1", dockerfile, base, platform="linux/s390x")
    assert image.architecture == "s390x"


CROSS_COMPILING = """
FROM --platform=$BUILDPLATFORM base:1 AS tools-s390x
FROM foreign:1 AS runtime
FROM tools-$TARGETARCH AS compiled
ARG TARGETPLATFORM
RUN echo $TARGETPLATFORM >/compiled
FROM runtime
COPY --from=compiled /compiled /
"""


async def test_each_stage_is_built_for_its_own_platform(
    builder: Builder, base: Path, tmp_path: Path
) -> None:
    foreign = "FROM scratch\nCOPY deep/file /\n"
    await built(builder, tmp_path / "1", foreign, base, platform="linux/s390x")
    store = ImageStore(Layout(tmp_path / "foreign"))
    name = "docker.io/library/foreign:1"
    (image,) = await store.load(tmp_path / "1" / "result.tar", [name])
    await store.save([(image.id, [name])], tmp_path / "foreign.tar")
    await builder.load_base(name, tmp_path / "foreign.tar")
    store, image, _ = await built(
        builder, tmp_path / "2", CROSS_COMPILING, base, platform="linux/s390x"
    )
    assert image.architecture == "s390x"
    assert files(store, image)["file"][5] == digest_of("content")
    assert files(store, image)["compiled"][5] == digest_of("linux/s390x\n")


async def test_private_base_is_pulled_with_the_login(
    builder: Builder, registry: str, base: Path, tmp_path: Path
) -> None:
    name = f"{registry}/private/app:1"
    dockerfile, settings = f"FROM {name}\nLABEL a=b\n", {"bases": [f"{name}="], "pull": True}
    with pytest.raises(RuntimeRefused, match=r"(?i)unauthorized|authorization failed"):
        await built(builder, tmp_path / "1", dockerfile, base, **settings)
    logins = {registry: Login("me", "secret").to_header(registry)}
    store, image, _ = await built(
        builder, tmp_path / "2", dockerfile, base, registry_auths=logins, **settings
    )
    assert "bin/demo" in files(store, image)


async def test_build_from_demo_image_needs_no_registry(tmp_path: Path) -> None:
    builder = BuildahBuilder(tmp_path / "buildah")
    store = ImageStore(Layout(tmp_path / "images"))
    settings = api.BuildSettings(names=["app:1"], bases=["swarm/demo=", "a.registrys/image="])
    fetcher = ImageFetcher(store, "node", no_manager, lambda *_: pytest.fail("no peer is asked"))
    await load_bases(builder, settings, tmp_path, store, fetcher)
    context = context_of(tmp_path, "FROM swarm/demo\nCOPY deep/file /www/\n")
    said = [text async for text in builder.build(settings, context, tmp_path / "result.tar")]
    assert not [line for line in said if "Trying to pull" in line]
    (image,) = await store.load(tmp_path / "result.tar", ["app:1"])
    assert {"www/file", "bin/demo"} <= files(store, image).keys()
    assert config(store, image)["Cmd"] == ["/bin/demo"]


async def no_manager(digest: str) -> api.FindImageResponse:
    raise AssertionError(digest)


@pytest.mark.parametrize("step", ['RUN test -z "$TOKEN"', "COPY $TOKEN /", "USER $TOKEN\nRUN true"])
async def test_failed_build_shows_no_argument(
    builder: Builder, base: Path, tmp_path: Path, step: str
) -> None:
    await builder.load_base(BASE, base)
    context = context_of(tmp_path, f"FROM base:1\nARG TOKEN\n{step}\n")
    settings = api.BuildSettings(build_args={"TOKEN": "hunter2", "UNUSED": "hunter3"})
    said: list[str] = []

    async def build() -> None:
        async for text in builder.build(settings, context, tmp_path / "result.tar"):
            said.append(text)  # noqa: PERF401 - it ends with an error

    with pytest.raises(RuntimeRefused) as refusal:
        await build()
    assert "hunter" not in "".join([*said, str(refusal.value)])
