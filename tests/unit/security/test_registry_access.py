"""Tests for the passwords that the cluster's registry accepts, and the certificate it shows."""

from __future__ import annotations

import base64
from datetime import UTC, datetime

import pytest

from swarm import api
from swarm.security import certificates
from swarm.security.errors import SecurityError
from swarm.security.user_tokens import format_token, token_id_of

NOW = datetime.now(UTC)
ROOT = certificates.create_root("c", now=NOW)
CSR = certificates.create_request().csr_pem


def test_token_with_another_users_public_key_is_damaged() -> None:
    def token_with(key_der: bytes) -> str:
        pem = b"-----BEGIN %s-----\n%s-----END %s-----\n" % (
            label,
            base64.encodebytes(key_der),
            label,
        )
        return format_token(api.Credentials(key_pem=pem, certificate_pem=b"public"))

    # A private key's encoding ends with its public point, which anybody can copy.
    label, point_bytes = b"PRIVATE KEY", 64
    own, victim = (
        base64.b64decode(certificates.create_request().key_pem.split(b"-----")[2]) for _ in "ab"
    )
    assert token_id_of(token_with(own)) != token_id_of(token_with(victim))
    with pytest.raises(SecurityError, match="damaged"):
        token_id_of(token_with(own[:-point_bytes] + victim[-point_bytes:]))


def test_certificate_of_the_registry_has_no_role() -> None:
    pem = certificates.issue_registry_certificate(ROOT, CSR, hosts=["m1"], cluster_id="c", now=NOW)
    certificates.verify_chain(pem, ROOT.certificate_pem, now=NOW, name="m1")
    with pytest.raises(SecurityError, match="no role"):
        certificates.identity_of(pem)
