"""The fixtures for aiodocker's tests. Its own start Docker in Docker, and these use our socket."""

from __future__ import annotations

import os
import secrets
from collections.abc import AsyncIterator

import pytest
from aiodocker import Docker


@pytest.fixture
def dind_docker_host() -> str:
    return os.environ["DOCKER_HOST"]


@pytest.fixture
def random_name() -> str:
    return f"aiodocker-{secrets.token_hex(4)}"


@pytest.fixture
def image_name() -> str:
    return "python:3.13-alpine"


@pytest.fixture
def image_name_updated() -> str:
    return "python:3.14-alpine"


@pytest.fixture(autouse=True)
async def testing_images() -> None:
    """Start each test outside a cluster. Nodes pull the images themselves."""
    async with Docker() as docker:
        if (await docker.system.info())["Swarm"]["LocalNodeState"] != "inactive":
            await docker.swarm.leave(force=True)


@pytest.fixture
async def swarm() -> AsyncIterator[Docker]:
    async with Docker() as docker:
        assert await docker.swarm.init()
        yield docker
