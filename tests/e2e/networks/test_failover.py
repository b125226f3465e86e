"""Requests keep succeeding while the leader is lost."""

from tests.support.networks.lab import Lab
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import send_traffic, wait_for_more
from tests.support.networks.web import (
    REQUESTS_PER_S,
    RESTART_S,
    list_failures,
    start_web,
    wait_until_healthy,
)

pytestmark = runs_on("oci")


def test_killed_leader_fails_no_request(lab: Lab) -> None:
    by_name, published = start_web(lab)

    with send_traffic(by_name + published, REQUESTS_PER_S, RESTART_S) as outcomes:
        wait_for_more(outcomes, REQUESTS_PER_S)
        lab.find_leader().restart_swarmd(lab.runtime)
        wait_until_healthy(lab)
        wait_for_more(outcomes, REQUESTS_PER_S)

    assert not list_failures(outcomes)
