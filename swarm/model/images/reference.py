"""Parse image references such as "nginx", "ghcr.io/org/app:1.2" or "app@sha256:…".

The grammar and the defaults follow Docker's distribution/reference library.
"""

import functools
import ipaddress
import re
from typing import NamedTuple
from urllib.parse import urlsplit

DEFAULT_DOMAIN = "docker.io"
_LEGACY_DOMAIN = "index.docker.io"
DOCKER_HUB = "https://index.docker.io/v1/"
_HUB_HOSTS = ("", DEFAULT_DOMAIN, _LEGACY_DOMAIN, "registry-1.docker.io")
# This prefix makes an image the additional context of a build.
IMAGE_CONTEXT = "docker-image://"
# A build context is downloaded if it matches this pattern.
REMOTE_CONTEXT = re.compile(r"(?!docker-image:).*://|git@|github\.com/")
# The demo image isn't in any registry. Each node builds it locally.
DEMO_NAME = "swarm/demo"
# A plan uses this id for an image that isn't built or uploaded yet.
UNBUILT_ID = f"sha256:{'0' * 64}"
_OFFICIAL = "library/"
_DEFAULT_TAG = "latest"
_NAME_LENGTH_MAX = 255

_COMPONENT = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_DOMAIN_PART = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_DOMAIN = rf"(?:{_DOMAIN_PART}(?:\.{_DOMAIN_PART})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?"
_PATH = rf"{_COMPONENT}(?:/{_COMPONENT})*"
_TAG = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"
_HEX = r"[0-9a-f]{32,}"
# Maps each digest algorithm that Docker accepts to its number of hex digits.
_HEX_LENGTHS = {"sha256": 64, "sha384": 96, "sha512": 128}
_BARE_ID = r"[0-9a-f]{64}"


class InvalidReference(ValueError):  # noqa: N818
    """A string is not a valid image reference."""


class Reference(NamedTuple):
    """A parsed image reference."""

    domain: str
    path: str
    # A reference may have a tag, a digest, both or neither.
    tag: str
    digest: str

    @property
    def name(self) -> str:
        """The repository with its registry, such as "docker.io/library/nginx"."""
        return f"{self.domain}/{self.path}"

    @property
    def familiar_name(self) -> str:
        """The repository without Docker Hub's default prefixes, such as "nginx"."""
        if self.domain != DEFAULT_DOMAIN:
            return self.name
        rest = self.path.removeprefix(_OFFICIAL)
        return self.path if "/" in rest else rest

    @property
    def familiar(self) -> str:
        """The short form of the reference with its tag and digest, such as "nginx:latest"."""
        return self.familiar_name + self._tag_and_digest()

    def with_default_tag(self) -> "Reference":
        """Return the reference with the tag "latest" if it has neither tag nor digest."""
        if self.tag or self.digest:
            return self
        return Reference(self.domain, self.path, _DEFAULT_TAG, "")

    def __str__(self) -> str:
        return self.name + self._tag_and_digest()

    def _tag_and_digest(self) -> str:
        tag = f":{self.tag}" if self.tag else ""
        return f"{tag}@{self.digest}" if self.digest else tag


# Cache the result, because validating a request parses the same image reference several times.
@functools.lru_cache(maxsize=256)
def parse(text: str) -> Reference:
    """Parse an image reference, or raise InvalidReference."""
    if re.fullmatch(_BARE_ID, text):
        raise InvalidReference(
            f"'{text}' is the id of an image. Give the image a tag, and use that."
        )
    rest, at, digest = text.partition("@")
    if at:
        _check_digest(text, digest)
    rest, tag = _split_tag(rest)
    if tag is not None and not re.fullmatch(_TAG, tag):
        raise InvalidReference(f"'{text}': the tag '{tag}' is invalid")
    domain, path = _split_domain(rest)
    if not re.fullmatch(_DOMAIN, domain):
        raise InvalidReference(f"'{text}': the registry '{domain}' is invalid")
    if not re.fullmatch(_PATH, path):
        if re.fullmatch(_PATH, path.lower()):
            raise InvalidReference(f"'{text}': repository name ({path}) must be lowercase")
        raise InvalidReference(f"'{text}' is not a valid repository/tag")
    if len(domain) + 1 + len(path) > _NAME_LENGTH_MAX:
        raise InvalidReference(
            f"'{text[:40]}…': repository name must not be more than {_NAME_LENGTH_MAX} characters"
        )
    return Reference(domain, path, tag or "", digest)


def short_name(text: str) -> str:
    """Return an image's name and tag without default prefixes or digest, as in "nginx:latest"."""
    return parse(text).with_default_tag().familiar.partition("@")[0]


def repository_of(text: str) -> str:
    """Return an image's short name without its tag, as in "nginx". Invalid text is unchanged."""
    try:
        return parse(text).familiar_name
    except InvalidReference:
        return text


def image_key(text: str) -> str:
    """Return a reference's digest, or its short name if it has none. Invalid text is unchanged."""
    try:
        return text.partition("@")[2] or short_name(text)
    except InvalidReference:
        return text


def scope_build_digest(digest: str, name: str) -> str:
    """Return the form in which a deployer's build digest is stored. It counts only for this name.

    The tag doesn't matter. A digest that has a scope already gets the new one.
    """
    return f"{name.rpartition(':')[0]} {digest.rpartition(' ')[2]}"


def is_demo(reference: str) -> bool:
    """Return True if `reference` refers to the demo image, with any tag or digest."""
    name = reference.partition("@")[0].removeprefix("docker.io/")
    return name == DEMO_NAME or name.startswith(DEMO_NAME + ":")


def server_of(registry: str) -> str:
    """Return the key under which Docker's config.json stores a registry's login."""
    host = registry.partition("://")[2] or registry
    host = host.partition("/")[0]
    return DOCKER_HUB if host in _HUB_HOSTS else host


def is_loopback(registry: str) -> bool:
    """Return True if the registry is on this machine.

    Docker allows plain HTTP for local registries.
    """
    try:
        host = urlsplit(f"//{registry}").hostname or ""
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _split_tag(text: str) -> tuple[str, str | None]:
    """Split off the tag. A colon before the last slash belongs to the registry's port."""
    name, colon, tag = text.rpartition(":")
    if not colon or "/" in tag:
        return text, None
    return name, tag


def _split_domain(name: str) -> tuple[str, str]:
    first, slash, rest = name.partition("/")
    is_domain = "." in first or ":" in first or first == "localhost" or first != first.lower()
    if not slash or not is_domain:
        first, rest = DEFAULT_DOMAIN, name
    if first == _LEGACY_DOMAIN:
        first = DEFAULT_DOMAIN
    if first == DEFAULT_DOMAIN and "/" not in rest:
        rest = _OFFICIAL + rest
    return first, rest


def _check_digest(text: str, digest: str) -> None:
    algorithm, _, digits = digest.partition(":")
    if algorithm not in _HEX_LENGTHS or not re.fullmatch(_HEX, digits):
        raise InvalidReference(f"'{text}': the digest '{digest}' is invalid")
    length = _HEX_LENGTHS[algorithm]
    if len(digits) != length:
        raise InvalidReference(f"'{text}': a {algorithm} digest must have {length} hex digits")


def display_image(image: str) -> str:
    """Shorten an image reference for display, as Docker does.

    Add an implied ":latest", and drop the Docker Hub prefix and any digest after a tag.
    """
    name, at, _ = image.partition("@")
    if ":" not in name.rpartition("/")[2]:
        if at:
            return image
        name += ":latest"
    return name.removeprefix("docker.io/library/").removeprefix("docker.io/")
