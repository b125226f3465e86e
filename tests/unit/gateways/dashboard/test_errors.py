"""The errors that the dashboard rewords keep their type on the way from a manager."""

import pytest

from swarm.client import SwarmError
from swarm.client.channel import CallError
from swarm.client.connection import from_rpc_error
from swarm.client.errors import OutdatedPlanError, UnavailableError
from swarm.manager.api.calls.interceptor import status_of
from swarm.manager.core.errors import ChangedSincePlan, InvalidRequest
from swarm.manager.errors import Unavailable


@pytest.mark.parametrize(
    ("raised", "received"),
    [
        (ChangedSincePlan("service", "web", 2, 1), OutdatedPlanError),
        (Unavailable("this manager is stopping"), UnavailableError),
        (InvalidRequest("service web has changed since --check-index"), SwarmError),
    ],
)
def test_client_error_has_the_type_of_its_cause(raised: Exception, received: type) -> None:
    code, text = status_of(raised, "UpdateService")
    assert type(from_rpc_error(CallError(code, text))) is received
