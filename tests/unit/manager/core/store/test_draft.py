"""Tests that a draft reads like the store after its commit, and for grouping and batching."""

from random import Random
from typing import Any

import pytest

from swarm import api
from swarm.manager.core.store import Draft, Store, StoreObject, precondition, table_of
from swarm.model.services.tasks import slot_key
from tests.support.sweeps import sample

BUCKETS = ("tasks_unassigned", "nodes_not_ready")


def commit(store: Store, *transactions: api.Transaction) -> list[int]:
    payload = api.LogPayload(proposed_at_ns=10**18, transactions=transactions)
    results = store.apply(store.applied_index + 1, 1, payload).results
    store.check()
    return [result.code for result in results]


def store_with(*objects: StoreObject) -> Store:
    store = Store(check_mutation=True)
    draft = Draft(store)
    for obj in objects:
        draft.create(obj)
    assert set(commit(store, *draft.transactions())) <= {api.RESULT_OK}
    return store


def task(task_id: str, **fields: Any) -> api.Task:
    return api.Task(id=task_id, service_id="s", revision=1, desired_state=512, **fields)


def some_change(draft: Draft, rng: Random) -> None:
    n = rng.randrange(4)
    obj: StoreObject
    match rng.choice("tttnsr"):
        case "t":
            obj = api.Task(
                id=f"t{rng.randrange(10)}",
                service_id=f"s{n}",
                slot=rng.randrange(3),
                node_id=rng.choice(("", "n0", "n1")),
                revision=rng.randint(1, 2),
                desired_state=rng.choice((384, 512, 640, 800)),
            )
            obj.status.state = rng.choice((0, 192, 512, 704))
            present = draft.task(obj.id)
        case "n":
            obj = api.Node(id=f"n{n}")
            obj.description.hostname = rng.choice("ab")
            obj.status.state = rng.randrange(4)
            present = draft.node(obj.id)
        case "s":
            ports = [api.PortConfig(published_port=80 + n)] if rng.random() < 0.5 else []
            obj = api.Service(id=f"s{n}", name=f"name{n}", revision=1, task_revision=1, ports=ports)
            present = draft.service(obj.id)
        case _:
            number = rng.randint(1, 25)
            obj = api.ServiceRevision(id=f"s{n}.{number}", service_id=f"s{n}", revision=number)
            present = draft.revision_row(f"s{n}", number)
    if present is None:
        draft.create(obj)
    elif rng.random() < 0.3:
        draft.delete(table_of(obj), obj.id)
    else:
        draft.replace(obj)


def shown(view: Any) -> dict[str, Any]:
    """Return the results of all the view's queries, ignoring metadata and order."""

    def bare(rows: Any) -> list[Any]:
        found: list[Any] = []
        for row in rows:
            copy = type(row)()
            copy.CopyFrom(row)
            copy.ClearField("meta")
            found.append(copy)
        return sorted(found, key=lambda row: row.id)

    services = [f"s{n}" for n in range(4)]
    named = {n: view.service_by_name(f"name{n}") for n in range(4)}
    return {
        "rows": [bare(view.nodes()), bare(view.services()), bare(view.tasks())],
        "of service": [bare(view.tasks_of_service(s)) for s in services],
        "of node": [bare(view.tasks_of_node(n)) for n in ("n0", "n1")],
        "of slot": [
            bare(view.tasks_of_slot(s, slot, node))
            for s in services
            for slot in range(3)
            for node in ("", "n0", "n1")
        ],
        "revisions": [list(view.revisions_of_service(s)) for s in services],
        "uses": [view.revision_uses(s, r) for s in services for r in (1, 2)],
        "names": {n: found.id for n, found in named.items() if found is not None},
        "hostnames": [bare(view.nodes_by_hostname(h)) for h in "ab"],
        "ports": [sorted(view.port_holders(mode, 0, 80 + n)) for n in range(4) for mode in (0, 1)],
        "buckets": [bare(getattr(view, name)()) for name in BUCKETS],
        "prune": sorted(view.services_to_prune()),
        "ids": [
            view.ids_with_prefix(table, prefix, limit)
            for table, prefix in (
                (api.TABLE_TASK, "t"),
                (api.TABLE_NODE, "n"),
                (api.TABLE_SERVICE, "s"),
                (api.TABLE_SERVICE_REVISION, "s1."),
            )
            for limit in (2, 99)
        ],
    }


@pytest.mark.parametrize("seed", sample(range(60)))
def test_draft_matches_the_store_after_it_is_applied(seed: int) -> None:
    rng = Random(seed)
    store = store_with(api.Cluster(id="c", spec={"task_history_limit": seed % 3 - 1}))
    for _ in range(5):
        draft = Draft(store)
        for _ in range(rng.randrange(30)):
            some_change(draft, rng)
        if seed % 2:
            draft.undo_changes(lambda row: row.id.endswith("1"))
            assert not any(change.row.id.endswith("1") for change in draft.changes())
        before = shown(draft)
        over_draft = Draft(draft)
        assert shown(over_draft) == before
        assert set(commit(store, *draft.transactions())) <= {api.RESULT_OK}
        assert shown(store) == before
        # A new draft over the updated store has no changes.
        assert not Draft(store).changes()


def test_changes_of_one_object_are_one_change() -> None:
    store = store_with(task("t1", slot=1))
    draft = Draft(store)
    draft.replace(task("t1", slot=1, node_id="n1"))
    draft.replace(task("t1", slot=1, node_id="n2"))
    (transaction,) = draft.transactions()
    (change,) = transaction.changes
    assert change.replace.task.node_id == "n2"
    current = store.task("t1")
    assert current is not None
    assert change.expected_version == current.meta.version
    assert [(c.old.node_id, c.new.node_id) for c in draft.changes()] == [("", "n2")]


def test_create_then_delete_is_no_change() -> None:
    draft = Draft(Store())
    draft.create(task("t1", slot=1))
    assert draft.changes()
    draft.delete(api.TABLE_TASK, "t1")
    assert not draft.changes()
    assert draft.transactions() == []


def test_deleted_and_created_again_is_a_replacement() -> None:
    draft = Draft(store_with(task("t1", slot=1)))
    draft.delete(api.TABLE_TASK, "t1")
    draft.create(task("t1", slot=2))
    (transaction,) = draft.transactions()
    assert [c.WhichOneof("operation") for c in transaction.changes] == ["replace"]


def test_impossible_changes_are_rejected_immediately() -> None:
    draft = Draft(store_with(task("t1", slot=1)))
    with pytest.raises(ValueError, match="task t1 already exists"):
        draft.create(task("t1"))
    with pytest.raises(ValueError, match="task t2 doesn't exist"):
        draft.replace(task("t2"))
    with pytest.raises(ValueError, match="node n doesn't exist"):
        draft.delete(api.TABLE_NODE, "n")


def test_group_is_one_transaction_with_its_preconditions() -> None:
    service = api.Service(id="s", name="web", revision=1, task_revision=1)
    store = store_with(service, task("t1", slot=1), task("t2", slot=2))
    stored = store.service("s")
    assert stored is not None
    draft = Draft(store)
    for old, new in (("t1", "t3"), ("t2", "t4")):
        replaced = task(new, slot=int(old[1]))
        with draft.group(slot_key(replaced), [precondition(stored)]):
            draft.delete(api.TABLE_TASK, old)
            draft.create(replaced)
    one, two = draft.transactions(who="reconciler")
    assert [len(tx.changes) for tx in (one, two)] == [2, 2]
    assert all(precondition(stored) in tx.preconditions for tx in (one, two))

    # A concurrent service update must reject the changes to both slots.
    update = Draft(store)
    update.replace(api.Service(id="s", name="web", revision=2, task_revision=2))
    assert commit(store, *update.transactions()) == [api.RESULT_OK]
    assert commit(store, one, two) == [api.RESULT_VERSION, api.RESULT_VERSION]
    assert sorted(t.id for t in store.tasks()) == ["t1", "t2"]


def test_rejected_transaction_keeps_task_order_of_slot() -> None:
    """The order matters because the newest task decides whether the slot is restarted."""
    for changed in ("t2", "t3"):
        store = store_with(*(task(f"t{number}", slot=1) for number in (1, 2, 3)))
        draft = Draft(store)
        with draft.group("slot"):
            draft.delete(api.TABLE_TASK, "t1")
            draft.delete(api.TABLE_TASK, "t2")
            draft.replace(task("t3", slot=1, node_id="n"))
        meanwhile = Draft(store)
        meanwhile.replace(task(changed, slot=1, node_id="m"))
        commit(store, *meanwhile.transactions())
        assert commit(store, *draft.transactions()) == [api.RESULT_VERSION]
        assert [t.id for t in store.tasks_of_slot("s", 1)] == ["t1", "t2", "t3"]


def test_groups_that_change_the_same_object_become_one() -> None:
    draft = Draft(store_with(task("t1", slot=1)))
    with draft.group("a"):
        draft.replace(task("t1", slot=1, node_id="n1"))
        draft.create(task("t2", slot=2))
    with draft.group("b"):
        draft.create(task("t3", slot=3))
        draft.replace(task("t1", slot=1, node_id="n2"))
    with draft.group("a"):
        draft.create(task("t4", slot=4))
    (transaction,) = draft.transactions()
    assert len(transaction.changes) == 4


def test_task_isnt_stored_without_the_revision_that_another_group_creates() -> None:
    store = store_with(task("t1", slot=1))
    draft = Draft(store)
    with draft.group("slot that rolls back"):
        draft.replace(task("t1", slot=1, node_id="n1"))
        draft.create(api.ServiceRevision(id="s.2", service_id="s", revision=2))
    for key, revision in (("t2", 2), ("t3", 1)):
        with draft.group(key):
            draft.create(api.Task(id=key, service_id="s", slot=int(key[1]), revision=revision))
    meanwhile = Draft(store)
    meanwhile.replace(task("t1", slot=1, node_id="n2"))
    commit(store, *meanwhile.transactions())
    assert commit(store, *draft.transactions()) == [api.RESULT_VERSION, api.RESULT_OK]
    assert sorted(one.id for one in store.tasks()) == ["t1", "t3"]


def test_change_to_a_precondition_of_others_comes_last() -> None:
    store = store_with(api.Service(id="s", name="web", revision=1, task_revision=1))
    stored = store.service("s")
    assert stored is not None
    draft = Draft(store)
    draft.replace(api.Service(id="s", name="web", revision=2, task_revision=1))
    with draft.group("slot", [precondition(stored)]):
        draft.create(task("t1", slot=1))
    assert commit(store, *draft.transactions()) == [api.RESULT_OK, api.RESULT_OK]
    assert store.task("t1") is not None


def test_pieces_hold_whole_groups_within_the_limits() -> None:
    draft = Draft(Store())
    for slot in range(1, 10):
        with draft.group(slot):
            draft.create(task(f"a{slot}", slot=slot))
            draft.create(task(f"b{slot}", slot=slot))
    pieces = draft.split(max_changes=5)
    assert [len(piece) for piece in pieces] == [2, 2, 2, 2, 1]
    assert all(len(tx.changes) == 2 for piece in pieces for tx in piece)
    size = draft.transactions()[0].ByteSize()
    assert [len(piece) for piece in draft.split(max_bytes=3 * size)] == [3, 3, 3]
    assert [len(piece) for piece in draft.split(max_bytes=1)] == [1] * 9
    assert len(draft.split()) == 1


def test_transferred_port_and_name_stay_with_new_owner() -> None:
    port = api.PortConfig(published_port=80)
    store = store_with(
        api.Service(id="s1", name="web", ports=[port]), api.Service(id="s2", name="b")
    )
    draft = Draft(store)
    draft.replace(api.Service(id="s2", name="web", ports=[port]))
    draft.replace(api.Service(id="s1", name="old"))
    named = draft.service_by_name("web")
    assert named is not None
    assert (list(draft.port_holders(0, 0, 80)), named.id) == (["s2"], "s2")
    draft.delete(api.TABLE_SERVICE, "s2")
    assert (list(draft.port_holders(0, 0, 80)), draft.service_by_name("web")) == ([], None)


def test_undo_keeps_the_other_changes() -> None:
    draft = Draft(store_with(api.Cluster(id="c"), task("t")))
    draft.replace(api.Cluster(id="c", incarnation=2))
    draft.delete(api.TABLE_TASK, "t")
    draft.undo_changes(lambda row: row.id == "t")
    assert (draft.cluster().incarnation, len(draft.tasks_of_service("s"))) == (2, 1)


def test_merged_groups_keep_the_preconditions_of_both() -> None:
    store = store_with(api.Node(id="a"), api.Node(id="b"), task("t"))
    draft = Draft(store)
    for node in store.nodes():
        with draft.group(node.id, [precondition(node)]):
            draft.replace(task("t", node_id=node.id))
    (transaction,) = draft.transactions()
    assert [required.id for required in transaction.preconditions] == ["a", "b"]
