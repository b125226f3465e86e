"""A service on every node of a lab, which the tests of faults keep calling."""

from __future__ import annotations

from contextlib import suppress

from tests.support.networks.lab import Lab
from tests.support.networks.settings import FULL_SIZE
from tests.support.networks.traffic import (
    Outcome,
    Target,
    list_published,
    wait_until_balanced,
)
from tests.support.waiting import WAIT_S, until

REQUESTS_PER_S = 200 if FULL_SIZE else 50
# A busy machine may need this long to restart swarmd. Lookups on that node wait meanwhile.
RESTART_S = 45.0


def start_web(lab: Lab) -> tuple[list[Target], list[Target]]:
    """Start a task of `web` on each node. Return the ways to it by name and by published port.

    The tasks that call `web` by name run on the managers.
    """
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--replicas 5 --network front -p 8080:80 --update-monitor 1s")
    lab.create_service("caller", "--mode global --network front --constraint node.role==manager")
    by_name = [Target(caller, "web") for caller in lab.wait_for_tasks("caller", 3)]
    published = list_published(lab)
    wait_until_balanced(by_name + published, lab.wait_for_tasks("web", 5))
    return by_name, published


def list_failures(outcomes: list[Outcome]) -> list[Outcome]:
    failures = [outcome for outcome in outcomes if outcome.error]
    slowest_s = max(outcome.duration_s for outcome in outcomes)
    print(
        f"{len(failures)} of {len(outcomes)} requests failed. The slowest took {slowest_s:.2f} s."
    )
    return failures


def wait_until_healthy(lab: Lab) -> None:
    """Wait until all agents answer, and `network doctor` finds their routers as they should be."""
    lab.wait_for_nodes()
    with suppress(AssertionError):
        until(lambda: not lab.swarmctl("network doctor >&2 || echo faults"), WAIT_S)
        return
    lab.swarmctl("network doctor")
