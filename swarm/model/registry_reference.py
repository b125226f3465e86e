"""Image references as Docker writes and means them (distribution/reference)."""

from __future__ import annotations

from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit

DOCKER_HUB = "https://index.docker.io/v1/"
_HUB = "docker.io"
_HUB_HOSTS = ("", "docker.io", "index.docker.io", "registry-1.docker.io")


class Reference(NamedTuple):
    """`name` in full, as docker.io/library/nginx; `tag` "" only beside a digest."""

    name: str
    tag: str
    digest: str


def parse(text: str) -> Reference:
    """Raises ValueError for a text that is no reference."""
    rest, at, digest = text.partition("@")
    last = rest.rpartition("/")[2]
    name, _, tag = rest.rpartition(":") if ":" in last else (rest, "", "")
    domain, slash, path = name.partition("/")
    if not (slash and _is_registry(domain)):
        domain, path = _HUB, name
    elif domain == "index.docker.io":
        domain = _HUB
    if not path or path != path.lower() or any(char.isspace() for char in text):
        raise ValueError(f'"{text}" is not an image name')
    if at and not digest.startswith("sha256:"):
        raise ValueError(f'the digest in "{text}" is not a sha256 digest')
    if domain == _HUB and "/" not in path:
        path = f"library/{path}"
    return Reference(f"{domain}/{path}", tag or ("" if digest else "latest"), digest)


def _is_registry(first: str) -> bool:
    """Of a name's parts. One with capitals can be nothing else."""
    return any(char in first for char in ".:") or first == "localhost" or first != first.lower()


def full_name(text: str) -> str:
    """With its registry and tag: docker.io/library/nginx:latest. Raises ValueError."""
    reference = parse(text)
    return f"{reference.name}:{reference.tag}" if reference.tag else reference.name


def familiar(reference: Reference) -> str:
    """As a person writes it: nginx:1, not docker.io/library/nginx:1."""
    name = reference.name.removeprefix("docker.io/").removeprefix("library/")
    return f"{name}:{reference.tag}" if reference.tag else name


def server_of(registry: str) -> str:
    """Return the key under which Docker's config.json stores a registry's login."""
    host = registry.partition("://")[2] or registry
    host = host.partition("/")[0]
    return DOCKER_HUB if host in _HUB_HOSTS else host


def is_loopback(registry: str) -> bool:
    """Return True if the registry is on this machine, where Docker allows plain HTTP."""
    try:
        host = urlsplit(f"//{registry}").hostname or ""
        return host == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False
