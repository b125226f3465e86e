"""Build an image from a Dockerfile and its contexts."""

from __future__ import annotations

import errno
import hashlib
import os
import re
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from queue import SimpleQueue
from typing import IO

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.images.images import read_chunks
from swarm.client.operations.images.remote_contexts import (
    RemoteContexts,
    hide_login,
    require_inside,
)
from swarm.client.operations.images.ssh_agents import ask_agent, open_agent
from swarm.client.registry_logins import RegistryLogins
from swarm.host import regular_file
from swarm.images import dockerfile
from swarm.images.bases import base_images
from swarm.images.context import ContextReader, Folder, describe_read_error
from swarm.images.context_sources import list_sources
from swarm.images.dockerfile import DockerfileError, Instruction
from swarm.images.dockerignore import IGNORE_FILE, Ignore, IgnoreError
from swarm.images.downgrade import downgrade
from swarm.images.platforms import automatic_arguments, uses_automatic_arguments
from swarm.model.images.reference import (
    IMAGE_CONTEXT,
    REMOTE_CONTEXT,
    InvalidReference,
    parse,
    server_of,
)
from swarm.model.text_files import NotTextError

# Matches the line that starts a step.
_STEP = re.compile(r"^#\d+ \[[^]\n]*\d+/\d+\] (.*)", re.MULTILINE)
# BuildKit ends a failed step with this line. Steps of other stages may still print after it.
_FAILED_STEP = re.compile(r"^#\d+ ERROR$", re.MULTILINE)
_OTHER_WORK = re.compile(r"^#\d+ (?:\[internal\]|exporting to image)", re.MULTILINE)
_READING_STEP = re.compile(r"(?:ONBUILD )?(?:COPY|ADD|RUN --mount)", re.IGNORECASE)
_KEPT_CHARACTERS = 1 << 20  # A step can print without end.
_STDIN = "-"


class BuildError(SwarmError):
    """A build has failed. `output` is the end of what the builder printed."""

    def __init__(self, message: str, output: str) -> None:
        super().__init__(message)
        self.output = output


@dataclass(frozen=True)
class BuildSource:
    """The Dockerfile that was read from `path`, and its folders. The main one has the name ""."""

    folder_by_name: dict[str, Folder]
    path: Path
    # The text is in UTF-8 with LF, however the file was saved.
    text: bytes
    instructions: list[Instruction]
    # Says where the Dockerfile and the main folder are. It is the same in each run of a build.
    origin: str
    # Maps each id of `RUN --mount=type=ssh` to its key files.
    ssh: Mapping[str, Sequence[str]]

    @cached_property
    def _older_instructions(self) -> list[Instruction]:
        with suppress(DockerfileError):
            return dockerfile.parse(downgrade(dockerfile.decode(self.text, ""), {}).text)
        return []

    def find_step(self, step: str) -> Instruction | None:
        """Return the instruction for a step in the builder's output, or None if it is unknown.

        The builder may have been given the Dockerfile converted to older syntax, so both forms are
        searched.
        """
        line = dockerfile.line_of([*self.instructions, *self._older_instructions], step)
        return next((one for one in self.instructions if one.line == line), None)

    def shows_foreign_step(self, output: str) -> bool:
        """Return True if the builder's output has a step of the base image that reads files."""
        steps = filter(_READING_STEP.match, _STEP.findall(output))
        return not all(map(self.find_step, steps))


def build_image(
    client: Client,
    settings: api.BuildSettings,
    context: Path | str,
    file: str | None = None,
    *,
    inline: str | bytes = "",
    contexts: Mapping[str, str] | None = None,
    ssh: Mapping[str, Sequence[str]] | None = None,
    on_output: Callable[[str], object] = lambda _: None,
) -> api.Image:
    """Build an image on the manager that the client is connected to.

    `context` is a folder, or the URL of a Git repository or of an archive. `file` is the
    Dockerfile's path, which lies inside the context of a URL. Alternatively, `inline` holds its
    contents. `contexts` maps the names of additional contexts to folders, URLs or
    `docker-image://NAME`. `ssh` maps ids to key files, or to [] for the user's agent. Image names
    in `settings` are validated and given a default tag. `on_output` gets the builder's output as it
    arrives. Raise BuildError if the build fails.
    """
    with open_downloads() as remote:
        source = read_source(remote, settings, str(context), file, inline, ssh or {})
        add_contexts(remote, source, settings, contexts or {})
        return build_source(client, settings, source, on_output)


@contextmanager
def open_downloads() -> Generator[RemoteContexts]:
    with tempfile.TemporaryDirectory() as folder:
        yield RemoteContexts(Path(folder))


def read_source(
    remote: RemoteContexts,
    settings: api.BuildSettings,
    context: str,
    file: str | None,
    inline: str | bytes,
    ssh: Mapping[str, Sequence[str]],
) -> BuildSource:
    """Read a Dockerfile and its ignore file. The parameters are those of `build_image`."""
    is_remote = bool(REMOTE_CONTEXT.match(context))
    root = remote.fetch(context, settings, ssh) if is_remote else Path(context)
    if not root.is_dir():
        raise SwarmError(f"unable to prepare context: path {context!r} not found")
    if inline or file == _STDIN:
        path = shown = Path(file or "dockerfile_inline")
    elif is_remote:
        shown = Path(file or "Dockerfile")
        path = require_inside(root, _find_dockerfile(root / shown), str(shown))
    else:
        path = shown = _find_dockerfile(Path(file) if file else root / "Dockerfile")
    content = inline.encode(errors="surrogatepass") if isinstance(inline, str) else inline
    text, instructions = _parse_dockerfile(content or _read_dockerfile(path, shown), shown)
    ignore = _load_remote_ignore(root, path) if is_remote else load_ignore(root, path)
    origin = (
        f"{hide_login(context)} {shown}" if is_remote else f"{root.absolute()} {path.absolute()}"
    )
    return BuildSource({"": Folder(root, ignore)}, shown, text, instructions, origin, ssh)


def add_contexts(
    remote: RemoteContexts,
    source: BuildSource,
    settings: api.BuildSettings,
    contexts: Mapping[str, str],
) -> None:
    """Add additional contexts to a build. Raise SwarmError if one isn't available."""
    for name, value in contexts.items():
        is_remote = REMOTE_CONTEXT.match(value)
        if name and value.startswith(IMAGE_CONTEXT):
            settings.contexts[name] = value.removeprefix(IMAGE_CONTEXT)
        elif not (name and value and (is_remote or Path(value).is_dir())):
            raise SwarmError(
                f'The build context "{name}" must be a folder on this machine, a URL or '
                f"{IMAGE_CONTEXT}NAME. Check its path."
            )
        elif paths := list_sources(source.instructions, name):
            root = remote.fetch(value, settings, source.ssh) if is_remote else Path(value)
            ignore = _load_remote_ignore(root) if is_remote else load_ignore(root)
            settings.contexts[name] = ""
            source.folder_by_name[name] = Folder(root, ignore, tuple(paths))


def _load_remote_ignore(root: Path, source: Path | None = None) -> Ignore:
    source = source if source and source.is_absolute() else None
    for path in _list_ignore_files(root, source):
        require_inside(root, path, path.name)
    return load_ignore(root, source, is_remote=True)


def build_source(
    client: Client,
    settings: api.BuildSettings,
    source: BuildSource,
    on_output: Callable[[str], object],
) -> api.Image:
    """Do the work of `build_image` for a Dockerfile that has been read."""
    settings.names[:] = [normalize_tag(name) for name in settings.names]
    settings.bases[:] = list_bases(client, source.instructions, settings)
    warnings = _add_logins(settings)
    settings.ssh_ids[:] = source.ssh
    with ExitStack() as stack:
        agents = {name: stack.enter_context(open_agent(name, p)) for name, p in source.ssh.items()}
        messages = stack.enter_context(closing(_build_on_demand(client, settings, source, agents)))
        return _follow_build(messages, source, on_output, warnings)


def _build_on_demand(
    client: Client, settings: api.BuildSettings, source: BuildSource, agents: Mapping[str, str]
) -> Generator[api.ImageProgress]:
    """Run a build, and answer its node's queries. `agents` maps SSH ids to sockets."""
    settings.dockerfile_text = source.text
    # BuildKit's copy holds only the files of the last build, so each Dockerfile needs its own.
    places = source.origin, settings.target
    settings.context_key = hashlib.sha256(ascii(places).encode()).hexdigest()
    reader = ContextReader(source.folder_by_name)
    queries, end = SimpleQueue[api.ContextQuery](), api.ContextQuery()

    def list_requests() -> Iterator[api.BuildImageRequest]:
        yield api.BuildImageRequest(settings=settings)
        for query in iter(queries.get, end):
            if query.HasField("ssh"):
                reply = ask_agent(agents.get(query.ssh.id, ""), query.ssh.data)
                yield api.BuildImageRequest(answer=api.ContextAnswer(ssh_reply=reply, is_last=True))
                continue
            for answer in reader.answer(query):
                yield api.BuildImageRequest(answer=answer)
                if not queries.empty():
                    break  # The node has given up on this query.

    try:
        for progress in client.images.build(list_requests()):
            if progress.HasField("query"):
                queries.put(progress.query)
            else:
                yield progress
    finally:
        queries.put(end)


def list_bases(
    client: Client, instructions: list[Instruction], settings: api.BuildSettings
) -> list[str]:
    """Return the base images as the manager's node will name them, whatever CPU the client has."""
    automatic: dict[str, str] = {}
    if uses_automatic_arguments(instructions):
        machine = client.nodes.get("self").node.description.platform.architecture
        automatic = automatic_arguments(machine, settings.platform)
    try:
        return base_images(instructions, settings, automatic)
    except DockerfileError as error:
        raise SwarmError(f"dockerfile parse error line {error}") from None


def _add_logins(settings: api.BuildSettings) -> str:
    """Add the user's logins for the registries of the base images. Return lines of warnings."""
    warnings = ""
    for registry in dockerfile.registries_of(settings.bases):
        try:
            login = RegistryLogins(os.environ).get(server_of(registry))
        except SwarmError as error:
            # Most base images need no login, so the build may still succeed.
            warnings += f"warning: {error.message}\n"
        else:
            if login is not None:
                settings.registry_auths[registry] = login.to_header(registry)
    return warnings


def _follow_build(
    messages: Iterator[api.ImageProgress],
    source: BuildSource,
    on_output: Callable[[str], object],
    output: str,
) -> api.Image:
    on_output(output)
    try:
        for progress in messages:
            if progress.images:
                return progress.images[0]
            output = _shorten_output(output + progress.text)
            on_output(progress.text)
    except SwarmError as error:
        # An error in loading the context or in storing the image belongs to no step.
        steps = _STEP.findall(_OTHER_WORK.split(_FAILED_STEP.split(output)[0])[-1])
        failed = source.find_step(steps[-1] if steps else "")
        if failed is None:
            raise BuildError(error.message, output) from error
        shown = " ".join([failed.keyword, *failed.rest.split()])
        message = f"{source.path}:{failed.line}: {shown}: {error.reason}"
        raise BuildError(message, output) from None
    raise SwarmError("The build ended without a result. Look in the manager's log.")


def _shorten_output(output: str) -> str:
    """Drop the older part of a long output, except for the line of the step that was running."""
    if len(output) <= 2 * _KEPT_CHARACTERS:
        return output
    steps = list(_STEP.finditer(output[:-_KEPT_CHARACTERS]))
    return "".join(f"{step[0]}\n" for step in steps[-1:]) + output[-_KEPT_CHARACTERS:]


def build_requests(
    settings: api.BuildSettings, archive: IO[bytes]
) -> Iterator[api.BuildImageRequest]:
    """Yield the messages that upload a build. `archive` is the context, a plain tar file."""
    yield api.BuildImageRequest(settings=settings, context_bytes=os.fstat(archive.fileno()).st_size)
    for data in read_chunks(archive):
        yield api.BuildImageRequest(data=data)


def read_file(path: str) -> bytes:
    """Read a Dockerfile or a Compose file. The path "-" stands for stdin."""
    return regular_file.read_all(sys.stdin.buffer) if path == _STDIN else regular_file.read(path)


def _find_dockerfile(source: Path) -> Path:
    """Return `source`, or the file "dockerfile" if only that spelling exists, as Docker does."""
    lower = source.parent / "dockerfile"
    is_missing = source.name == "Dockerfile" and not os.path.lexists(source)
    return lower if is_missing and os.path.lexists(lower) else source


def _read_dockerfile(source: Path, shown: Path) -> bytes:
    try:
        return read_file(str(source))
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise SwarmError(f"failed to read dockerfile: open {shown}: {reason}") from None


def _parse_dockerfile(content: bytes, shown: Path) -> tuple[bytes, list[Instruction]]:
    try:
        text = dockerfile.decode(content, str(shown))
        return text.encode(), dockerfile.parse(text)
    except NotTextError as error:
        raise SwarmError(str(error)) from None
    except DockerfileError as error:
        raise SwarmError(f"{shown}:{error}") from None


def load_ignore(context: Path, source: Path | None = None, *, is_remote: bool = False) -> Ignore:
    """Load `NAME.dockerignore` next to the Dockerfile, or else the context's `.dockerignore`.

    Raise SwarmError if the file can't be read, because the build would get the ignored files.
    """
    for path in _list_ignore_files(context, source):
        # The folder of a download means nothing to the user.
        name = os.path.relpath(path, context) if is_remote else str(path)
        try:
            return Ignore(regular_file.read(path), name)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENAMETOOLONG):
                raise SwarmError(f"cannot read {name}: {error.strerror}") from None
        except IgnoreError as error:
            raise SwarmError(str(error)) from None
    return Ignore()


def _list_ignore_files(context: Path, source: Path | None) -> list[Path]:
    own = [source.with_name(f"{source.name}{IGNORE_FILE}")] if source else []
    return [*own, context / IGNORE_FILE]


@contextmanager
def context_errors() -> Generator[None]:
    """Raise SwarmError if the block can't read a file of the build context."""
    try:
        yield
    except OSError as error:
        raise SwarmError(describe_read_error(error)) from None


def normalize_tag(text: str) -> str:
    try:
        reference = parse(text)
    except InvalidReference as error:
        raise SwarmError(f'invalid argument "{text}" for "-t, --tag" flag: {error}') from None
    return reference.with_default_tag().familiar
