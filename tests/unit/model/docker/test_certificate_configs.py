"""The dashboard and swarmctl read a certificate's status from a config."""

import pytest

from swarm import api
from swarm.gateways.certificates.orders import NO_PROVIDER, Progress
from swarm.gateways.certificates.store import to_labels
from swarm.model.docker.certificate_configs import describe_certificate


@pytest.mark.parametrize(
    ("fields", "valid_until", "remark", "state"),
    [
        ({"valid_until": 2_000_000_000}, 2_000_000_000_000, "", ""),
        ({"attempts": 1}, 0, "Ordering a certificate.", "ordering"),
        ({"valid_until": 5, "error": "No DNS."}, 5000, "No DNS. Attempt 1 follows at", "failed"),
        ({"note": NO_PROVIDER}, 0, NO_PROVIDER, "failed"),
        ({"note": "It is your own."}, 0, "It is your own.", ""),
    ],
)
def test_status_of_the_certificate_service_is_understood(fields, valid_until, remark, state):
    labels = to_labels(Progress("a.x", "", **fields))
    found = describe_certificate(api.Annotations(labels=labels))
    assert (found["domain"], found["validUntil"], found["state"]) == ("a.x", valid_until, state)
    assert found["remark"].partition(" 1970")[0] == remark
