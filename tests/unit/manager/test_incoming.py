"""Tests that a manager checks a request's size before it parses the request."""

import pytest

from swarm.manager.api.incoming import check_request, safe_parser
from swarm.manager.core.validate import InvalidRequest
from swarm.model.limits import REQUEST_BYTES_MAX

TOO_LARGE = bytes(REQUEST_BYTES_MAX + 1)


@pytest.mark.parametrize("name", ["Control/DeployStack", "Daemon/Init", "Dispatcher/Session"])
def test_large_request_is_rejected_without_parsing(name: str) -> None:
    method = f"/swarm.api.v1.{name}"
    parse = safe_parser(lambda _: pytest.fail("the request was parsed"), method)
    with pytest.raises(InvalidRequest, match="At most 4 MiB"):
        check_request(parse(TOO_LARGE), method)


def test_raft_message_can_be_larger_than_a_request() -> None:
    assert safe_parser(len, "/swarm.api.v1.Raft/Stream")(TOO_LARGE) == len(TOO_LARGE)
