"""One build: adapts the Dockerfile to the engine, provides its bases, and stores the image."""

from __future__ import annotations

import asyncio
import platform
import re
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

from swarm import api
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images import dockerfile, downgrade
from swarm.images.bases import BaseUse, list_uses, rename_bases
from swarm.images.platforms import automatic_arguments
from swarm.model.limits import BUILD_OUTPUT_BYTES_PER_S
from swarm.model.messages import copy_with
from swarm.model.text_files import NotTextError
from swarm.worker.builds.bases import Bases
from swarm.worker.builds.buildkit import run_buildkit
from swarm.worker.builds.folders import Folders, write_folder
from swarm.worker.builds.progress import ArgumentHider, Progress
from swarm.worker.builds.session import Inputs
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

# An additional context becomes an image, because Docker's API can't name a second folder.
_COPY_ALL = "FROM scratch\nCOPY . /\n"
# The owner of a context has left out the ignored files. BuildKit prefers this file to the context's
# .dockerignore, which it may be unable to read.
_NO_IGNORED_FILES = {"Dockerfile.dockerignore": "#\n"}
_CURRENT_API_VERSION = (1, 51)  # Docker 28.5 has this version.
_PARSER_ARGUMENT = "BUILDKIT_SYNTAX"
_OFFICIAL_PARSER = re.compile(
    r"(docker\.io/|(?P<mirror>\S+/))?docker/dockerfile(-upstream)?([:@][\w.:@-]+)?"
)


class _UnknownSyntax(RuntimeRefused):
    """The parser doesn't know some syntax of the Dockerfile."""


class _Misread(RuntimeRefused):
    """The engine would build another image than a current one, with any parser."""


class Build:
    """Builds one image on `engine`. `show` sends text to the user."""

    def __init__(
        self,
        engine: DockerImages,
        store: ImageStore,
        bases: Bases,
        settings: api.BuildSettings,
        folders: Folders,
        show: Callable[[str], Awaitable[None]],
    ) -> None:
        self._engine = engine
        self._store = store
        self._bases = bases
        self._settings = settings
        self._folders = folders
        self._show = show
        self._text = _decode_dockerfile(settings)
        self._automatic = automatic_arguments(platform.machine(), settings.platform)
        self._hider = ArgumentHider(settings, self._text)
        self._written_name_by_tag: dict[str, str] = {}

    async def run(self) -> api.Image:
        """Return the stored image. Raise RuntimeRefused or RuntimeFailed if the build fails."""
        try:
            async with self._engine.record_build():
                return await self._choose_parser()
        except dockerfile.DockerfileError as error:
            raise RuntimeRefused(f"dockerfile parse error line {error}") from None
        except (_UnknownSyntax, _Misread) as error:
            raise RuntimeRefused(await self._explain_age(error)) from None
        except RuntimeRefused as error:
            raise RuntimeRefused(self._as_written(str(error))) from None
        except RuntimeFailed as error:
            raise RuntimeFailed(self._as_written(str(error))) from None

    async def _explain_age(self, error: RuntimeRefused) -> str:
        problem = self._as_written(str(error))
        if await self._engine.read_api_version() >= _CURRENT_API_VERSION:
            return (
                f"{problem}. If this syntax is new, add `# syntax=docker/dockerfile:1` as line 1."
            )
        # Unknown syntax can also be a typing error.
        verb = "is" if isinstance(error, _Misread) else "may be"
        return (
            f"This node's Docker {await self._engine.read_version()} {verb} too old for the "
            f"Dockerfile ({problem}). Install Docker 28.5 or later on the node, or build elsewhere "
            "and use `swarmctl image load`."
        )

    async def _choose_parser(self) -> api.Image:
        """Build with the engine's own parser if it can, because that needs no download."""
        parser = dockerfile.syntax_image(self._text)
        if _PARSER_ARGUMENT in self._settings.build_args:
            parser = self._settings.build_args.pop(_PARSER_ARGUMENT)
        official = _OFFICIAL_PARSER.fullmatch(parser)
        # A parser can ask anything of BuildKit, and has often found ways out (CVE-2024-23653).
        is_allowed = not self._engine.sandbox_network or (official and not official["mirror"])
        if parser and not official:
            if not is_allowed:
                raise RuntimeRefused(
                    f"The parser {parser} may not run in this node's sandbox. Remove `# syntax=`, "
                    "or build elsewhere and use `swarmctl image load`."
                )
            return await self._build_image(parser)
        try:
            return await self._build_image("")
        except _UnknownSyntax as unknown:
            if not (parser and is_allowed):
                raise
            try:
                tag = await self._bases.provide(parser, "", is_parser=True)
            except (RuntimeRefused, RuntimeFailed) as error:
                await self._show(f"WARNING: The parser of `# syntax=` is not available. {error}\n")
                raise unknown from None
        self._written_name_by_tag[tag] = parser
        return await self._build_image(tag)

    def _adapt_text(self, parser: str, api_version: tuple[int, ...]) -> downgrade.Downgraded:
        """Return the Dockerfile for the image `parser`, or else for the engine's own parser."""
        adapted = downgrade.Downgraded(dockerfile.with_syntax_image(self._text, parser))
        has_old_parser = not parser and api_version < downgrade.NEW_SYNTAX_API_VERSION
        if has_old_parser:
            arguments, target = self._settings.build_args, self._settings.target
            adapted = downgrade.downgrade(adapted.text, arguments, self._automatic, target=target)
        instructions = dockerfile.parse(adapted.text)
        if one := downgrade.find_misread(instructions, api_version):
            raise _Misread(f"line {one.line}: {one.keyword} {one.rest:.80}")
        if has_old_parser and (one := downgrade.find_new_syntax(instructions)):
            raise _UnknownSyntax(f"line {one.line}: {one.keyword} {one.rest:.80}")
        return adapted

    async def _build_image(self, parser: str) -> api.Image:
        """Give each base a name that only this image has in the engine, and run the build."""
        api_version = await self._engine.read_api_version()
        adapted = await asyncio.to_thread(self._adapt_text, parser, api_version)
        settings = copy_with(self._settings)
        settings.contexts.update({downgrade.HEREDOCS: ""} if adapted.files else {})
        uses = await asyncio.to_thread(
            lambda: list(list_uses(dockerfile.parse(adapted.text), settings, self._automatic))
        )
        async with AsyncExitStack() as stack:
            tag_by_base: dict[tuple[str, str], str] = {}
            for base, use in {(use.name, use.platform): use for use in uses}.items():
                if use.image:
                    tag = await self._bases.provide(use.image, use.platform)
                else:
                    tag = await stack.enter_async_context(self._pack_folder(use, adapted.files))
                tag_by_base[base], self._written_name_by_tag[tag] = tag, use.name
            tags = [(use, tag_by_base[use.name, use.platform]) for use in uses]
            text = await asyncio.to_thread(rename_bases, adapted.text, tags)
            async with self._run_dockerfile(text, settings, self._folders) as tag:
                await self._show("Storing the new layers\n")
                restore = self._bases.stand_ins.restore_layers
                names, blobs = list(settings.names), self._bases.map_blobs()
                return await self._engine.copy_out(self._store, tag, names, blobs, restore)

    @asynccontextmanager
    async def _pack_folder(self, use: BaseUse, heredocs: Mapping[str, str]) -> AsyncGenerator[str]:
        """Yield the tag of an image with the files of an additional context."""
        key = f"{self._settings.context_key} {use.context}"
        settings = api.BuildSettings(platform=use.platform, context_key=key)
        folders, context = self._folders, use.context
        async with self._store.scratch_dir() as folder:
            if context not in self._settings.contexts:
                folders, context = await finish_in_thread(write_folder, folder, heredocs), ""
            async with self._run_dockerfile(_COPY_ALL, settings, folders, context) as tag:
                yield tag

    @asynccontextmanager
    async def _run_dockerfile(
        self, text: str, settings: api.BuildSettings, folders: Folders, context: str = ""
    ) -> AsyncGenerator[str]:
        """Yield the tag of the built image. Afterwards only BuildKit's cache keeps its layers."""
        tag = f"{self._engine.build_repository}:{secrets.token_hex(8)}"
        progress = Progress(self._as_written)
        try:
            async with self._store.scratch_dir() as folder:
                text_by_name = {"Dockerfile": text, **_NO_IGNORED_FILES}
                files = await finish_in_thread(write_folder, folder / "files", text_by_name)
                inputs = Inputs(settings, files, folders, context)
                async with aclosing(run_buildkit(self._engine, inputs, tag, folder)) as updates:
                    async for update in updates:
                        # The builds of additional contexts have no Dockerfile of the user.
                        if settings.dockerfile_text and (output := progress.render(update)):
                            await self._show(output)
                            await asyncio.sleep(len(output) / BUILD_OUTPUT_BYTES_PER_S)
            yield tag
        except RuntimeRefused as error:
            if downgrade.is_unknown_syntax(str(error)):
                raise _UnknownSyntax(str(error)) from None
            raise
        finally:
            await uninterrupted(self._engine.remove_tag(tag))

    def _as_written(self, text: str) -> str:
        """Put the Dockerfile's own names for images and arguments back into a builder's message."""
        for tag, name in self._written_name_by_tag.items():
            text = text.replace(tag, name)
        return self._hider.hide_values(text)


def _decode_dockerfile(settings: api.BuildSettings) -> str:
    try:
        return dockerfile.decode(settings.dockerfile_text, settings.dockerfile or "Dockerfile")
    except NotTextError as error:
        raise RuntimeRefused(str(error)) from None
    except dockerfile.DockerfileError as error:
        raise RuntimeRefused(f"dockerfile parse error line {error}") from None
