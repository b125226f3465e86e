"""Docker and buildah make the same image from one Dockerfile."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarm.worker.images.buildah import BuildahBuilder
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.port import Identity, RuntimeRefused
from tests.integration.test_image_builds import BASE, built, config, files
from tests.support.needs import OCI, needs

pytestmark = needs(*OCI, "buildah")


DOCKERFILE = """
ARG TAG=none
FROM base:${TAG} AS first
ARG WHO=world
RUN echo "hello $WHO" > /hello && chmod 640 /hello && ln -s hello /link
RUN echo app:x:1234:1235::/:/bin/sh > /passwd
FROM base:1
COPY --from=first /hello /link /from/
COPY --from=first /passwd /etc/passwd
COPY --chown=app:7 deep/f* /owned/
WORKDIR /srv/app
COPY . .
ADD added.tar /added/
ADD added.tar.gz /unpacked/
ENV A=b C="d e" PATH=/x:$PATH
ENV D ${A:-none} of old
LABEL x=y "with space"="a b"
EXPOSE 80 53/udp
VOLUME /data
VOLUME ["/one", "/and two"]
USER app
STOPSIGNAL SIGINT
HEALTHCHECK --interval=5s --timeout=2s --start-period=1s --retries=2 CMD cat /hello || exit 1
ONBUILD RUN echo built
ONBUILD ENV ON=1
ENTRYPOINT exec cat "$0" "/from/$A"
CMD ["cat /from/hello"]
"""


def test_both_builders_make_the_same_image(dockerd: Path, tmp_path: Path) -> None:
    asyncio.run(_both_build(dockerd, tmp_path))


async def _both_build(dockerd: Path, tmp_path: Path) -> None:
    base = tmp_path / "base.tar"
    await write_demo_image(base, BASE)
    runtime = DockerRuntime(Identity("c", "n"), str(dockerd), tmp_path / "scratch")
    engine = runtime.images
    buildah = BuildahBuilder(tmp_path / "buildah")
    (tmp_path / "buildah").mkdir()
    try:
        one, image, _ = await built(engine, tmp_path / "engine", DOCKERFILE, base)
        other, twin, _ = await built(buildah, tmp_path / "other", DOCKERFILE, base)
        assert files(one, image) == files(other, twin)
        assert files(one, image)["srv/app/deep/file"][1:4] == ("0o664", 0, 0)
        assert files(one, image)["owned/file"][2] == 1234
        assert {"unpacked/inner", "srv/app/deep/notes"} <= files(one, image).keys()
        assert config(one, image) == config(other, twin)
        assert config(one, image)["Healthcheck"]["Interval"] == 5_000_000_000
        assert config(one, image)["Entrypoint"][:2] == ["/bin/sh", "-c"]
        assert config(one, image)["OnBuild"] == ["RUN echo built", "ENV ON=1"]
        # The symlink is copied as a link and is not followed.
        assert files(one, image)["srv/app/out"][4] == "/etc/passwd"

        _, again, said = await built(engine, tmp_path / "engine2", DOCKERFILE, base)
        assert "CACHED" in said
        assert again.config_digest == image.config_digest
        _, _, said = await built(buildah, tmp_path / "other2", DOCKERFILE, base)
        assert "Using cache" in said
        assert await buildah.prune_cache(every=False) > 1000
        assert await buildah.prune_cache(every=False) < 1000

        failing = "FROM base:1\nRUN echo told && exit 3\n"
        outside = "FROM base:1\nCOPY ../../etc/passwd /p\n"
        for name, builder in (("engine", engine), ("other", buildah)):
            with pytest.raises(RuntimeRefused, match=r"\b3\b"):
                await built(builder, tmp_path / f"{name}3", failing, base)
            with pytest.raises(RuntimeRefused, match=r"etc\b.*no such file"):
                await built(builder, tmp_path / f"{name}4", outside, base)
        assert str(tmp_path) not in await asyncio.to_thread(Path("/proc/self/mounts").read_text)
    finally:
        await runtime.close()
