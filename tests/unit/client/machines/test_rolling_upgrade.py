"""An upgrade skips no release, stops at a stack that it may have broken, and awaits the leader."""

from collections.abc import Iterator
from itertools import chain, repeat
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.client.machines import rolling_upgrade, software, steps
from swarm.client.machines.rolling_upgrade import RollingUpgrade
from swarm.client.machines.steps import StepError
from swarm.model.cluster.features import FEATURE_LEVEL, PEER_LEVEL_MIN

BROKEN = {"shop": "web keeps failing"}


def ready_worker(name: str, version: str, level: int = FEATURE_LEVEL) -> api.NodeView:
    description = {"hostname": name, "engine": {"engine_version": version, "feature_level": level}}
    node = api.Node(id=name, description=description, spec={"role": api.NODE_ROLE_WORKER})
    node.status.state = api.NODE_STATE_READY
    return api.NodeView(node=node)


@pytest.fixture(autouse=True)
def _be_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(software, "find_version", lambda: "1.2.0")
    monkeypatch.setattr(steps, "_POLL_S", 0)


def begin(*nodes: api.NodeView, levels: Iterator[int] | None = None) -> RollingUpgrade:
    client, operator = Mock(), Mock()
    client.nodes.list.return_value, client.transfers.list.return_value = nodes, []
    client.cluster.get = lambda: Mock(cluster=api.Cluster(feature_level=next(levels or iter(()))))
    operator.survey.return_value = [], []
    operator.run = lambda machines, step: step(*machines) and []
    return RollingUpgrade(client, [], operator)


@pytest.fixture
def resume(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Return a function that upgrades the second of two nodes. Its `switch` records restarts."""

    def run(answers: Iterator[dict[str, str]], *, force=False) -> None:
        monkeypatch.setattr(rolling_upgrade, "list_broken_stacks", lambda _: next(answers))
        upgrade = begin(ready_worker("a", "1.2.0"), ready_worker("b", "1.1.0"))
        upgrade._machine_by_node_id["b"] = Mock()
        upgrade.switch_nodes("", force=force)

    resumed = Mock(side_effect=run)
    monkeypatch.setattr(RollingUpgrade, "_switch_node", resumed.switch)
    return resumed


def test_stack_that_recovers_only_delays_the_upgrade(resume: Mock) -> None:
    resume(chain([BROKEN] * 3, repeat({})))
    assert resume.switch.call_count == 1


def test_broken_stack_stops_the_upgrade_unless_forced(resume: Mock, monkeypatch) -> None:
    monkeypatch.setattr(rolling_upgrade, "HANG_TIMEOUT_S", -1)
    with pytest.raises(StepError, match=r"(?s)may have broken stack shop \(web keeps.*add --force"):
        resume(repeat(BROKEN))
    assert resume.switch.call_count == 0
    resume(repeat(BROKEN), force=True)
    assert resume.switch.call_count == 1


@pytest.mark.parametrize(
    ("version", "level"), [("1.0.0", FEATURE_LEVEL), ("1.1.0", PEER_LEVEL_MIN - 1)]
)
def test_skipped_release_is_refused_with_its_steps(version: str, level: int) -> None:
    with pytest.raises(StepError, match=r"(?s)^a: .* would skip a release.*stop swarmd on all"):
        begin(ready_worker("a", version, level)).find_machines()


def test_upgrade_fails_unless_the_leader_raises_the_level(monkeypatch) -> None:
    node, old = ready_worker("a", "1.2.0"), FEATURE_LEVEL - 1
    begin(node, levels=chain([old] * 3, repeat(FEATURE_LEVEL))).await_feature_level()
    monkeypatch.setattr(rolling_upgrade, "_LEVEL_TIMEOUT_S", -1)
    with pytest.raises(StepError, match="haven't converted the cluster's data"):
        begin(node, levels=repeat(old)).await_feature_level()


def test_level_is_not_awaited_while_an_old_node_is_down() -> None:
    node = ready_worker("a", "1.1.0", FEATURE_LEVEL - 1)
    node.node.status.state = api.NODE_STATE_DOWN
    begin(node).await_feature_level()
