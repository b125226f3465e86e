"""A cluster's root certificate, and certificates that its authority never issues."""

from collections.abc import Callable
from datetime import datetime

import pytest
from cryptography import x509

from swarm.security import certificates


@pytest.fixture(scope="module")
def root(request: pytest.FixtureRequest) -> certificates.KeyPair:
    """Return the root of the cluster c1, created at the test module's `NOW`."""
    return certificates.create_root("c1", now=request.module.NOW)


@pytest.fixture
def issue_server_only() -> Callable[..., bytes]:
    """Return a function that issues a server certificate without a role."""

    def issue(
        root: certificates.KeyPair,
        csr_pem: bytes,
        *,
        hosts: list[str],
        cluster_id: str,
        now: datetime,
    ) -> bytes:
        return certificates._issue_certificate(
            root,
            csr_pem,
            subject=certificates._make_subject(
                common_name="swarm-manager", unit="no-role", cluster_id=cluster_id
            ),
            names=[x509.DNSName(name) for name in ("swarm-manager", *hosts)],
            usages=[certificates._SERVER],
            now=now,
            lifetime=certificates.NODE_LIFETIME,
        )

    return issue
