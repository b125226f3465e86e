"""Tests for the error messages about clock skew, using real TLS handshakes."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import grpc
import pytest

from swarm.security import clocks
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_root,
)
from tests.support.bundles import issue_bundle
from tests.support.waiting import WAIT_S

NOW = datetime.now(UTC)
ROOT = create_root("c1", now=NOW - timedelta(days=400))


@contextmanager
def manager(issued_at: datetime = NOW) -> Iterator[tuple[str, KeyPair]]:
    """Run a manager's TLS listener, and yield its address and certificate."""
    bundle = issue_bundle(ROOT, Role.MANAGER, "c1", now=issued_at)
    pair = KeyPair(bundle.certificate_pem, bundle.key_pem)
    credentials = grpc.ssl_server_credentials(
        [(pair.key_pem, pair.certificate_pem)], ROOT.certificate_pem, require_client_auth=True
    )
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_secure_port("127.0.0.1:0", credentials)
    server.start()
    yield f"127.0.0.1:{port}", pair
    server.stop(None).wait()


def failure_at(target: str, pair: KeyPair) -> str:
    """Return gRPC's error text for a failing call to the target."""
    credentials = grpc.ssl_channel_credentials(
        ROOT.certificate_pem, pair.key_pem, pair.certificate_pem
    )
    options = [("grpc.ssl_target_name_override", "swarm-manager")]
    with (
        grpc.secure_channel(target, credentials, options=options) as channel,
        pytest.raises(grpc.RpcError) as caught,
    ):
        channel.unary_unary("/a/b")(b"", timeout=WAIT_S)
    return str(caught.value.details())


@pytest.mark.parametrize(
    ("issued_days_ago", "lead", "text"),
    [
        (-2, timedelta(hours=-3), "3 hours behind"),
        (-2, timedelta(days=-2), "2 days behind"),
        (200, timedelta(days=100), "3 months ahead of"),
    ],
)
def test_error_names_clock_and_difference(issued_days_ago: int, lead: timedelta, text: str) -> None:
    with manager(NOW - timedelta(days=issued_days_ago)) as (target, pair):
        details = failure_at(target, pair)
    now = datetime.now(UTC)  # The manager reports the real time, and NOW may be long ago.
    with manager() as (target, _):
        problem = clocks.clock_problem(target, details, now=now + lead)
        assert problem == f"this machine's clock is {text} that of {target}"
        assert not clocks.clock_problem(target, details, now=now), "the clocks agree"
        assert not clocks.clock_problem(target, "Connection refused", now=now + lead)
    assert not clocks.clock_problem(target, details, now=now + lead), "nobody listens there"


def test_random_time_of_another_tls_library_is_no_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "_server_time", lambda *_: datetime(2099, 1, 1, tzinfo=UTC))
    with manager() as (target, pair):
        port = int(target.rpartition(":")[2])
        lead = clocks.clock_lead("127.0.0.1", port, pair.certificate_pem, now=NOW)
    assert lead == timedelta()
