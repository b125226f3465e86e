"""Tests for looking up tags at registries that want a token, refuse, or stay silent."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm import api
from swarm.model.login import Login
from swarm.worker.images import resolver
from swarm.worker.images.resolver import Resolver
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.registry import Registry, serve_registry


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    async def write_image_without_busybox(archive: Path, name: str) -> None:
        write_archive(archive, name, [Entry("etc")], {})

    monkeypatch.setattr("tests.support.registry.write_demo_image", write_image_without_busybox)
    monkeypatch.setattr(Registry, "tokens", True)
    monkeypatch.setattr(resolver, "_CONNECT_S", 60.0)
    with serve_registry(tmp_path / "served") as address:
        yield address


async def resolve(reference: str, auth: str = "") -> api.ResolvedImage:
    return await Resolver().resolve(api.ImageQuery(reference=reference, registry_auth=auth))


async def test_login_is_exchanged_for_a_token_at_its_registry(registry: str) -> None:
    image, login = f"{registry}/private/app:1", Login("me", "secret")
    found = await resolve(image, login.to_header(registry))
    assert found.digest == Registry.tags["private/app:1"]
    assert [platform.os for platform in found.platforms] == ["linux"]
    for auth in ("", login.to_header("other.example.com"), Login("me", "no").to_header(registry)):
        assert (await resolve(image, auth)).failure == api.RESOLVE_FAILURE_DENIED
    assert (await resolve(f"{registry}/public/app:2")).failure == api.RESOLVE_FAILURE_MISSING


async def test_silent_registry_gets_less_time_the_second_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asking = Resolver()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        query = api.ImageQuery(reference=f"127.0.0.1:{silent.getsockname()[1]}/app")
        for first_timeout_s in (0.05, 3600.0):
            monkeypatch.setattr(resolver, "_CONNECT_S", first_timeout_s)
            found = await asking.resolve(query)
            assert found.failure == api.RESOLVE_FAILURE_UNREACHABLE
            assert found.error.endswith("can't be reached (timeout).")
