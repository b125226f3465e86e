"""Exceptions for certificates, tokens, roles and keys."""

from swarm.model.calls.rejections import Rejection


class SecurityError(Rejection):
    """A certificate, token or key is invalid. The message never contains a secret."""


class AccessDenied(SecurityError):  # noqa: N818 - the field's term, as in PERMISSION_DENIED
    """The caller is authenticated, but its role doesn't permit the operation."""


class WrongKeyError(SecurityError):
    """The data was encrypted with an unknown key or in an unknown format."""


class Unreachable(SecurityError):  # noqa: N818 - the field's term
    """No TLS server responded at the address. The caller may try a different address."""
