"""Builds images with buildah, on nodes that have no container engine."""

from __future__ import annotations

import asyncio
import os
import platform
import re
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from pathlib import Path

from swarm import api
from swarm.build.archives import UnusableArchive, unpack
from swarm.build.dockerfile import registries_of
from swarm.build.downgrade import is_unknown_syntax
from swarm.build.platforms import automatic_arguments, pin_platforms
from swarm.model.limits import BUILD_SECRET_BYTES_MAX
from swarm.model.reference import is_loopback, parse
from swarm.worker.images.builders import downgrade_for, load_inline_files, read_dockerfile
from swarm.worker.images.registry import auth_file, decode_logins
from swarm.worker.runtime.monitored.subprocess_exec import kill_process_tree
from swarm.worker.runtime.port import RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.trees import remove_tree, tree_bytes

LINE_BYTES_MAX = 1 << 20
READ_BYTES = 64 * 1024
_REGISTRIES = Path("/etc/containers/registries.conf")
_SEARCHED = "unqualified-search-registries"
# buildah copies secrets to /dev/shm or to $TMPDIR, depending on its version. This command prefix
# puts both on a private tmpfs, which disappears even if buildah is killed.
_IN_PRIVATE_MEMORY = (
    "unshare", "--mount", "sh", "-c",
    'mount -t tmpfs tmpfs /dev/shm && TMPDIR=/dev/shm exec "$@"', "sh",
)  # fmt: skip
# buildah stores `RUN --mount=type=cache` data in one of these $TMPDIR folders, depending on its
# version.
_CACHE_NAMES = ("buildah-cache", "buildah-cache-0")
# Matches the dumps of internal Go structs in buildah's error messages.
_INTERNAL_STATE = re.compile(
    r"(error during bulk transfer for copier\.request|&imagebuilder\.Step)\{.*\}:? ?"
)


class BuildahBuilder:
    """Builds images with `buildah build`, keeping its storage and cache under `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._driver = ""

    async def prune(self, *, every: bool) -> int:
        before = await asyncio.to_thread(tree_bytes, self._folder)
        # Containers left by killed builds keep images in use, so remove them first.
        await self._run_buildah("rm", "--all")
        await self._run_buildah("rmi", "--force", "--all" if every else "--prune")
        await asyncio.to_thread(remove_tree, self._folder / "cache")
        return max(0, before - await asyncio.to_thread(tree_bytes, self._folder))

    async def load_base(self, name: str, archive: Path) -> None:
        reference = parse(name).with_default_tag()
        pulled = await self._run_buildah("pull", f"docker-archive:{archive}")
        names = [name, f"{reference.name}:{reference.tag}"]
        await self._run_buildah("tag", pulled.strip().splitlines()[-1], *dict.fromkeys(names))

    async def build(
        self, settings: api.BuildSettings, context: Path, result: Path
    ) -> AsyncIterator[str]:
        folder, identity = context.with_name("context"), context.with_name("id")
        # Always rewrite the Dockerfile in older syntax, because some distributions remove
        # here-document support even from recent versions of buildah.
        older = await downgrade_for(settings, await read_dockerfile(context, settings))
        await asyncio.to_thread(self._prepare, older.text, settings, context, folder)
        await load_inline_files(self, older, context.parent)
        registries = context.with_name("registries.conf")
        bases = [base.rpartition("=")[0] for base in settings.bases]
        await asyncio.to_thread(_write_registries, registries, registries_of(bases))
        with auth_file(decode_logins(settings.registry_auths)) as logins:
            argv = [
                *(_IN_PRIVATE_MEMORY if settings.secrets else ()),
                *await self._base_argv(), f"--registries-conf={registries}",
                "build", *_build_flags(settings), f"--authfile={logins}", f"--iidfile={identity}",
                f"--file={context.with_name('Dockerfile')}", str(folder),
            ]  # fmt: skip
            async with aclosing(_run_build(argv, _secrets_env(settings), folder)) as output:
                async for text in output:
                    yield text
        image = await asyncio.to_thread(identity.read_text)
        await self._run_buildah("push", image.strip(), f"docker-archive:{result}")

    def _prepare(self, text: str, settings: api.BuildSettings, context: Path, folder: Path) -> None:
        """Extract the build context into `folder`, and write the Dockerfile next to it.

        Also create symlinks to the persistent build cache, so that cache mounts survive between
        builds.
        """
        unpack_context(context, folder)
        automatic = automatic_arguments(platform.machine(), settings.platform)
        text = pin_platforms(text, settings.build_args, automatic)
        context.with_name("Dockerfile").write_bytes(text.encode(errors="surrogateescape"))
        (self._folder / "cache").mkdir(parents=True, exist_ok=True)
        for name in _CACHE_NAMES:
            context.with_name(name).symlink_to(self._folder / "cache")

    async def _run_buildah(self, *words: str) -> str:
        process = await asyncio.create_subprocess_exec(
            *await self._base_argv(), *words, stdout=PIPE, stderr=PIPE, env=_buildah_env()
        )
        out, err = await process.communicate()
        if process.returncode != 0:
            why = err.decode(errors="replace").strip().splitlines() or ["it gave no reason"]
            raise RuntimeFailed(f"buildah {words[0]}: {why[-1]}")
        return out.decode()

    async def _base_argv(self) -> list[str]:
        """Return the buildah command, using overlay storage if the file system supports it."""
        if not self._driver:
            await asyncio.to_thread(_write_registries, self._folder / "registries.conf", ())
        for driver in ("overlay", "vfs"):
            if not self._driver:
                process = await asyncio.create_subprocess_exec(
                    *self._argv_for(driver), "images", stdout=PIPE, stderr=PIPE, env=_buildah_env()
                )
                await process.communicate()
                self._driver = driver if process.returncode == 0 else ""
        return self._argv_for(self._driver or "vfs")

    def _argv_for(self, driver: str) -> list[str]:
        root, run = self._folder / driver, self._folder / "run"
        options = ["--root", str(root), "--runroot", str(run), "--storage-driver", driver]
        options.append(f"--registries-conf={self._folder / 'registries.conf'}")
        if driver == "overlay":
            # Without this option, the storage folder stays mounted and can't be deleted.
            options += ["--storage-opt", "overlay.skip_mount_home=true"]
        return ["buildah", *options]


async def _run_build(
    argv: Sequence[str], secrets: Mapping[str, str], folder: Path
) -> AsyncGenerator[str]:
    """Run `buildah build` on the context in `folder` and yield its output.

    Raise RuntimeRefused if the build fails.
    """
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdout=PIPE, stderr=STDOUT, start_new_session=True,
        # Put temporary layers beside the context, so they are removed even if buildah is
        # killed.
        env={**_buildah_env(), **secrets, "TMPDIR": str(folder.parent)},
    )  # fmt: skip
    last = held = ""
    try:
        assert process.stdout is not None
        async for line in _read_lines(process.stdout):
            text = line.decode(errors="replace")
            last = text.strip() or last
            # Hold back an error line until more output arrives. If it turns out to be the last
            # line, we raise it as an exception instead of printing it.
            shown, held = (held, text) if text.startswith("Error: ") else (held + text, "")
            if shown:
                yield shown
        code = await process.wait()
    finally:
        if process.returncode is None:
            # Killing only buildah would leave RUN steps running.
            await kill_process_tree(process)
    if code != 0:
        raise RuntimeRefused(_clean_error(last, folder))


def _build_flags(settings: api.BuildSettings) -> list[str]:
    flags = [
        "--format=docker", "--isolation=chroot", "--network=host", "--layers", "--force-rm",
        "--identity-label=false", "--pull-always" if settings.pull else "--pull=false",
        # The client has already applied the correct .dockerignore file, so buildah must not apply
        # one.
        "--ignorefile=/dev/null",
    ]  # fmt: skip
    flags += [f"--build-arg={key}={value}" for key, value in settings.build_args.items()]
    flags += [f"--label={key}={value}" for key, value in settings.labels.items()]
    flags += [f"--secret=id={name},env=SECRET_{name}" for name in settings.secrets]
    flags += [f"--target={settings.target.lower()}"] if settings.target else []
    flags += [f"--platform={settings.platform}"] if settings.platform else []
    flags += ["--no-cache"] if settings.no_cache else []
    return flags


def _secrets_env(settings: api.BuildSettings) -> dict[str, str]:
    """Return the build secrets as environment variables for buildah.

    They aren't passed as files, because buildah would copy those to disk. Raise RuntimeRefused if a
    secret has an invalid name, contains a NUL byte or is too large.
    """
    for name, content in settings.secrets.items():
        if not re.fullmatch(r"[\w.-]+", name):
            raise RuntimeRefused(f'Invalid secret id "{name}". Use letters, digits, ".", "_", "-".')
        if b"\0" in content or len(content) > BUILD_SECRET_BYTES_MAX:
            raise RuntimeRefused(
                f"With buildah, the secret {name} must be text of at most "
                f"{BUILD_SECRET_BYTES_MAX} bytes. Encode binary data with base64."
            )
    return {f"SECRET_{name}": os.fsdecode(content) for name, content in settings.secrets.items()}


async def _read_lines(output: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """Yield lines including their newlines, and split very long lines into chunks."""
    rest = b""
    while data := await output.read(READ_BYTES):
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line + b"\n"
        if len(rest) >= LINE_BYTES_MAX:
            yield rest
            rest = b""
    if rest:
        yield rest


def _write_registries(path: Path, used: Sequence[str]) -> None:
    """Copy the node's registries.conf, and fill in Docker's defaults for missing settings.

    Short image names resolve to Docker Hub, and loopback registries in `used` don't require TLS.
    """
    known = _REGISTRIES.read_text() if _REGISTRIES.is_file() else ""
    if not re.search(f"^{_SEARCHED}", known, re.MULTILINE):
        known = f'{_SEARCHED} = ["docker.io"]\n{known}'
    for registry in filter(is_loopback, used):
        if f'"{registry}"' not in known:
            known += f'\n[[registry]]\nlocation = "{registry}"\ninsecure = true\n'
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(known)


def _clean_error(last: str, context: Path) -> str:
    """Turn buildah's last line of output into an error message without internal details."""
    if is_unknown_syntax(last):
        return (
            "This node's buildah is too old for the Dockerfile's syntax. Install a newer buildah. "
            "`COPY <<END` needs version 1.33."
        )
    text = _INTERNAL_STATE.sub("", last.removeprefix("Error: ").removeprefix("error "))
    text = re.sub(r'^building at STEP ".*?": (?=[a-z])', "", text)
    return text.replace(f"{context}/", "").replace(str(context), "the build context")


def unpack_context(archive: Path, folder: Path) -> None:
    """Extract a build context, or raise RuntimeRefused if the archive is invalid or unsafe."""
    folder.mkdir()
    try:
        with archive.open("rb") as file:
            unpack(file, folder)
    except UnusableArchive as error:
        raise RuntimeRefused(f"The build context can't be used: {error}") from None


def _buildah_env() -> Mapping[str, str]:
    proxies = ("http_proxy", "https_proxy", "no_proxy")
    certificates = ("SSL_CERT_FILE", "SSL_CERT_DIR")  # so that builds trust what pulls trust
    kept = ("PATH", "HOME", "TMPDIR", *certificates, *proxies, *(name.upper() for name in proxies))
    return {name: os.environ[name] for name in kept if name in os.environ}
