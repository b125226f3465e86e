"""Check a certificate that the user has brought, and put its parts in the order that TLS needs."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarm.model.networks.domains import is_domain_or_wildcard
from swarm.model.text import join_names

_KEY = re.compile(r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----")
_SERVER_AUTH = ExtendedKeyUsageOID.SERVER_AUTH
BINARY_HINT = (
    "Convert a .pfx file with `openssl pkcs12 -nodes`, and a binary one with `openssl x509 -inform "
    "der`."
)
_RSA_BITS_MIN = 2048
_CURVES = ("secp256r1", "secp384r1", "secp521r1")


def read_certificate(text: str, _values: Mapping[str, str]) -> tuple[str, str]:
    """Return the chain with its key as PEM, and a sentence about it, or raise ValueError."""
    try:
        certificates = x509.load_pem_x509_certificates(_KEY.sub("", text).encode(errors="replace"))
    except ValueError:
        raise ValueError(f"The files hold no certificate in PEM format. {BINARY_HINT}") from None
    key = _read_key(text)
    fitting = (one for one in certificates if one.public_key() == key.public_key())
    if (leaf := max(fitting, key=lambda one: one.not_valid_after_utc, default=None)) is None:
        raise ValueError("The key belongs to none of the certificates. Check the files' names.")
    names, chain = _list_names(leaf), _build_chain(leaf, certificates)
    for certificate in chain:
        _check_period(certificate, "The certificate" if certificate is leaf else "An issuer")
    parts = [certificate.public_bytes(serialization.Encoding.PEM) for certificate in chain]
    pkcs8, plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    parts.append(key.private_bytes(serialization.Encoding.PEM, pkcs8, plain))
    remark = f"It covers {join_names(names, 10)} until {leaf.not_valid_after_utc:%Y-%m-%d}."
    if len(chain) == 1 and leaf.issuer != leaf.subject:
        remark += " If your authority has sent an intermediate certificate, add that file too."
    return b"".join(parts).decode(), remark


def _read_key(text: str) -> rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey:
    if len(keys := set(_KEY.findall(text))) != 1:
        raise ValueError(
            f"The files hold {len(keys)} private keys. Name one certificate and its key, as in "
            "CERTIFICATE=shop.crt,shop.key."
        )
    try:
        key = serialization.load_pem_private_key(keys.pop().encode(), None)
    except TypeError:
        raise ValueError("The key has a password. Remove it with `openssl pkey`.") from None
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError("The key is damaged. Check it with `openssl pkey`.") from None
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= _RSA_BITS_MIN:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in _CURVES:
        return key
    raise ValueError(
        f"Browsers don't accept this key. Use RSA with {_RSA_BITS_MIN} bits, or P-256."
    )


def _list_names(leaf: x509.Certificate) -> list[str]:
    names: list[str] = []
    for extension in (one.value for one in leaf.extensions):
        if isinstance(extension, x509.SubjectAlternativeName):
            names += map(str.lower, extension.get_values_for_type(x509.DNSName))
        elif isinstance(extension, x509.ExtendedKeyUsage) and _SERVER_AUTH not in extension:
            raise ValueError("The certificate isn't for servers. Get one with serverAuth.")
    if domains := list(filter(is_domain_or_wildcard, names)):
        return domains
    raise ValueError("The certificate names no domain. Get one with a subjectAltName.")


def _build_chain(leaf: x509.Certificate, given: list[x509.Certificate]) -> list[x509.Certificate]:
    """Return the leaf and its issuers. Roots are left out, because visitors bring their own."""
    if len(set(given)) > 1 and all(one.subject != leaf.issuer for one in given):
        raise ValueError(
            f"The files lack the certificate of the issuer {leaf.issuer.rfc4514_string()!r}, but "
            "hold others. Use the chain that came with your certificate."
        )
    by_expiry = sorted(given, key=lambda one: one.not_valid_after_utc)
    by_subject = {one.subject: one for one in by_expiry if one.subject != one.issuer}
    chain = [leaf]
    while issuer := by_subject.pop(chain[-1].issuer, None):
        chain.append(issuer)
    return chain


def _check_period(certificate: x509.Certificate, subject: str) -> None:
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if not start <= datetime.now(UTC) < end:
        raise ValueError(
            f"{subject} is valid only from {start:%Y-%m-%d %H:%M} to {end:%Y-%m-%d %H:%M} UTC. "
            "Get a current one, or check your clock."
        )
