"""Tests for error handling in builds, using a shell script in place of buildah."""

from __future__ import annotations

import asyncio
import io
import os
import signal
import tarfile
from contextlib import suppress
from pathlib import Path

import pytest

from swarm import api
from swarm.worker.images.buildah import BuildahBuilder
from swarm.worker.runtime.monitor.identity import start_time
from swarm.worker.runtime.port import RuntimeRefused
from swarm.worker.runtime.processes import ProcessId, wait_gone
from tests.support.waiting import WAIT_S


@pytest.fixture
def context(tmp_path: Path) -> Path:
    archive = tmp_path / "context.tar"
    with tarfile.open(archive, "w") as tar:
        tar.addfile(tarfile.TarInfo("Dockerfile"), io.BytesIO())
    return archive


def pretend(monkeypatch: pytest.MonkeyPatch, folder: Path, script: str) -> BuildahBuilder:
    """Install a fake buildah whose `build` command runs `script`."""
    program = folder / "bin" / "buildah"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\ncase "$*" in *" build "*) {script};; esac\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    return BuildahBuilder(folder / "builder")


async def test_cancelled_build_kills_its_processes(
    tmp_path: Path, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    builder = pretend(monkeypatch, tmp_path, "sleep 600 & echo $!; wait")
    lines = builder.build(api.BuildSettings(), context, tmp_path / "result")
    pid = int(await anext(lines))
    program = ProcessId(pid, start_time(pid))
    try:
        async with asyncio.timeout(WAIT_S):
            await lines.aclose()
            await wait_gone(program)
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


async def test_build_temp_files_are_stored_next_to_the_context(
    tmp_path: Path, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Buildah doesn't remove its temporary files if a cancelled build kills it."""
    monkeypatch.delenv("TMPDIR", raising=False)
    builder = pretend(monkeypatch, tmp_path, 'echo "$TMPDIR"; exit 1')
    lines = builder.build(api.BuildSettings(), context, tmp_path / "result")
    assert await anext(lines) == f"{context.parent}\n"
    await lines.aclose()


async def test_build_gets_the_nodes_proxies_in_any_spelling(
    tmp_path: Path, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://upper:1")
    monkeypatch.setenv("http_proxy", "http://lower:1")
    builder = pretend(monkeypatch, tmp_path, 'echo "$HTTPS_PROXY $http_proxy"; exit 1')
    lines = builder.build(api.BuildSettings(), context, tmp_path / "result")
    assert await anext(lines) == "http://upper:1 http://lower:1\n"
    await lines.aclose()


async def test_build_trusts_the_certificates_of_swarmd(
    tmp_path: Path, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "/company/ca.pem")
    monkeypatch.setenv("SSL_CERT_DIR", "/company/certs")
    builder = pretend(monkeypatch, tmp_path, 'echo "$SSL_CERT_FILE $SSL_CERT_DIR"; exit 1')
    lines = builder.build(api.BuildSettings(), context, tmp_path / "result")
    assert await anext(lines) == "/company/ca.pem /company/certs\n"
    await lines.aclose()


async def test_build_output_can_have_an_unterminated_line(
    tmp_path: Path, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Progress bars and `base64 -w0` can print megabytes without a newline."""
    line = "head -c 3000000 /dev/zero | tr '\\0' x; echo"
    builder = pretend(monkeypatch, tmp_path, f"{line}; echo Error: it is wrong; exit 1")
    said: list[str] = []

    async def build() -> None:
        async for text in builder.build(api.BuildSettings(), context, tmp_path):
            said.append(text)  # noqa: PERF401 - it ends with an error

    with pytest.raises(RuntimeRefused, match="it is wrong"):
        await build()
    assert max(map(len, said)) < 2_000_000
    assert "".join(said) == "x" * 3_000_000 + "\n"
