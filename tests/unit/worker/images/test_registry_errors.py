"""Tests for translating skopeo's errors into messages for users."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from swarm import api
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import Layout
from swarm.model.images.login import Login
from swarm.worker.images import registry
from swarm.worker.images.registry import _auth_file, pull, pull_error
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from tests.support.fakes.runtime import FakeRuntime
from tests.support.waiting import WAIT_S

READING = "initializing source docker://r/x:1: reading manifest 1 in r/x: "


@pytest.mark.parametrize(
    ("said", "kind", "words"),
    [
        (f"{READING}manifest unknown", RuntimeRefused, "is not in the registry"),
        (f"{READING}StatusCode: 404, ", RuntimeRefused, "is not in the registry"),
        (f"{READING}unauthorized: authentication required", RuntimeRefused, "refused the login"),
        (f"{READING}requested access to the resource is denied", RuntimeRefused, "needs a login"),
        (
            f"{READING}received unexpected HTTP status: 503 Service Unavailable",
            RuntimeFailed,
            "503 Service Unavailable",
        ),
        (
            f"{READING}toomanyrequests: You have reached your pull rate limit: https://docker.com",
            RuntimeFailed,
            "is limiting requests",
        ),
        (
            "pinging container registry r: dial tcp 127.0.0.1:9: connect: connection refused",
            RuntimeFailed,
            "connection refused",
        ),
        (
            "pinging container registry r: open /etc/docker/certs.d/r: permission denied",
            RuntimeFailed,
            "can't be pulled: pinging container registry r: open /etc/docker/certs.d/r: permission",
        ),
        (f"{READING}denied: Your authorization token has expired.", RuntimeRefused, "the login"),
        (
            'Get "https://r:5000/v2/": tls: failed to verify: x509: certificate has expired',
            RuntimeFailed,
            "r:5000 isn't trusted (certificate has expired",
        ),
    ],
)
def test_registry_failure_is_not_reported_as_missing_image(
    said: str, kind: type[Exception], words: str
) -> None:
    found = pull_error("r/x:1", said)
    assert isinstance(found, kind)
    assert words in str(found)


async def test_pull_that_fills_disk_is_aborted_and_cleaned_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, folder = tmp_path / "bin" / "skopeo", tmp_path / "scratch"
    program.parent.mkdir()
    folder.mkdir()
    # Like skopeo, this fake writes layers to its temporary directory without checking their size.
    program.write_text('#!/bin/sh\n[ "$1" = --tmpdir ] && echo layer > "$2/blob"\nexec sleep 600\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    monkeypatch.setattr(
        registry, "room_bytes", lambda _: 0 if any(folder.rglob("blob")) else 1 << 30
    )
    store, request = ImageStore(Layout(folder)), api.PullImageRequest(reference="r/x:1")
    async with asyncio.timeout(WAIT_S):
        with pytest.raises(RuntimeFailed, match="doesn't fit on this node's disk"):
            await pull(FakeRuntime(), store, request, InsecureRegistries(), [])
    assert not any(folder.rglob("blob"))


def test_identity_token_comes_with_the_auth_that_skopeo_needs() -> None:
    with _auth_file({"nas": Login(identity_token="refresh")}) as path:
        auths = json.loads(Path(path).read_bytes())["auths"]
    assert auths == {"nas": {"auth": "Og==", "identitytoken": "refresh"}}
