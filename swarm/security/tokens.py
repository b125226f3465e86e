"""Join tokens in Docker Swarm's format, `SWMTKN-1-<digest>-<secret>`.

The digest pins the root certificate, so a node can fetch it over an unverified connection. The
secret determines the node's role (swarmkit ca/config.go, GenerateJoinToken).
"""

import hashlib
import hmac
import secrets
from dataclasses import dataclass, field

from swarm.model import base36
from swarm.security.errors import SecurityError

_DIGEST_BYTES = 32
_DIGEST_WIDTH = 50
_SECRET_BYTES = 16
_SECRET_WIDTH = 25
_HINT = "Print it again on a manager with `swarmctl swarm join-token worker`."


@dataclass(frozen=True)
class JoinToken:
    """A parsed join token: the root certificate's SHA-256 digest and a secret in base 36."""

    digest: bytes
    secret: str = field(repr=False)


def root_digest(root_pem: bytes) -> bytes:
    """Return the SHA-256 digest of the whole PEM text, as Docker does.

    Hashing only one certificate of a bundle would let an attacker append their own roots.
    """
    return hashlib.sha256(root_pem).digest()


def generate_token(root_pem: bytes) -> str:
    return format_token(root_pem, secrets.token_bytes(_SECRET_BYTES))


def format_token(root_pem: bytes, secret: bytes) -> str:
    """Build a join token from the root certificate and a 16-byte secret."""
    if len(secret) != _SECRET_BYTES:
        raise ValueError(
            f"a join token's secret must have {_SECRET_BYTES} bytes, not {len(secret)}"
        )
    digest = base36.encode(root_digest(root_pem), _DIGEST_WIDTH)
    return f"SWMTKN-1-{digest}-{base36.encode(secret, _SECRET_WIDTH)}"


def parse_token(text: str) -> JoinToken:
    """Parse a join token, or raise SecurityError. The error message never includes the token."""
    parts = text.strip().split("-")
    if parts[:2] != ["SWMTKN", "1"]:
        raise SecurityError(f"The join token must begin with SWMTKN-1-. {_HINT}")
    if len(parts) != 4:
        raise SecurityError(f"The join token is incomplete. {_HINT}")
    digest = _decode_part("digest", parts[2], _DIGEST_WIDTH, _DIGEST_BYTES)
    _decode_part("secret", parts[3], _SECRET_WIDTH, _SECRET_BYTES)
    return JoinToken(digest, parts[3])


def _decode_part(name: str, text: str, width: int, size: int) -> bytes:
    if len(text) != width:
        raise SecurityError(f"The {name} in the join token has the wrong length. {_HINT}")
    try:
        return base36.decode(text, size)
    except ValueError:
        raise SecurityError(f"The join token has a typing mistake. {_HINT}") from None


def tokens_equal(one: str, other: str) -> bool:
    """Compare two tokens in constant time."""
    return hmac.compare_digest(one.encode(), other.encode())


def check_root(root_pem: bytes, token: JoinToken) -> None:
    """Raise SecurityError if the root certificate doesn't match the token's digest."""
    if not hmac.compare_digest(root_digest(root_pem), token.digest):
        raise SecurityError(
            "The join token doesn't belong to this cluster. Check the address. On a "
            "manager, print the current token with `swarmctl swarm join-token worker`."
        )
