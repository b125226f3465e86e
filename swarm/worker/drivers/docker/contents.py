"""Copies files to and from containers, and lists their processes, for the docker runtime."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
from aiodocker import Docker, DockerError

from swarm import api
from swarm.host.uninterrupted import uninterrupted
from swarm.model.docker.path_stat import PATH_STAT_HEADER, path_stat_from_header
from swarm.model.volumes import clean_path
from swarm.worker.drivers.docker.errors import engine_errors, raise_for_status
from swarm.worker.drivers.docker.links import Links
from swarm.worker.drivers.docker.spool import fill_spool, open_spool, read_spool
from swarm.worker.drivers.monitored.contents import read_full_chunks, read_process_list
from swarm.worker.runtime.account_files import ACCOUNT_FILES, check_account_file
from swarm.worker.runtime.driver import PathNotFound, RuntimeFailed, RuntimeRefused, Snapshot


@dataclass(frozen=True)
class DockerContents:
    """Implements `Contents` with the Docker engine's endpoints for containers."""

    docker: Docker
    container_id: str
    # If this is set, an archive waits there until it is complete.
    scratch: Path | None = None

    async def read_files(
        self, path: str, *, stat_only: bool
    ) -> AsyncGenerator[api.ReadFilesResponse]:
        async with self._request_archive("HEAD" if stat_only else "GET", path) as response:
            yield api.ReadFilesResponse(
                stat=path_stat_from_header(response.headers[PATH_STAT_HEADER])
            )
            async for data in read_full_chunks(response.content.readexactly):
                yield api.ReadFilesResponse(data=data)

    async def check_account_files(self) -> None:
        """Raise RuntimeRefused if runc would wait forever when it reads the users and groups."""
        for name in ACCOUNT_FILES:
            found = await self._stat_if_possible(name)
            real_path = found.link_target or name
            if found.link_target:
                found = await self._stat_if_possible(real_path)
            check_account_file(name, real_path, found.mode)

    async def check_dev_null(self, path: str = "/dev/null") -> None:
        """Raise RuntimeRefused if a link could lead runc from /dev/null to a kernel's setting.

        Raise RuntimeFailed if Docker can't tell.
        """
        with suppress(PathNotFound):
            if (await self.stat_path(path)).link_target:
                raise RuntimeRefused("The container's /dev/null must not be a link.", "image")

    async def _stat_if_possible(self, path: str) -> api.PathStat:
        """Return a file's metadata, which is empty if Docker can't tell."""
        with suppress(PathNotFound, RuntimeFailed, RuntimeRefused):
            return await self.stat_path(path)
        return api.PathStat()

    async def stat_path(self, path: str) -> api.PathStat:
        """Return a file's metadata, or raise PathNotFound."""
        async with self._request_archive("HEAD", path) as response:
            return path_stat_from_header(response.headers[PATH_STAT_HEADER])

    async def write_files(self, path: str, archive: AsyncIterator[bytes]) -> None:
        if self.scratch is None:
            await self._put_archive(path, archive)
            return
        links = Links((await self.stat_path(clean_path(path))).link_target or path)
        with open_spool(self.scratch) as spool:
            await fill_spool(spool, self.scratch, archive, links)
            await links.check_container(self._find_mode, self._list_mounts)
            await uninterrupted(self._put_archive(path, read_spool(spool)))

    async def _find_mode(self, path: str) -> int | None:
        with suppress(PathNotFound):
            return (await self.stat_path(path)).mode
        return None

    async def _list_mounts(self) -> list[str]:
        async with engine_errors("inspect the container"):
            shown = await self.docker.containers.container(self.container_id).show()
        return [clean_path(mount["Destination"]) for mount in shown["Mounts"] or ()]

    async def _put_archive(self, path: str, archive: AsyncIterator[bytes]) -> None:
        async with self._request_archive("PUT", path, archive):
            pass

    async def replace_files(self, path: str, archive: AsyncIterator[bytes]) -> None:
        """Unpack an archive whose files may replace whole folders."""
        async with self._request_archive("PUT", path, archive, keeps_folders=False):
            pass

    def read_root(self, *, list_changes: bool) -> AsyncGenerator[bytes]:
        noun = "changes" if list_changes else "export"
        return self._download(f"containers/{self.container_id}/{noun}")

    @asynccontextmanager
    async def take_snapshot(self, *, pause: bool) -> AsyncGenerator[Snapshot]:
        images = self.docker.images
        query = {"container": self.container_id, "pause": str(int(pause))}
        async with engine_errors("commit the container"):
            shown = await self.docker.containers.container(self.container_id).show()
            settings = (await images.inspect(shown["Image"]))["Config"]
            async with request_engine(
                self.docker, "POST", "commit", query, aiohttp.JsonPayload({})
            ) as response:
                await raise_for_status(response)
                image_id = (await response.json())["Id"]
        try:
            async with aclosing(self._download(f"images/{image_id}/get")) as chunks:
                yield Snapshot(chunks, image_settings=settings)
        finally:
            with suppress(DockerError, aiohttp.ClientError, OSError):
                await images.delete(image_id, noprune=True)

    async def _download(self, path: str) -> AsyncGenerator[bytes]:
        async with (
            engine_errors("read the container's files"),
            request_engine(self.docker, "GET", path, {}) as response,
        ):
            await raise_for_status(response)
            async for data in read_full_chunks(response.content.readexactly):
                yield data

    async def list_processes(self, ps_args: str) -> api.ListProcessesResponse:
        async with (
            engine_errors("list the container's processes"),
            self._request("GET", "top", {"ps_args": ps_args}) as response,
        ):
            await raise_for_status(response)
            table = json.loads(await read_process_list(response.content.read))
        rows = [api.ProcessRow(cells=cells) for cells in table["Processes"] or ()]
        return api.ListProcessesResponse(titles=table["Titles"], rows=rows)

    @asynccontextmanager
    async def _request_archive(
        self,
        method: str,
        path: str,
        body: AsyncIterator[bytes] | None = None,
        *,
        keeps_folders: bool = True,
    ) -> AsyncGenerator[aiohttp.ClientResponse]:
        query = {"path": path or "/", "noOverwriteDirNonDir": json.dumps(keeps_folders)}
        async with (
            engine_errors(f"copy {path}"),
            self._request(method, "archive", query, body) as response,
        ):
            if response.status == 404:
                raise PathNotFound(path)
            if method == "HEAD" and not response.ok:
                reason = await self._read_error(query) or response.reason
                raise RuntimeFailed(f"cannot copy {path}: {reason}")
            await raise_for_status(response)
            yield response

    async def _read_error(self, query: dict[str, str]) -> str:
        """Repeat a failed HEAD request with GET, whose response has a body that says why."""
        try:
            async with self._request("GET", "archive", query) as response:
                await raise_for_status(response)
        except DockerError as error:
            return error.message
        return ""

    def _request(self, method: str, noun: str, query: dict[str, str], body: object = None) -> Any:
        return request_engine(
            self.docker, method, f"containers/{self.container_id}/{noun}", query, body
        )


def request_engine(
    docker: Docker, method: str, path: str, query: Mapping[str, str], body: object = None
) -> Any:
    """Send a request without a timeout to an endpoint that aiodocker doesn't wrap."""
    url = f"{docker.docker_host}/{docker.api_version}/{path}"
    forever = aiohttp.ClientTimeout()
    # Docker would compress an archive, which takes ten times as long as sending it.
    headers = {"Accept-Encoding": "identity"}
    return docker.session.request(
        method, url, params=query, data=body, headers=headers, timeout=forever
    )
