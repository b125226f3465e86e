"""The dashboard and swarmctl read a certificate's status from a config."""

import pytest

from swarm import api
from swarm.gateways.certificates.orders import Progress
from swarm.gateways.certificates.store import _describe
from swarm.model.docker.certificate_configs import describe_certificate


@pytest.mark.parametrize(
    ("fields", "valid_until", "remark"),
    [
        ({"valid_until": 2_000_000_000}, 2_000_000_000_000, ""),
        ({"attempts": 1}, 0, "Ordering a certificate."),
        ({"valid_until": 5, "error": "No DNS."}, 5000, "No DNS. Attempt 1 follows at"),
    ],
)
def test_status_of_the_certificate_service_is_understood(fields, valid_until, remark):
    labels = {"swarm.certificate": "a.x", "status": _describe(Progress("a.x", "", **fields))}
    found = describe_certificate(api.Annotations(labels=labels))
    assert (found["domain"], found["validUntil"]) == ("a.x", valid_until)
    assert found["remark"].partition(" 1970")[0] == remark
