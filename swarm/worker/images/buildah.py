"""Builds images with buildah, on nodes that have no container engine."""

from __future__ import annotations

import asyncio
import os
import platform
import re
import shutil
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

from swarm import api
from swarm.host.trees import remove_tree, tree_bytes
from swarm.host.uninterrupted import finish_in_thread, uninterrupted
from swarm.images.archives import UnusableArchive, unpack
from swarm.images.dockerfile import registries_of
from swarm.images.downgrade import is_unknown_syntax
from swarm.images.insecure import InsecureRegistries
from swarm.images.platforms import automatic_arguments, needed_images, pin_platforms
from swarm.images.room import DISK_FULL_HINT, NoRoom, is_disk_full
from swarm.model.limits import BUILD_OUTPUT_BYTES_PER_S, BUILD_SECRET_BYTES_MAX
from swarm.model.reference import is_demo, is_loopback, parse
from swarm.worker.images.builders import (
    ArgumentHider,
    downgrade_for,
    load_inline_files,
    read_dockerfile,
)
from swarm.worker.images.registry import decode_logins, explain_tls_failure
from swarm.worker.images.sandbox import LOGINS, STEP_RUNTIME, Job, Sandbox
from swarm.worker.runtime.oci.container import BindMount
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused

ConnectBuild = Callable[[], AbstractAsyncContextManager[str]]

LINE_BYTES_MAX = 1 << 20
READ_BYTES = 64 * 1024
NO_NETWORK_WARNING = "WARNING: This node can't have networks, so RUN and ADD have no network.\n"
PROXY_WARNING = (
    "WARNING: RUN steps don't get this node's proxy, because it has a password or is on loopback. "
    "If they need a proxy, pass one with --build-arg https_proxy=URL.\n"
)
_ROOM_POLL_S = 0.05  # A fast disk fills less than half of the reserved space in this time.
_REGISTRIES = Path("/etc/containers/registries.conf")
_IMAGE_ID = re.compile("^[0-9a-f]{64}$", re.MULTILINE)
_SEARCHED = "unqualified-search-registries"
_PROXIES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
# Matches the variables that would change how buildah, runc or the C library behave.
_RESERVED_VARIABLE = re.compile(
    r"PATH|HOME|TMPDIR|IFS|ENV|PS4|SHELLOPTS|LOCPATH|NOTIFY_SOCKET|DOCKER_(CONFIG|HOST|RAMDISK)"
    r"|GO(DEBUG|GC|MAXPROCS|MEMLIMIT|TRACEBACK)|STORAGE_(DRIVER|OPTS)|REGISTRY_AUTH_FILE"
    r"|REGISTRIES_CONFIG_PATH|SOURCE_DATE_EPOCH|LISTEN_(FDS|PID)"
    r"|(LD|BASH|BUILDAH|CONTAINERS|GCONV|GLIBC|MALLOC|LIBMOUNT|SSL_CERT|XDG|)_.*|.*\W.*"
)
# Matches the dumps of internal Go structs in buildah's error messages.
_INTERNAL_STATE = re.compile(
    r"(error during bulk transfer for copier\.request|&imagebuilder\.Step)\{.*\}:? ?"
)


class BuildahBuilder:
    """Builds images with `buildah build`, keeping its storage and cache under `folder`.

    `program` is the OCI runtime. `connect_build` yields the path of a build's network namespace.
    If it is None, builds have no network.
    """

    def __init__(
        self,
        folder: Path,
        program: str = "runc",
        connect_build: ConnectBuild | None = None,
        insecure: InsecureRegistries | None = None,
    ) -> None:
        self._insecure = insecure or InsecureRegistries()
        self.folder = folder
        self._program = program
        self._sandbox = Sandbox(folder, program)
        self._connect_build = connect_build
        self._driver = ""
        self._builds = 0
        self._cleaning = asyncio.Lock()
        # A killed build leaves its containers in the storage. An earlier agent may have left some.
        self._may_have_containers = True
        self._builder_by_user_id: dict[str, BuildahBuilder] = {}

    def of_user(self, user_id: str) -> BuildahBuilder:
        """Return a builder with a storage and a cache that no other user's builds can see."""
        if user_id not in self._builder_by_user_id:
            self._builder_by_user_id[user_id] = BuildahBuilder(
                self.folder / "users" / user_id, self._program, self._connect_build, self._insecure
            )
        builder = self._builder_by_user_id[user_id]
        builder.folder.mkdir(parents=True, exist_ok=True)
        return builder

    def is_usable(self) -> bool:
        programs = ("buildah", self._program, "setpriv", "unshare")
        return os.geteuid() == 0 and all(map(shutil.which, programs))

    async def remove_leftovers(self) -> None:
        """Remove the files of builds that an earlier agent didn't finish."""
        if self.folder.exists():
            await self._sandbox.remove_leftovers()
            await asyncio.to_thread(remove_tree, self.folder / "builds")
            for folder in await asyncio.to_thread(list, self.folder.glob("users/*")):
                await self.of_user(folder.name).remove_leftovers()

    async def prune_cache(self, *, every: bool) -> int:
        before = await asyncio.to_thread(tree_bytes, self.folder)
        if every:
            # Unlike buildah's own commands, this works on a full disk.
            await asyncio.to_thread(remove_tree, self.folder / "storage")
        elif (self.folder / "storage").exists():
            # Containers left by killed builds keep images in use, so remove them first.
            await self._run_buildah("rm", "--all")
            await self._run_buildah("rmi", "--force", "--prune")
        for name in ("cache", "users"):
            await asyncio.to_thread(remove_tree, self.folder / name)
        return max(0, before - await asyncio.to_thread(tree_bytes, self.folder))

    async def load_base(self, name: str, archive: Path) -> None:
        reference = parse(name).with_default_tag()
        bind = BindMount(str(archive), "/base.tar", read_only=True)
        pulled = await self._run_buildah("pull", "-q", "docker-archive:/base.tar", binds=[bind])
        # Warnings can come before or after the id, because the sandbox joins stderr to stdout.
        image_id = _IMAGE_ID.search(pulled)
        if image_id is None:
            raise RuntimeFailed(f"buildah pull: it printed no id for {name}")
        names = [name, f"{reference.name}:{reference.tag}"]
        await self._run_buildah("tag", image_id.group(), *dict.fromkeys(names))

    async def build(
        self, settings: api.BuildSettings, context: Path, result: Path
    ) -> AsyncGenerator[str]:
        # Always rewrite the Dockerfile in older syntax, because some distributions remove
        # here-document support even from recent versions of buildah.
        original = await read_dockerfile(context, settings)
        # We pull the base images one by one, so `settings.pull` spares the helper image.
        older = await downgrade_for(settings, original, pull=False)
        hider = ArgumentHider(settings, original)
        if _withholds_proxy(settings):
            yield PROXY_WARNING
        async with self._open_build_folder() as folder:
            images = await finish_in_thread(
                _prepare_build, older.text, settings, context, folder, self._insecure
            )
            await load_inline_files(self, older, context.parent)
            missing = [image for image in images if image[0] != older.files_image]
            async with aclosing(self._list_jobs(settings, folder, missing)) as jobs:
                async for job in jobs:
                    if not (job.netns or job.uses_host_network):
                        yield NO_NETWORK_WARNING
                    async with aclosing(self._stream_job(job, hider)) as output:
                        async for text in output:
                            yield text
            image = await asyncio.to_thread((folder / "files" / "id").read_text)
            binds = [BindMount(str(folder / "files"), "/files")]
            await self._run_buildah("push", image.strip(), "docker-archive:/files/tar", binds=binds)
            await asyncio.to_thread(shutil.move, folder / "files" / "tar", result)

    async def _list_jobs(
        self, settings: api.BuildSettings, folder: Path, images: Sequence[tuple[str, str]]
    ) -> AsyncGenerator[Job]:
        """Yield a job that pulls each base image, and then the job that builds.

        Only the pulls use the machine's network, where a registry or a proxy may be on loopback.
        """
        buildah = [*await self._base_argv(), "--registries-conf=/files/registries.conf"]
        files = BindMount(str(folder / "files"), "/files")
        job = Job((), _buildah_env(), [files], decode_logins(settings.registry_auths))
        for name, image_platform in images:
            flags = [f"--authfile={LOGINS}", f"--policy={'always' if settings.pull else 'missing'}"]
            flags += [f"--platform={image_platform}"] if image_platform else []
            yield replace(job, argv=[*buildah, "pull", *flags, "--", name], uses_host_network=True)
        async with self._connect_build() if self._connect_build else nullcontext("") as netns:
            yield replace(
                job,
                argv=[*buildah, "build", *_build_flags(settings), "/context"],
                env=_build_env(settings),
                binds=[files, BindMount(str(folder / "context"), "/context")],
                netns=netns,
                has_secrets=bool(settings.secrets),
            )

    @asynccontextmanager
    async def _open_build_folder(self) -> AsyncGenerator[Path]:
        """Yield a folder for one build. The last build that ends cleans up after killed ones."""
        builds = self.folder / "builds"
        async with self._cleaning:
            builds.mkdir(parents=True, exist_ok=True)
            folder = Path(tempfile.mkdtemp(dir=builds))
            self._builds += 1
        try:
            yield folder
        finally:
            self._builds -= 1
            await uninterrupted(self._clean_up(folder))

    async def _clean_up(self, folder: Path) -> None:
        await asyncio.to_thread(remove_tree, folder)
        async with self._cleaning:
            if self._builds:
                return
            if is_disk_full(self.folder):
                # buildah can't remove anything from a full disk, and all of this is only a cache.
                for name in ("storage", "cache"):
                    await asyncio.to_thread(remove_tree, self.folder / name)
            elif self._may_have_containers and self._driver:
                await self._try_buildah(self._driver, "rm", "--all")
                self._may_have_containers = False

    async def _stream_job(self, job: Job, hider: ArgumentHider) -> AsyncGenerator[str]:
        """Run a job of a build and yield its output.

        Raise RuntimeRefused if it fails, and NoRoom if it fills the disk.
        """
        last = held = ""
        async with self._start_job(job) as process:
            assert process.stdout is not None
            async for lines in _read_lines(process.stdout):
                text = held + lines.decode(errors="replace")
                last = text.rstrip().rpartition("\n")[2] or last
                # Hold back an error line until more output arrives. If it turns out to be the last
                # line, we raise it as an exception instead of printing it.
                cut = text.rindex(last) if last.startswith("Error: ") and last in text else None
                shown, held = (text, "") if cut is None else (text[:cut], text[cut:])
                if shown:
                    yield shown
                await asyncio.sleep(len(lines) / BUILD_OUTPUT_BYTES_PER_S)
            code = await process.wait()
        if code != 0:
            raise RuntimeRefused(hider.hide_values(_clean_error(last)))

    @asynccontextmanager
    async def _start_job(self, job: Job) -> AsyncGenerator[asyncio.subprocess.Process]:
        """Yield a job's process. Kill it and raise NoRoom if only the reserved space is left."""

        async def kill_if_disk_is_full() -> None:
            while not await asyncio.to_thread(is_disk_full, self.folder):  # noqa: ASYNC110
                await asyncio.sleep(_ROOM_POLL_S)
            if process.returncode is None:
                process.kill()

        async with self._sandbox.run_job(job) as process:
            watcher = asyncio.create_task(kill_if_disk_is_full())
            try:
                yield process
                if process.returncode != 0 and (watcher.done() or is_disk_full(self.folder)):
                    raise NoRoom(f"This node's disk has no room for the build. {DISK_FULL_HINT}")
            finally:
                watcher.cancel()
                self._may_have_containers |= process.returncode != 0

    async def _run_buildah(self, *words: str, binds: Sequence[BindMount] = ()) -> str:
        """Run a buildah command and return its output, or raise RuntimeFailed."""
        job = Job([*await self._base_argv(), *words], _buildah_env(), binds)
        # A command that only removes things must also work on a full disk.
        async with self._start_job(job) if binds else self._sandbox.run_job(job) as process:
            output = (await process.communicate())[0].decode(errors="replace")
        if process.returncode != 0:
            why = output.strip().splitlines() or ["it gave no reason"]
            raise RuntimeFailed(f"buildah {words[0]}: {why[-1]}")
        return output

    async def _try_buildah(self, driver: str, *words: str) -> bool:
        async with self._sandbox.run_job(Job([*_argv_for(driver), *words], _buildah_env())) as job:
            await job.communicate()
        return job.returncode == 0

    async def _base_argv(self) -> list[str]:
        """Return the buildah command, using overlay storage if the file system supports it."""
        for driver in ("overlay", "vfs"):
            if not self._driver and await self._try_buildah(driver, "images"):
                self._driver = driver
        return _argv_for(self._driver or "vfs")


def _argv_for(driver: str) -> list[str]:
    return [
        "buildah", f"--root=/storage/{driver}", "--runroot=/storage/run",
        f"--storage-driver={driver}", "--registries-conf=/dev/null", "--cgroup-manager=cgroupfs",
        # The machine's mounts.conf would give each step files such as subscription keys.
        "--default-mounts-file=/dev/null",
    ]  # fmt: skip


def _prepare_build(
    text: str,
    settings: api.BuildSettings,
    context: Path,
    folder: Path,
    insecure: InsecureRegistries,
) -> list[tuple[str, str]]:
    """Write the context and buildah's other input to `folder`.

    Return the name and platform of each image that may have to be pulled.
    """
    unpack_context(context, folder / "context")
    automatic = automatic_arguments(platform.machine(), settings.platform)
    text = pin_platforms(text, settings.build_args, automatic)
    bases = (base.rpartition("=") for base in settings.bases)
    digest_by_base = {name: digest for name, _, digest in bases}
    allowed = filter(insecure.allows, registries_of(digest_by_base))
    _write_registries(folder / "files" / "registries.conf", allowed)
    (folder / "files" / "Dockerfile").write_bytes(text.encode(errors="surrogateescape"))
    return [
        (name, stage_platform or settings.platform)
        for name, stage_platform in needed_images(
            text, settings.build_args, automatic, settings.target
        )
        if not is_demo(name) and (settings.pull or not digest_by_base.get(name))
    ]


def _build_flags(settings: api.BuildSettings) -> list[str]:
    flags = [
        "--format=docker", "--layers", "--force-rm", "--identity-label=false", "--pull=false",
        # For buildah, the host is its sandbox.
        "--isolation=oci", f"--runtime={STEP_RUNTIME}", "--network=host",
        f"--authfile={LOGINS}", "--iidfile=/files/id", "--file=/files/Dockerfile",
        # The client has already applied the correct .dockerignore file, so buildah must not apply
        # one.
        "--ignorefile=/dev/null",
    ]  # fmt: skip
    if any("@" in os.environ.get(name, "") for name in _PROXIES):
        flags.append("--http-proxy=false")  # A step must not learn the proxy's password.
    # buildah takes a missing value from its environment, which no process list shows.
    flags += [
        f"--build-arg={name}={value}"
        if _RESERVED_VARIABLE.fullmatch(name)
        else f"--build-arg={name}"
        for name, value in settings.build_args.items()
    ]
    flags += [f"--label={key}={value}" for key, value in settings.labels.items()]
    flags += [f"--secret=id={name},env=_SECRET_{name}" for name in settings.secrets]
    flags += [f"--target={settings.target.lower()}"] if settings.target else []
    flags += [f"--platform={settings.platform}"] if settings.platform else []
    flags += ["--no-cache"] if settings.no_cache else []
    return flags


def _build_env(settings: api.BuildSettings) -> dict[str, str]:
    """Return the environment of `buildah build`, without proxies that a build can't reach."""
    env = {
        name: value
        for name, value in _buildah_env().items()
        if not (name.lower() in ("http_proxy", "https_proxy") and _is_on_loopback(value))
    }
    for name, value in settings.build_args.items():
        if "\0" in name + value:
            raise RuntimeRefused(f"The build argument {name!r} must not contain a NUL byte.")
        if not _RESERVED_VARIABLE.fullmatch(name):
            env[name] = value
    return env | _secrets_env(settings)


def _withholds_proxy(settings: api.BuildSettings) -> bool:
    """Return True if the node has a proxy that steps don't get, and the user has named no other."""
    urls = (os.environ.get(name, "") for name in _PROXIES if name.lower() != "no_proxy")
    is_withheld = any("@" in url or _is_on_loopback(url) for url in urls if url)
    return is_withheld and not any(name in settings.build_args for name in _PROXIES)


def _is_on_loopback(url: str) -> bool:
    return is_loopback(url.rpartition("://")[2].rpartition("@")[2].partition("/")[0])


def _secrets_env(settings: api.BuildSettings) -> dict[str, str]:
    """Return the build secrets as environment variables for buildah.

    They aren't passed as files, because buildah would copy those to disk. Raise RuntimeRefused if a
    secret has an invalid name, contains a NUL byte or is too large.
    """
    for name, content in settings.secrets.items():
        if not re.fullmatch(r"[\w.-]+", name):
            raise RuntimeRefused(f'Invalid secret id "{name}". Use letters, digits, ".", "_", "-".')
        is_text = content.decode(errors="ignore").encode() == content and b"\0" not in content
        if not is_text or len(content) > BUILD_SECRET_BYTES_MAX:
            raise RuntimeRefused(
                f"With buildah, the secret {name} must be text of at most "
                f"{BUILD_SECRET_BYTES_MAX} bytes. Encode binary data with base64."
            )
    return {f"_SECRET_{name}": content.decode() for name, content in settings.secrets.items()}


async def _read_lines(output: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """Yield the whole lines that have arrived, and split very long lines into chunks."""
    rest = b""
    while data := await output.read(READ_BYTES):
        lines, newline, rest = (rest + data).rpartition(b"\n")
        if newline:
            yield lines + newline
        if len(rest) >= LINE_BYTES_MAX:
            yield rest
            rest = b""
    if rest:
        yield rest


def _write_registries(path: Path, insecure: Iterable[str]) -> None:
    """Copy the node's registries.conf, and fill in Docker's defaults for missing settings.

    Short image names resolve to Docker Hub, and the registries in `insecure` don't require TLS.
    """
    known = _REGISTRIES.read_text() if _REGISTRIES.is_file() else ""
    if not re.search(f"^{_SEARCHED}", known, re.MULTILINE):
        known = f'{_SEARCHED} = ["docker.io"]\n{known}'
    for registry in insecure:
        if f'"{registry}"' not in known:
            known += f'\n[[registry]]\nlocation = "{registry}"\ninsecure = true\n'
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(known)


def _clean_error(last: str) -> str:
    """Turn buildah's last line of output into an error message without internal details."""
    if advice := explain_tls_failure(last):
        return advice
    if is_unknown_syntax(last):
        return (
            "This node's buildah is too old for the Dockerfile's syntax. Install a newer buildah. "
            "`COPY <<END` needs version 1.33."
        )
    text = _INTERNAL_STATE.sub("", last.removeprefix("Error: ").removeprefix("error "))
    text = re.sub(r'^building at STEP ".*?": (?=[a-z])', "", text)
    text = text.removeprefix("while running runtime: ")
    return text.replace('"/context"', '"the build context"').replace('"/context/', '"')


def unpack_context(archive: Path, folder: Path) -> None:
    """Extract a build context, or raise RuntimeRefused if the archive is invalid or unsafe."""
    folder.mkdir()
    try:
        with archive.open("rb") as file:
            unpack(file, folder)
    except UnusableArchive as error:
        raise RuntimeRefused(f"The build context can't be used: {error}") from None


def _buildah_env() -> dict[str, str]:
    certificates = ("SSL_CERT_FILE", "SSL_CERT_DIR")  # so that builds trust what pulls trust
    kept = ("PATH", *certificates, *_PROXIES)
    return {name: os.environ[name] for name in kept if name in os.environ}
