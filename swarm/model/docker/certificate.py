"""Extract a certificate's subject and public key for display, without verifying it.

The cryptography package could do this, but importing it would make `swarmctl node inspect` take
about 50% longer. Source: RFC 5280, section 4.1.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator


def subject_and_public_key(pem: bytes) -> tuple[bytes, bytes]:
    """Return the subject and the SubjectPublicKeyInfo of an X.509 v3 certificate, as DER.

    Raise ValueError if `pem` is not a certificate.
    """
    encoded = pem.partition(b"-----BEGIN CERTIFICATE-----")[2].partition(b"-----END")[0]
    signed, _algorithm, _signature = _split_sequence(base64.b64decode(encoded))
    _version, _serial, _algorithm, _issuer, _validity, subject, key, *_ = _split_sequence(signed)
    return subject, key


def _split_sequence(sequence: bytes) -> Iterator[bytes]:
    """Yield the elements of a DER sequence, each with its tag and length."""
    start, end = _find_content(sequence)
    rest = sequence[start:end]
    while rest:
        _, end = _find_content(rest)
        yield rest[:end]
        rest = rest[end:]


def _find_content(element: bytes) -> tuple[int, int]:
    """Return the offsets at which the content of a DER element starts and ends."""
    _tag, length = element[:2]
    if length < 0x80:
        return 2, 2 + length
    start = 2 + length - 0x80  # In the long form, this byte gives the size of the length field.
    return start, start + int.from_bytes(element[2:start])
