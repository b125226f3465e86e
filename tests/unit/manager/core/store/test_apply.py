"""Tests for applying log entries: terms, retries, versions, unique keys, statuses, members."""

import pytest

from swarm import api
from swarm.client.connection import DEADLINE_S
from swarm.manager.core.store import Applied, Store, StoreObject
from swarm.manager.core.store.capacity import check_capacity
from swarm.manager.core.store.changes import VERSIONS_KEPT_MAX
from swarm.manager.core.store.objects import UnknownOperation, deletion_of, wrap
from swarm.manager.core.store.results import REMEMBERED_MAX, REMEMBERED_NS, STEP_NS_MAX
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.limits import TRANSACTION_BYTES_MAX
from swarm.model.messages import copy_with

# An encoded protobuf field with an unknown number, as a newer version might write it.
NEWER_FIELD = b"\xf2\x7f\x00"

NOW = 10**18
ADDRESS = api.NetworkAddress(address="10.0.0.2/24")


def create(*objects: StoreObject, request_id: str = "") -> api.Transaction:
    changes = [api.Change(create=wrap(obj)) for obj in objects]
    return api.Transaction(request_id=request_id, changes=changes)


def replace(obj: StoreObject, version: int) -> api.Transaction:
    return api.Transaction(changes=[api.Change(replace=wrap(obj), expected_version=version)])


def apply(store: Store, *transactions: api.Transaction, at_ns: int = NOW, only: int = 0) -> Applied:
    payload = api.LogPayload(proposed_at_ns=at_ns, only_in_term=only, transactions=transactions)
    return store.apply(store.applied_index + 1, 7, payload)


def codes(applied: Applied) -> list[int]:
    return [result.code for result in applied.results]


def service(key: str, name: str, *ports: api.PortConfig) -> api.Service:
    return api.Service(id=key, name=name, revision=1, task_revision=1, ports=ports)


def test_transaction_from_another_term_has_no_effect() -> None:
    store = Store()
    applied = apply(
        store, create(api.Node(id="n1"), request_id="r"), create(api.Node(id="n2")), only=6
    )
    assert codes(applied) == [api.RESULT_STALE_TERM] * 2
    assert (applied.changes, store.store_version, store.request_result("r")) == ((), 0, None)
    assert codes(apply(store, create(api.Node(id="n1")), only=7)) == [api.RESULT_OK]


def test_repeated_request_gets_first_result_without_effect() -> None:
    store = Store()
    first = apply(store, create(api.Node(id="n1"), request_id="r"), create(api.Node(id="n2")))
    again = apply(store, create(api.Node(id="n3"), request_id="r"))
    assert list(again.results) == [first.results[0]] == [store.request_result("r")]
    assert again.results[0].store_version == 1
    assert (list(again.changes), store.node("n3")) == ([], None)


def test_a_refused_request_stays_refused() -> None:
    store = Store()
    apply(store, create(api.Node(id="n1")))
    assert codes(apply(store, create(api.Node(id="n1"), request_id="r"))) == [api.RESULT_EXISTS]
    apply(
        store,
        api.Transaction(changes=[api.Change(delete=api.Deletion(table=api.TABLE_NODE, id="n1"))]),
    )
    assert codes(apply(store, create(api.Node(id="n1"), request_id="r"))) == [api.RESULT_EXISTS]
    assert store.node("n1") is None


def test_a_request_twice_in_one_entry_is_done_once() -> None:
    store = Store()
    applied = apply(
        store, create(api.Node(id="n1"), request_id="r"), create(api.Node(id="n2"), request_id="r")
    )
    assert codes(applied) == [api.RESULT_OK, api.RESULT_OK]
    assert [node.id for node in store.nodes()] == ["n1"]


def test_requests_are_forgotten_by_age() -> None:
    store = Store()
    apply(store, create(api.Node(id="n1"), request_id="r"))
    _requests_over(store, REMEMBERED_NS)
    assert store.request_result("r") is not None
    apply(store, at_ns=NOW + REMEMBERED_NS + 1)
    assert store.request_result("r") is None


def test_a_leader_whose_clock_is_ahead_forgets_nothing() -> None:
    store = Store()
    apply(store, create(api.Node(id="n1"), request_id="r"))
    apply(store, api.Transaction(request_id="s"), at_ns=NOW + 10 * REMEMBERED_NS)
    assert store.request_result("r") is not None


def _requests_over(store: Store, duration_ns: int) -> None:
    """Apply one request per second, because the expiry clock advances at most 1 s per request."""
    for after_ns in range(STEP_NS_MAX, duration_ns + 1, STEP_NS_MAX):
        apply(store, api.Transaction(request_id=f"+{after_ns}"), at_ns=NOW + after_ns)


def test_requests_are_remembered_while_clients_retry() -> None:
    """Otherwise the retry of a successful request fails with "already exists" or "not found"."""
    writes_a_second = 1_600
    assert writes_a_second * DEADLINE_S < REMEMBERED_MAX


def test_requests_are_forgotten_by_number() -> None:
    store = Store()
    requests = [api.Transaction(request_id=f"r{n}") for n in range(REMEMBERED_MAX + 1)]
    apply(store, *requests)
    assert store.request_result("r0") is None
    assert store.request_result("r1") is not None
    assert store.request_result(f"r{REMEMBERED_MAX}") is not None


def test_clock_skew_keeps_restored_and_running_stores_equal() -> None:
    store = Store()
    apply(store, api.Transaction(request_id="a"))
    apply(store, at_ns=NOW + 10)
    restored = Store.restore(store.snapshot(2, 7, api.ConfState()).pieces())
    for each in (store, restored):
        apply(each, api.Transaction(request_id="b"), at_ns=NOW - 5)
        _requests_over(each, REMEMBERED_NS)
        apply(each, at_ns=NOW + REMEMBERED_NS + 1)
    pieces = [
        [p.SerializeToString() for p in s.snapshot(1, 1, api.ConfState()).pieces()]
        for s in (store, restored)
    ]
    assert pieces[0] == pieces[1]


def test_transaction_is_atomic() -> None:
    store = Store(check_mutation=True)
    apply(store, create(service("s1", "web")))
    applied = apply(
        store,
        create(api.Node(id="n1"), api.Task(id="t1", service_id="s1"), service("s2", "web")),
        create(api.Node(id="n2")),
    )
    assert codes(applied) == [api.RESULT_NAME_TAKEN, api.RESULT_OK]
    assert [change.new and change.new.id for change in applied.changes] == ["n2"]
    assert (list(store.tasks()), store.store_version) == ([], 2)
    store.check()


def test_refused_deletion_keeps_the_order_of_tasks() -> None:
    store = Store()
    apply(store, *[create(api.Task(id=key, service_id="s", slot=1)) for key in ("old", "new")])
    deletion = api.Change(delete=api.Deletion(table=api.TABLE_TASK, id="old"))
    missing = [
        api.Change(replace=wrap(api.Task(id="new")), expected_version=99),
        api.Change(delete=api.Deletion(table=api.TABLE_NODE, id="n9")),
        api.Change(delete=api.Deletion(table=api.TABLE_TASK, id="t9")),
    ]
    for refused in missing:
        (result,) = apply(store, api.Transaction(changes=[deletion, refused])).results
        assert result.code in (api.RESULT_VERSION, api.RESULT_NOT_FOUND)
        assert [task.id for task in store.tasks_of_slot("s", 1)] == ["old", "new"]
        assert [task.id for task in store.tasks()] == ["old", "new"]


def test_versions_and_times_come_from_the_log_entry() -> None:
    store = Store()
    apply(store, create(api.Node(id="n1")))
    apply(store, replace(api.Node(id="n1"), 1), at_ns=NOW + 5)
    node = store.node("n1")
    assert node is not None
    assert (node.meta.version, node.meta.created_at_ns) == (2, NOW)
    assert node.meta.updated_at_ns == NOW + 5
    stale = apply(store, replace(api.Node(id="n1"), 1))
    assert codes(stale) == [api.RESULT_VERSION]
    assert "update out of sequence" in stale.results[0].message
    assert codes(apply(store, replace(api.Node(id="n1"), 0))) == [api.RESULT_VERSION]
    assert codes(apply(store, create(api.Node(id="n1")))) == [api.RESULT_EXISTS]


def test_deletion_without_a_version_matches_any_version() -> None:
    store = Store()
    apply(store, create(service("s1", "web")))
    deletion = api.Deletion(table=api.TABLE_SERVICE, id="s1")
    wrong = api.Transaction(changes=[api.Change(delete=deletion, expected_version=9)])
    right = api.Transaction(changes=[api.Change(delete=deletion)])
    assert codes(apply(store, wrong, right)) == [api.RESULT_VERSION, api.RESULT_OK]


def test_ports_are_unique_per_protocol_in_ingress_mode() -> None:
    store = Store()
    tcp, udp = api.PortConfig(published_port=80), api.PortConfig(published_port=80, protocol=1)
    applied = apply(
        store,
        create(service("s1", "web", tcp)),
        create(service("s2", "dns", udp)),
        create(service("s3", "other", tcp)),
    )
    assert codes(applied) == [api.RESULT_OK, api.RESULT_OK, api.RESULT_PORT_TAKEN]
    assert applied.results[2].message.startswith(
        "port '80' is already in use by service 'web' (s1) as an ingress port"
    )
    assert codes(apply(store, replace(service("s1", "web"), 1))) == [api.RESULT_OK]
    assert codes(apply(store, create(service("s3", "other", tcp)))) == [api.RESULT_OK]


def test_host_port_is_shared_but_ingress_port_is_exclusive() -> None:
    store = Store()
    ingress = api.PortConfig(published_port=80)
    host = api.PortConfig(published_port=80, publish_mode=api.PUBLISH_MODE_HOST)
    applied = apply(
        store,
        create(service("s1", "web", host)),
        create(service("s2", "other", host)),
        create(service("s3", "everywhere", ingress)),
    )
    assert codes(applied) == [api.RESULT_OK, api.RESULT_OK, api.RESULT_PORT_TAKEN]
    assert applied.results[2].message.startswith(
        "port '80' is already in use by service 'web' (s1) as a host-published port"
    )
    assert codes(apply(store, replace(service("s1", "web"), 1))) == [api.RESULT_OK]
    assert codes(apply(store, create(service("s3", "everywhere", ingress)))) == [
        api.RESULT_PORT_TAKEN
    ]
    assert codes(apply(store, replace(service("s2", "other"), 2))) == [api.RESULT_OK]
    assert codes(apply(store, create(service("s3", "everywhere", ingress)))) == [api.RESULT_OK]
    assert codes(apply(store, replace(service("s1", "web", host), 3))) == [api.RESULT_PORT_TAKEN]


@pytest.mark.parametrize(
    ("old", "new", "taken"),
    [
        ((512, 5), (448, 9), False),
        ((512, 5), (704, 1), True),
        ((512, 5), (512, 4), False),
        ((512, 5), (512, 6), True),
        ((512, 5), (512, 5), False),
    ],
)
def test_a_status_never_goes_back(old: tuple[int, int], new: tuple[int, int], taken: bool) -> None:
    store = Store()
    before = api.Task(id="t1", status=api.TaskStatus(state=old[0], timestamp_ns=old[1]))
    apply(store, create(before))
    status = api.TaskStatus(state=new[0], timestamp_ns=new[1])
    change = api.Change(task_status=api.TaskStatusChange(task_id="t1", status=status))
    applied = apply(store, api.Transaction(changes=[change]))
    assert codes(applied) == [api.RESULT_OK]
    assert (len(applied.changes), store.store_version) == ((1, 2) if taken else (0, 1))
    task = store.task("t1")
    assert task is not None
    assert task.status == (status if taken else before.status)


def test_a_status_of_a_task_that_is_gone_is_dropped() -> None:
    store = Store()
    gone = api.Change(
        task_status=api.TaskStatusChange(task_id="t1", status=api.TaskStatus(state=512))
    )
    applied = apply(store, api.Transaction(changes=[gone]))
    assert (codes(applied), store.store_version) == ([api.RESULT_OK], 0)


@pytest.mark.parametrize(
    "change",
    [
        api.Change(),
        api.Change(create=api.Object()),
        api.Change(delete=api.Deletion(table=99, id="x")),  # type: ignore[arg-type]
        api.Change(create=wrap(api.ServiceRevision(id="x", service_id="web", revision=1))),
        api.Change(create=wrap(api.Member(id="x", raft_id=1))),
    ],
)
def test_data_unknown_to_any_version_is_rejected(change: api.Change) -> None:
    store = Store(check_mutation=True)
    known = api.Change(create=wrap(api.Node(id="n1")))
    applied = apply(store, api.Transaction(changes=[known, change]))
    assert codes(applied)[0] in (api.RESULT_PRECONDITION, api.RESULT_NOT_FOUND)
    assert store.node("n1") is None


@pytest.mark.parametrize(
    "change",
    [
        api.Change.FromString(NEWER_FIELD),
        api.Change(create=api.Object.FromString(NEWER_FIELD)),
        api.Change(create=wrap(api.Cluster(id="c", feature_level=FEATURE_LEVEL + 1))),
    ],
)
def test_entry_of_a_newer_version_stops_the_manager(change: api.Change) -> None:
    store = Store(check_mutation=True)
    known = api.Change(create=wrap(api.Node(id="n1")))
    with pytest.raises(UnknownOperation, match=r"log entry 1: .* Upgrade swarmd on this node"):
        apply(store, api.Transaction(changes=[known, change]))
    assert store.node("n1") is None


def test_a_mutated_message_is_found() -> None:
    store = Store(check_mutation=True)
    apply(store, create(api.Node(id="n1")))
    node = store.node("n1")
    assert node is not None
    node.description.hostname = "changed"
    with pytest.raises(AssertionError, match="Node n1 was mutated"):
        store.check()
    with pytest.raises(AssertionError, match="Node n1 was mutated"):
        apply(store, replace(api.Node(id="n1"), 1))


def test_members_follow_the_configuration() -> None:
    store = Store(check_mutation=True)

    def change(member: api.Member | None, request_id: str = "", **state: list[int]) -> Applied:
        context = api.MemberChange(member=member, request_id=request_id, proposed_at_ns=NOW)
        conf_change = api.ConfChange(context=context.SerializeToString() if member else b"")
        applied = store.apply_member_change(
            store.applied_index + 1, conf_change, api.ConfState(**state)
        )
        store.check()
        return applied

    one = api.Member(raft_id=1, node_id="n1", address="a:1")
    change(one, voters=[1])
    two = api.Member(raft_id=2, node_id="n2", address="b:1")
    joined = change(two, "r", voters=[1], learners=[2])
    assert codes(joined) == [api.RESULT_OK]
    assert [(m.id, m.learner, m.removed) for m in store.members()] == [
        ("1", False, False),
        ("2", True, False),
    ]
    assert [one.row.id for one in joined.changes] == ["2"]
    assert change(two, "r", voters=[1, 2]).results == joined.results
    assert store.member(2) is not None
    assert not store.member(2).learner  # type: ignore[union-attr]
    left = change(None, voters=[2])
    assert left.results == ()
    assert [(m.raft_id, m.removed) for m in store.members()] == [(1, True), (2, False)]
    assert change(None, voters=[2]).changes == []


def test_watch_resumes_from_kept_revision_or_lists_again() -> None:
    store = Store()
    for n in range(3):
        apply(store, create(api.Node(id=f"n{n}")))
    missed = store.changes_since(1)
    assert missed is not None
    assert [(c.store_version, c.new and c.new.id) for c in missed] == [(2, "n1"), (3, "n2")]
    assert store.changes_since(3) == []
    assert store.changes_since(4) is None
    apply(store, *(create(api.Task(id=f"t{n}")) for n in range(VERSIONS_KEPT_MAX)))
    assert store.changes_since(2) is None
    assert len(store.changes_since(3) or ()) == VERSIONS_KEPT_MAX
    restored = Store.restore(store.snapshot(1, 1, api.ConfState()).pieces())
    assert restored.changes_since(store.store_version) == []
    assert restored.changes_since(store.store_version - 1) is None


def test_oversized_request_gets_a_one_line_error() -> None:
    small = create(api.Task(id="t", service_name="x" * (TRANSACTION_BYTES_MAX - 100)))
    large = create(api.Task(id="t", service_name="x" * (TRANSACTION_BYTES_MAX + 1)))
    assert check_capacity(Store(), small) is None
    assert "at most 1.5 MiB" in (check_capacity(Store(), large) or "")
    files = create(api.Secret(id="s", spec=api.SecretSpec(data=bytes(TRANSACTION_BYTES_MAX + 1))))
    assert check_capacity(Store(), files) is None


def test_digests_do_not_depend_on_the_order() -> None:
    one, two = Store(), Store()
    apply(one, create(api.Task(id="a"), api.Task(id="b")))
    apply(two, create(api.Task(id="b"), api.Task(id="a")))
    assert one.digest(api.TABLE_TASK) == two.digest(api.TABLE_TASK) != 0
    apply(
        two,
        api.Transaction(changes=[api.Change(delete=api.Deletion(table=api.TABLE_TASK, id="a"))]),
    )
    assert one.digest(api.TABLE_TASK) != two.digest(api.TABLE_TASK)


def network(key: str, subnet: str, ingress: bool = False) -> api.Network:
    return api.Network(
        id=key, subnet=subnet, spec={"annotations": {"name": key}, "ingress": ingress}
    )


def bound_to(key: str, host_ip: str) -> api.Service:
    return service(key, key, api.PortConfig(published_port=80, host_ip=host_ip))


@pytest.mark.parametrize(
    ("first", "second", "both_win"),
    [
        (api.Node(id="a", number=1), api.Node(id="b", number=1), False),
        (network("a", "10.0.0.0/24"), network("b", "10.0.0.255/32"), False),
        (network("a", "10.0.0.0/24"), network("b", "10.0.1.0/24", True), True),
        (network("a", "10.0.0.0/24", True), network("b", "10.0.1.0/24", True), False),
        (network("a", "10.0.0.0/24"), network("b", ""), True),
        (bound_to("a", "10.0.0.1"), bound_to("b", "10.0.0.2"), True),
        (bound_to("a", "10.0.0.1"), bound_to("b", ""), False),
        (api.Service(id="a", addresses=[ADDRESS]), api.Task(id="b", addresses=[ADDRESS]), False),
    ],
)
def test_store_decides_between_concurrent_requests(first, second, both_win) -> None:
    results = codes(apply(Store(), create(first), create(second), replace(first, 1)))
    assert [code == api.RESULT_OK for code in results] == [True, both_win, True]


@pytest.mark.parametrize(
    ("change", "code", "task_exists"),
    [
        (deletion_of(api.TABLE_SECRET, "k", 0), api.RESULT_OK, False),
        (deletion_of(api.TABLE_TASK, "t", 0), api.RESULT_NOT_FOUND, True),
        (api.Change(create=wrap(api.Task(id="t"))), api.RESULT_OK, True),
        (replace(api.Task(id="t"), 1).changes[0], api.RESULT_NOT_FOUND, True),
        (api.Change(task_status={"task_id": "t", "status": {"state": 512}}), api.RESULT_OK, False),
    ],
)
def test_change_sees_an_earlier_deletion_of_a_task(change, code, task_exists) -> None:
    store, revision = Store(True), api.ServiceRevision(id="s.2", service_id="s", revision=2)
    revision.spec.task.container.secrets.add(secret_id="k")
    task = api.Task(id="t", service_id="s", revision=2, desired_state=api.TASK_STATE_RUNNING)
    apply(store, create(api.Secret(id="k"), service("s", "web"), revision, task))
    assert store.services_using(api.TABLE_SECRET, "k") == ["web"]
    both = api.Transaction(changes=[deletion_of(api.TABLE_TASK, "t", 0), change])
    assert (codes(apply(store, both)), store.task("t") is not None) == ([code], task_exists)
    store.check()


@pytest.mark.parametrize(
    ("fields", "spec", "tasks", "dirty"),
    [
        ({}, {"replicated": {"replicas": 1}}, 1, False),
        ({}, {"replicated": {"replicas": 2}}, 1, True),
        ({}, {"replicated_job": {}}, 0, True),
        ({"task_revision": 2}, {"replicated": {"replicas": 1}}, 1, True),
        ({"stable_revision": 1}, {"replicated": {"replicas": 1}}, 1, True),
        ({"run_skipped": True}, {"replicated": {"replicas": 1}}, 1, True),
        ({"run_skipped": True}, {"replicated": {"replicas": 1}}, 0, False),
    ],
)
def test_new_leader_finds_the_services_that_need_work(fields, spec, tasks, dirty) -> None:
    store, row = Store(), copy_with(service("s", "web"), **fields)
    revision = api.ServiceRevision(id="s.1", service_id="s", revision=1, spec=spec)
    task = api.Task(id="t", service_id="s", revision=1, desired_state=api.TASK_STATE_RUNNING)
    apply(store, create(row, revision, *[task] * tasks))
    assert ("s" in store.dirty_services()) == dirty


def test_large_changes_are_kept_for_watches_only_briefly(monkeypatch) -> None:
    monkeypatch.setattr("swarm.manager.core.store.changes.CHANGES_KEPT_BYTES_MAX", 150_000)
    store = Store()
    row = api.Config(id="c", spec={"data": bytes(50_000)})
    apply(store, create(row), *(replace(row, version) for version in range(1, 6)))
    assert store.changes_since(0) is None
    assert store.changes_since(5)
