"""Pull images from registries with Docker or skopeo."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import tempfile
from asyncio.subprocess import PIPE
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

from swarm.host.uninterrupted import finish_in_thread
from swarm.images.insecure import InsecureRegistries, plain_http_message, untrusted_message
from swarm.images.layout import MALFORMED, ImageDamaged
from swarm.images.room import DISK_FULL_HINT, room_bytes
from swarm.model.images.login import Login
from swarm.model.images.reference import parse
from swarm.model.nodes.runtimes import needs_containers_message
from swarm.worker.images.archive import pack_folder
from swarm.worker.images.engine import ImageEngine, image_engine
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
    reference: str,
    registry_auth: str,
    archive: Path,
    insecure: InsecureRegistries,
) -> None:
    """Pull an image from its registry into an archive.

    Raise RuntimeRefused for a missing image or refused login, and RuntimeFailed for an unreachable
    registry.
    """
    engine = image_engine(runtime)
    if engine and await pull_into_engine(engine, reference, registry_auth):
        await engine.save(reference, archive)
    elif runtime.capabilities.runs_only_demo:
        raise RuntimeFailed(needs_containers_message("pull images"))
    elif can_pull():
        await pull_with_skopeo(reference, registry_auth, archive, insecure)
    else:
        raise RuntimeFailed(
            "This node can't pull images. Install skopeo on it, or load the image with "
            "`swarmctl image load`."
        )


async def pull_into_engine(engine: ImageEngine, reference: str, registry_auth: str) -> bool:
    """Let the engine pull an image. Return False if skopeo should try instead."""
    try:
        await engine.pull(reference, registry_auth)
    except EngineCannotPull:
        if not can_pull():
            raise
        return False
    return True


async def pull_with_skopeo(
    reference: str,
    registry_auth: str,
    archive: Path,
    insecure: InsecureRegistries,
    platform: str = "",
) -> None:
    """Pull an image into an archive. `platform` is OS/ARCHITECTURE[/VARIANT], or "" for ours."""
    # skopeo's own archive formats either refuse zstd or change the image's configuration.
    with tempfile.TemporaryDirectory(dir=archive.parent) as name:
        await _skopeo_copy(reference, registry_auth, Path(name), insecure, platform)
        try:
            await finish_in_thread(pack_folder, Path(name), archive)
        except (ImageDamaged, *MALFORMED) as error:
            raise RuntimeRefused(f'Image "{reference}" can\'t be used: {error}.', "image") from None
        except OSError as error:
            raise RuntimeFailed(f'cannot store image "{reference}": {error.strerror}') from None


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
            "skopeo", "--tmpdir", str(folder.parent), *overrides,
            "copy", "--quiet", "--retry-times=0", f"--authfile={logins}", *flags,
            "--dest-decompress", f"docker://{source}", f"dir:{folder}",
            stdout=PIPE, stderr=PIPE,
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
    auths = {
        registry: {"identitytoken": login.identity_token}
        if login.identity_token
        else {"auth": login.to_basic()}
        for registry, login in logins.items()
    }
    descriptor = os.memfd_create("registry-logins")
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
            f'Image "{reference}" is not in the registry. Check its name.', "image"
        )
    if any(word in lower for word in _DENIED_WORDS):
        return RuntimeRefused(
            f'Image "{reference}" is not in the registry, or it needs a login. Check its '
            "name, or run `swarmctl login`.",
            "image",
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
    return RuntimeFailed(f"Image \"{reference}\" doesn't fit on this node's disk. {DISK_FULL_HINT}")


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
