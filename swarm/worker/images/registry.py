"""Pull images from registries with Docker or skopeo."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
from asyncio.subprocess import PIPE
from collections.abc import AsyncGenerator, Generator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import BinaryIO

from swarm import api
from swarm.host.descriptors import memfd_create
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.insecure import InsecureRegistries, plain_http_message, untrusted_message
from swarm.images.layout import MALFORMED, Descriptor, ImageDamaged, Layout
from swarm.images.room import DISK_FULL_HINT, room_bytes
from swarm.model.calls.rejections import ErrorKind
from swarm.model.images.login import Login
from swarm.model.images.manifests import CONFIG_TYPES
from swarm.model.images.reference import parse
from swarm.model.nodes.runtimes import needs_containers_message
from swarm.worker.images.archive import Loaded, read_diff_ids, write_uncompressed
from swarm.worker.images.engine import ImageEngine, image_engine
from swarm.worker.images.layer_sources import Source, read_sources, record_sources
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused

LOGIN_WORDS = (
    "unauthorized",
    "authentication required",
    "invalid username/password",
    "incorrect username",
    "no basic auth",
    "token has expired",
)
_MISSING_WORDS = ("manifest unknown", "name unknown", "not found", "statuscode: 404")
# Docker Hub gives these same errors for private images and for images that don't exist.
_DENIED_WORDS = (": denied", "is denied", "statuscode: 403")
RATE_LIMIT_WORDS = ("toomanyrequests", "too many requests")
# Docker and skopeo both report these errors in the words of Go's standard library.
_TLS_FAILURE = re.compile(
    r"https://(?P<host>[^/\s]+)/\S*: (tls: [^:]*: )?(http: server gave HTTP response to HTTPS"
    r"|tls: first record does not look like a TLS|x509: (?P<reason>[^\"(]*))"
)
NETWORK_FAILURE = re.compile(
    r"dial tcp|proxyconnect|timeout|deadline exceeded|connection (refused|reset)|: EOF"
    r"|(status|status ?code)\D{0,12}5\d\d\b|\b50[234] [BSG]|Service Unavailable|Bad Gateway",
    re.IGNORECASE,
)
# Free disk space is checked this often during a pull, because the image's size is unknown.
_DISK_POLL_S = 0.1
_REASON_LENGTH_MAX = 300


class RegistryUnreachable(RuntimeFailed):
    """The registry is down, or there is no way to it."""


class EngineCannotPull(RuntimeFailed):
    """The engine's version or settings prevent a pull that may work with skopeo."""


def can_pull() -> bool:
    """Return True if skopeo is installed, so that images can be pulled without Docker."""
    return shutil.which("skopeo") is not None


async def pull(
    runtime: Runtime,
    store: ImageStore,
    request: api.PullImageRequest,
    insecure: InsecureRegistries,
    names: Sequence[str],
) -> list[api.Image]:
    """Pull an image from its registry, and store it under `names` as one of the cluster's.

    Raise RuntimeRefused for a missing image or refused login, and RuntimeFailed for an unreachable
    registry.
    """
    engine, reference, auth = image_engine(runtime), request.reference, request.registry_auth
    if engine and await pull_into_engine(engine, reference, auth):
        async with store.scratch_dir() as folder:
            await engine.save(reference, folder / "archive.tar")
            return await store.load(folder / "archive.tar", names)
    if runtime.capabilities.runs_only_demo:
        raise RuntimeFailed(needs_containers_message("pull images"))
    if not can_pull():
        raise RuntimeFailed(
            "This node can't pull images. Install skopeo on it, or load the image with "
            "`swarmctl image load`."
        )
    async with (
        pull_with_skopeo(store, reference, auth, insecure) as download,
        store.restore_layers(download.reused),
    ):
        return await store.add_images(lambda: [Loaded(download.write(), [])], names)


async def pull_into_engine(engine: ImageEngine, reference: str, registry_auth: str) -> bool:
    """Let the engine pull an image. Return False if skopeo should try instead."""
    try:
        await engine.pull(reference, registry_auth)
    except EngineCannotPull:
        if not can_pull():
            raise
        return False
    return True


@asynccontextmanager
async def pull_with_skopeo(
    store: ImageStore,
    reference: str,
    registry_auth: str,
    insecure: InsecureRegistries,
    platform: str = "",
) -> AsyncGenerator[Download]:
    """Download the layers that the node lacks. `platform` is OS/ARCHITECTURE[/VARIANT] or ""."""
    known = await asyncio.to_thread(read_sources, store.layout, reference)
    # If the image contradicts what we know of a layer, the second attempt skips nothing.
    for sources in (known, set[Source]()):
        async with store.scratch_dir() as scratch:
            download = Download(store.layout, reference, scratch / "image", sources)
            try:
                await finish_in_thread(download.add_placeholders)
                await _skopeo_copy(reference, registry_auth, scratch / "image", insecure, platform)
                is_complete = await finish_in_thread(download.read_image)
            except (ImageDamaged, *MALFORMED) as error:
                why = f'Image "{reference}" can\'t be used: {error}.'
                raise RuntimeRefused(why, "image") from None
            except OSError as error:
                raise RuntimeFailed(f'cannot store image "{reference}": {error.strerror}') from None
            if is_complete:
                yield download
                return


class Download:
    """An image that skopeo copies into the OCI layout `folder`. All methods block."""

    def __init__(self, layout: Layout, reference: str, folder: Path, known: set[Source]) -> None:
        self._layout = layout
        self._reference = reference
        self._copy = Layout(folder)
        self._known = known
        self._config = b""
        self._layers: list[Descriptor] = []
        # The `diff_id` of each layer that wasn't downloaded, because the node has it.
        self.reused: set[str] = set()

    def add_placeholders(self) -> None:
        """Create an empty file for each known blob. skopeo skips a blob whose file exists."""
        for blob, _ in self._known:
            self._copy.blob_path(blob).parent.mkdir(parents=True, exist_ok=True)
            self._copy.blob_path(blob).touch()

    def read_image(self) -> bool:
        """Read what skopeo has copied. Return False if it has skipped a layer that we need."""
        manifest = self._copy.read_json(self._copy.read_index()[0]["digest"])
        if manifest.get("config", {}).get("mediaType") not in CONFIG_TYPES:
            raise ImageDamaged("it is no container image, or it has Docker's obsolete schema 1")
        self._config = self._copy.blob_path(manifest["config"]["digest"]).read_bytes()
        self._layers = manifest["layers"] or []
        skipped = {blob for blob, _ in self._known}
        for layer, diff_id in zip(self._layers, read_diff_ids(self._config), strict=True):
            kind = str(layer.get("mediaType"))
            # A registry doesn't check that the image's author has a layer with its own address.
            if layer.get("urls") or not kind.endswith(("tar", "gzip", "zstd")):
                raise ImageDamaged(f"layers of the type {kind[:100]} are not supported")
            if (layer["digest"], diff_id) in self._known:
                self.reused.add(diff_id)
            elif layer["digest"] in skipped:
                return False
        return True

    def write(self) -> Descriptor:
        """Store the image in the node's layout, whose lock the caller must hold."""

        def open_blob(digest: str) -> BinaryIO:
            return self._copy.blob_path(digest).open("rb")

        layout, blobs = self._layout, [layer["digest"] for layer in self._layers]
        descriptor = write_uncompressed(layout, self._config, blobs, open_blob, self.reused)
        record_sources(layout, self._reference, self._layers, read_diff_ids(self._config))
        return descriptor


async def _skopeo_copy(
    reference: str, registry_auth: str, folder: Path, insecure: InsecureRegistries, platform: str
) -> None:
    image = parse(reference).with_default_tag()
    source = f"{image.name}@{image.digest}" if image.digest else f"{image.name}:{image.tag}"
    registry = image.domain
    # Without this flag, registries.conf decides. It may name a mirror that has no TLS.
    flags = ["--src-tls-verify=false"] if await asyncio.to_thread(insecure.allows, registry) else []
    parts = zip(("os", "arch", "variant"), platform.split("/"), strict=False)
    overrides = [f"--override-{name}={value}" for name, value in parts if value]
    with _auth_file(decode_logins({registry: registry_auth})) as logins:
        process = await asyncio.create_subprocess_exec(
            # Put temporary files beside the folder, so they are removed even if skopeo is killed.
            "skopeo", "--tmpdir", ".", *overrides,
            "copy", "--quiet", "--retry-times=0", f"--authfile={logins}", *flags,
            # A conversion to OCI's format would change the image's configuration.
            "--preserve-digests", "--remove-signatures", f"docker://{source}", f"oci:{folder.name}",
            # The path above is relative, because skopeo would split it at a colon.
            stdout=PIPE, stderr=PIPE, cwd=folder.parent,
        )  # fmt: skip
        talking = asyncio.create_task(process.communicate())
        try:
            while not (await asyncio.wait({talking}, timeout=_DISK_POLL_S))[0]:
                if not room_bytes(folder):
                    raise _no_room(reference)
            _, said = talking.result()
        finally:
            talking.cancel()
            if process.returncode is None:
                process.kill()
                await process.wait()
    if process.returncode != 0:
        raise pull_error(reference, " ".join(said.decode(errors="replace").split()))


@contextmanager
def _auth_file(logins: Mapping[str, Login]) -> Generator[str]:
    """Yield the path of a credentials file for skopeo, which exists only in memory."""
    # skopeo skips an entry whose `auth` has no colon, even if it has a token (containers/image).
    auths = {
        registry: {"auth": login.to_basic(), "identitytoken": login.identity_token}
        for registry, login in logins.items()
    }
    descriptor = memfd_create("registry-logins")
    try:
        os.fchmod(descriptor, 0o600)
        os.write(descriptor, json.dumps({"auths": auths}).encode())
        yield f"/proc/{os.getpid()}/fd/{descriptor}"
    finally:
        os.close(descriptor)


def pull_error(reference: str, said: str) -> RuntimeRefused | RuntimeFailed:
    """Translate skopeo's error output into an error with advice for the user."""
    lower = said.lower()
    if advice := explain_tls_failure(said):
        return RuntimeFailed(f'Image "{reference}": {advice}')
    if any(word in lower for word in LOGIN_WORDS):
        return RuntimeRefused(
            f'Image "{reference}": the registry refused the login. Run `swarmctl login`, '
            "then repeat your command with --with-registry-auth.",
            "image",
        )
    if any(word in lower for word in RATE_LIMIT_WORDS):
        return RuntimeFailed(
            f'Image "{reference}": the registry is limiting requests from this node. Wait, '
            "or log in with `swarmctl login`."
        )
    if any(word in lower for word in _MISSING_WORDS):
        return RuntimeRefused(
            f'Image "{reference}" is not in the registry. Check its name.',
            "image",
            kind=ErrorKind.NOT_IN_REGISTRY,
        )
    if any(word in lower for word in _DENIED_WORDS):
        return RuntimeRefused(
            f'Image "{reference}" is not in the registry, or it needs a login. Check its '
            "name, or run `swarmctl login`.",
            "image",
            kind=ErrorKind.NOT_IN_REGISTRY,
        )
    if "unsupported docker v2s2 media type" in lower:
        return RuntimeRefused(
            f"Image \"{reference}\" has a layer that Docker's manifest format doesn't allow. For "
            "zstd, build it again with the option `oci-mediatypes=true`.",
            "image",
        )
    if "no space left" in lower:
        return _no_room(reference)
    why = said.rpartition(": ")[2].rstrip('"') or "skopeo gave no reason"
    if NETWORK_FAILURE.search(said):
        return RegistryUnreachable(f'Image "{reference}": the registry can\'t be reached ({why})')
    reason = said.rpartition('msg="')[2].rstrip('"').replace("\\", "")[-_REASON_LENGTH_MAX:]
    return RuntimeFailed(f'Image "{reference}" can\'t be pulled: {reason or why}')


def explain_tls_failure(said: str, *, by_engine: bool = False) -> str:
    """Return the cause and the remedy if a program's error is about TLS, and otherwise ""."""
    found = _TLS_FAILURE.search(said)
    if found is None:
        return ""
    host, reason = found["host"], (found["reason"] or "").strip()
    if not by_engine:
        return untrusted_message(host, reason) if reason else plain_http_message(host)
    allow = f'add "{host}" to "insecure-registries" in /etc/docker/daemon.json and reload Docker'
    if not reason:
        return f"Registry {host} uses plain HTTP. To allow that, {allow}."
    return (
        f"Docker doesn't trust the certificate of registry {host} ({reason}). Copy its "
        f"authority's certificate to /etc/docker/certs.d/{host}/ca.crt, or {allow}."
    )


def _no_room(reference: str) -> RuntimeFailed:
    return RuntimeFailed(
        f"Image \"{reference}\" doesn't fit on this node's disk. {DISK_FULL_HINT}",
        kind=ErrorKind.DISK_FULL,
    )


def decode_logins(auth_by_registry: Mapping[str, str]) -> dict[str, Login]:
    """Decode each registry's X-Registry-Auth header value, skipping empty ones.

    Raise RuntimeRefused if a value is malformed.
    """
    try:
        found = {name: Login.from_header(auth, name) for name, auth in auth_by_registry.items()}
    except ValueError as error:
        raise RuntimeRefused(str(error), "registry_auth") from None
    return {name: login for name, login in found.items() if login}


def decode_login(reference: str, registry_auth: str) -> Login | None:
    """Return the login for the image's registry, if any. Raise RuntimeRefused if it's malformed."""
    if not registry_auth:
        return None
    try:
        registry = parse(reference).domain
    except ValueError as error:
        raise RuntimeRefused(str(error), "image") from None
    return decode_logins({registry: registry_auth}).get(registry)
