"""Stands in for certificates. A root is a number, which each rotation increments."""

from collections.abc import Sequence

from swarm.model.limits import FORMER_ROOTS_MAX

FIRST_ROOT = b"1"


def can_verify(trusted: Sequence[bytes], issuer: bytes) -> bool:
    """Return True if a certificate leads to a trusted root, directly or by cross certificates."""
    return any(0 <= int(issuer) - int(root) <= FORMER_ROOTS_MAX for root in trusted)
