"""Pull images from registries with Docker or skopeo."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from asyncio.subprocess import PIPE
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from swarm.model.login import Login
from swarm.model.reference import is_loopback, parse
from swarm.worker.images.builders import image_engine
from swarm.worker.images.room import DISK_FULL_HINT, room_bytes
from swarm.worker.runtime.port import Runtime, RuntimeFailed, RuntimeRefused

_LOGIN_WORDS = ("unauthorized", "authentication required", "invalid username/password")
_MISSING_WORDS = ("manifest unknown", "name unknown", "not found", "statuscode: 404")
# Docker Hub gives these same errors for private images and for images that don't exist.
_DENIED_WORDS = (": denied", "is denied", "statuscode: 403")
_RATE_LIMIT_WORDS = ("toomanyrequests", "too many requests")
# Free disk space is checked this often during a pull, because the image's size is unknown.
_DISK_POLL_S = 0.1


def can_pull() -> bool:
    """Return True if skopeo is installed, so that images can be pulled without Docker."""
    return shutil.which("skopeo") is not None


async def pull(runtime: Runtime, reference: str, registry_auth: str, archive: Path) -> None:
    """Pull an image from its registry into an archive.

    Raise RuntimeRefused for a missing image or refused login, and RuntimeFailed for an unreachable
    registry.
    """
    if engine := image_engine(runtime):
        await engine.pull(reference, registry_auth)
        await engine.save(reference, archive)
    elif can_pull():
        await _skopeo_copy(reference, registry_auth, archive)
    else:
        raise RuntimeFailed(
            "This node can't pull images. Install skopeo on it, or load the image with "
            "`swarmctl image load`."
        )


async def _skopeo_copy(reference: str, registry_auth: str, archive: Path) -> None:
    image = parse(reference).with_default_tag()
    source = f"{image.name}@{image.digest}" if image.digest else f"{image.name}:{image.tag}"
    registry = image.domain
    with _in_memory(json.dumps({"auths": _skopeo_auths(reference, registry_auth)})) as logins:
        process = await asyncio.create_subprocess_exec(
            # Put temporary files beside the archive, so they are removed even if skopeo is killed.
            "skopeo", "--tmpdir", str(archive.parent),
            "copy", "--quiet", "--retry-times=0", f"--authfile=/proc/self/fd/{logins}",
            f"--src-tls-verify={str(not is_loopback(registry)).lower()}",
            f"docker://{source}", f"docker-archive:{archive}",
            stdout=PIPE, stderr=PIPE, pass_fds=(logins,),
        )  # fmt: skip
        talking = asyncio.create_task(process.communicate())
        try:
            while not (await asyncio.wait({talking}, timeout=_DISK_POLL_S))[0]:
                if not room_bytes(archive.parent):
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
def _in_memory(text: str) -> Generator[int]:
    """Yield the descriptor of a private in-memory file that contains `text`."""
    descriptor = os.memfd_create("registry-logins")
    try:
        os.fchmod(descriptor, 0o600)
        os.write(descriptor, text.encode())
        yield descriptor
    finally:
        os.close(descriptor)


def pull_error(reference: str, said: str) -> RuntimeRefused | RuntimeFailed:
    """Translate skopeo's error output into an error with advice for the user."""
    lower = said.lower()
    if any(word in lower for word in _LOGIN_WORDS):
        return RuntimeRefused(
            f'Image "{reference}": the registry refused the login. Run `swarmctl login`, '
            "then repeat your command with --with-registry-auth.",
            "image",
        )
    if any(word in lower for word in _RATE_LIMIT_WORDS):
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
    if "no space left" in lower:
        return _no_room(reference)
    why = said.rpartition(": ")[2].rstrip('"') or "skopeo gave no reason"
    return RuntimeFailed(f'Image "{reference}": the registry can\'t be reached ({why})')


def _no_room(reference: str) -> RuntimeFailed:
    return RuntimeFailed(f"Image \"{reference}\" doesn't fit on this node's disk. {DISK_FULL_HINT}")


def _skopeo_auths(reference: str, registry_auth: str) -> dict[str, dict[str, str]]:
    """Convert a registry login to the "auths" object of skopeo's credentials file."""
    login = decode_login(reference, registry_auth)
    if not login:
        return {}
    registry = parse(reference).domain
    if login.identity_token:
        return {registry: {"identitytoken": login.identity_token}}
    return {registry: {"auth": login.to_basic()}}


def decode_login(reference: str, registry_auth: str) -> Login | None:
    """Return the login for the image's registry, if any. Raise RuntimeRefused if it's malformed."""
    try:
        return Login.from_header(registry_auth, parse(reference).domain) if registry_auth else None
    except ValueError as error:
        raise RuntimeRefused(str(error), "registry_auth") from None
