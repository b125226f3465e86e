"""An upgrade that is resumed first makes sure that the new version has broken no stack."""

from collections.abc import Iterator
from itertools import chain, repeat
from unittest.mock import Mock

import click
import pytest

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.machines import upgrade
from swarm.client.machines import software

BROKEN = {"shop": "web keeps failing"}


def ready_worker(name: str, version: str) -> api.NodeView:
    description = {"hostname": name, "engine": {"engine_version": version}}
    node = api.Node(id=name, description=description, spec={"role": api.NODE_ROLE_WORKER})
    node.status.state = api.NODE_STATE_READY
    return api.NodeView(node=node)


@pytest.fixture
def resume(monkeypatch: pytest.MonkeyPatch) -> Iterator[Mock]:
    """Yield a function that upgrades the second of two nodes. Its `switch` records the restarts."""
    session = Mock()
    session.client.nodes.list.return_value = [ready_worker("a", "2"), ready_worker("b", "1")]
    session.client.transfers.list.return_value = []

    def run(answers: Iterator[dict[str, str]], *, force=False) -> None:
        monkeypatch.setattr(upgrade, "list_broken_stacks", lambda _: next(answers))
        steps = upgrade._Upgrade(session, [])
        steps._machine_by_node_id["b"] = Mock()
        steps.switch_nodes("", force=force)

    resumed = Mock(side_effect=run)
    monkeypatch.setattr(software, "find_version", lambda: "2")
    monkeypatch.setattr(upgrade._Upgrade, "_switch_node", resumed.switch)
    monkeypatch.setattr(upgrade, "POLL_S", 0)
    with click.Context(click.Command("upgrade")):
        yield resumed


def test_stack_that_recovers_only_delays_the_upgrade(resume: Mock) -> None:
    resume(chain([BROKEN] * 3, repeat({})))
    assert resume.switch.call_count == 1


def test_broken_stack_stops_the_upgrade_unless_forced(resume: Mock, monkeypatch) -> None:
    monkeypatch.setattr(upgrade, "HANG_TIMEOUT_S", -1)
    with pytest.raises(CliError, match=r"(?s)may have broken stack shop \(web keeps.*add --force"):
        resume(repeat(BROKEN))
    assert resume.switch.call_count == 0
    resume(repeat(BROKEN), force=True)
    assert resume.switch.call_count == 1
