"""What Traefik and the authority get from a replica that can't reach the cluster."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from pathlib import Path

import aiodocker
import pytest
from aiohttp import test_utils

from swarm.gateways.certificates.keys import Keys
from swarm.gateways.certificates.server import create_app
from swarm.gateways.certificates.store import ConfigStore
from swarm.model.services.sites import OUTAGE_HEADER, VISIT_USER_AGENT

KEYS = Keys(b"k" * 32)


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[test_utils.TestClient]:
    async with aiodocker.Docker(f"unix://{tmp_path}/missing.sock") as docker:
        app = create_app(ConfigStore(docker, KEYS.cipher), "authority", KEYS.token, "thumbprint")
        async with test_utils.TestClient(test_utils.TestServer(app)) as started:
            yield started


async def test_traefik_gets_an_error_and_no_empty_list(client: test_utils.TestClient) -> None:
    response = await client.get("/traefik", headers={"Authorization": f"Bearer {KEYS.token}"})
    assert (response.status, response.headers["Connection"]) == (503, "close")


@pytest.mark.parametrize("header", ["", "Bearer ", "Bearer ü", f"Bearer {KEYS.token[:-1]}"])
async def test_wrong_token_is_forbidden(client: test_utils.TestClient, header: str) -> None:
    assert (await client.get("/traefik", headers={"Authorization": header})).status == 403


async def test_only_well_formed_challenges_are_answered(client: test_utils.TestClient) -> None:
    path = "/.well-known/acme-challenge/"
    assert await (await client.get(path + "a-B_1")).text() == "a-B_1.thumbprint"
    for token in ("<script>", "a" * 257):
        assert (await client.get(path + token)).status == 404


async def test_closed_port_gets_the_outage_page(client: test_utils.TestClient) -> None:
    headers = {"User-Agent": VISIT_USER_AGENT}
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        response = await client.get(f"/gate/127.0.0.1:{listener.getsockname()[1]}", headers=headers)
    assert (response.status, response.headers["Retry-After"]) == (503, "10")
    assert response.headers["Content-Type"] == "text/html; charset=utf-8"
    assert OUTAGE_HEADER in response.headers
    assert "back soon" in await response.text()


def test_short_secret_is_rejected() -> None:
    with pytest.raises(ValueError, match="fewer than 32 bytes"):
        Keys(b"password")
