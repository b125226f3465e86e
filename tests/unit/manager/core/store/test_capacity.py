"""Tests for the limits on transaction size, store size and task count."""

import random

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store import RandomIds, Store, capacity
from swarm.manager.core.store.capacity import check_capacity
from swarm.manager.core.store.objects import wrap
from swarm.model.limits import TASKS_PER_NODE_MAX
from tests.support.cores.store import commit

IDS = RandomIds(random.Random(1).getrandbits)


def wanting(store: Store, name: str, replicas: int = 0, completions: int = 0) -> api.Transaction:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = "nginx"
    if completions:
        spec.replicated_job.total_completions = completions
    else:
        spec.replicated.replicas = replicas
    return service.create(store, spec, IDS, "")


def test_tasks_of_all_services_have_a_limit_together() -> None:
    store = Store()
    commit(store, wanting(store, "a", replicas=TASKS_PER_NODE_MAX - 10))
    assert check_capacity(store, wanting(store, "b", replicas=10)) is None
    assert "Ask for fewer replicas" in (
        check_capacity(store, wanting(store, "b", replicas=11)) or ""
    )
    job = wanting(store, "c", completions=11)
    assert "Ask for fewer replicas" in (check_capacity(store, job) or "")
    found = store.service_by_name("a")
    assert found is not None
    commit(store, objects.remove(store, api.Service, found.id, ""))
    assert store.tasks_of_specs == 0
    assert check_capacity(store, job) is None


def test_global_services_count_towards_the_limit() -> None:
    store = Store()
    commit(store, wanting(store, "a", replicas=TASKS_PER_NODE_MAX))
    revision = api.ServiceRevision(service_id="b", spec={"global_service": {}})
    transaction = api.Transaction(changes=[api.Change(create=wrap(revision))])
    assert "Ask for fewer replicas" in (check_capacity(store, transaction) or "")


def test_store_may_grow_with_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store()
    monkeypatch.setattr(capacity, "STORE_BYTES_MAX", 0)
    assert check_capacity(store, wanting(store, "a")) is not None
    commit(store, api.Transaction(changes=[api.Change(create=wrap(api.Node(id="n1")))]))
    assert check_capacity(store, wanting(store, "a")) is None


def test_full_store_accepts_only_removals(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store()
    row = api.Config(id="c1")
    row.spec.annotations.name, row.spec.data = "one", bytes(100_000)
    create = api.Transaction(changes=[api.Change(create=wrap(row))])
    monkeypatch.setattr(capacity, "STORE_BYTES_MAX", 150_000)
    assert check_capacity(store, create) is None
    commit(store, create)
    other = api.Config(id="c2")
    other.CopyFrom(row)
    other.id, other.spec.annotations.name = "c2", "two"
    said = check_capacity(store, api.Transaction(changes=[api.Change(create=wrap(other))]))
    assert "Remove services, secrets or configs first" in (said or "")
    monkeypatch.setattr(capacity, "STORE_BYTES_MAX", 0)
    removal = api.Transaction()
    removal.changes.add().delete.id = "c1"
    assert check_capacity(store, removal) is None


def test_cluster_beyond_its_limit_may_still_scale_down() -> None:
    """The limit falls when a node is removed."""
    store = Store()
    commit(store, wanting(store, "a", replicas=TASKS_PER_NODE_MAX + 10))
    (row,) = store.services()
    for replicas, fits in ((9, True), (10, True), (11, False)):
        revision = api.ServiceRevision(service_id=row.id)
        revision.spec.replicated.replicas = TASKS_PER_NODE_MAX + replicas
        transaction = api.Transaction(changes=[api.Change(create=wrap(revision))])
        assert (check_capacity(store, transaction) is None) == fits
