"""A standby publishes the age of its copies."""

import time
from types import SimpleNamespace

from prometheus_client.parser import text_string_to_metric_families

from swarm import api
from swarm.model.time.durations import NS_PER_SECOND
from swarm.worker.metrics import AgentMetrics
from tests.support.fakes.runtime import FakeRuntime


async def test_only_complete_copies_of_a_standby_have_an_age(monkeypatch) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: 100 * NS_PER_SECOND)
    standby_by_dataset = {"copied": "here", "empty": "here", "own": "there"}
    pairs = {
        key: api.StandbyPair(owner={"name": "shop"}, standby={"node_id": node_id})
        for key, node_id in standby_by_dataset.items()
    }
    copy = api.StandbyCopy(taken_at_ns=96 * NS_PER_SECOND)
    agent = SimpleNamespace(tasks={}, pairs=pairs, copies={"copied": copy, "own": copy})
    page = await AgentMetrics(agent, "here", FakeRuntime())._encode("text")
    families = {one.name: one for one in text_string_to_metric_families(page.decode())}
    (sample,) = families["swarm_standby_copy_age_seconds"].samples
    assert (sample.labels, sample.value) == ({"owner": "shop", "dataset_id": "copied"}, 4)
