"""Tests for recovering a single-manager cluster from a store and a log."""

import pytest

from swarm import api
from swarm.manager.core.cluster.recovery import (
    NewCluster,
    NothingToRecover,
    Restore,
    apply_all,
    choose_backup,
    new_cluster,
)
from swarm.manager.core.consensus.raft.confchange import conf_state_after
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Store, StoreObject
from swarm.manager.core.store.kinds import TABLES
from swarm.manager.core.store.objects import wrap
from tests.support.cores.store import create_rows

NOW_NS = 1_800_000_000 * 10**9
GROUP = api.ConfState(voters=[1, 2])


def a_node(name: str, role: int = api.NODE_ROLE_MANAGER) -> api.Node:
    spec = api.NodeSpec(role=role)  # type: ignore[arg-type]
    status = api.NodeStatus(state=api.NODE_STATE_READY)
    return api.Node(id=name, spec=spec, role=role, status=status)  # type: ignore[arg-type]


def a_member(raft_id: int, name: str, learner: bool = False) -> api.Member:
    return api.Member(
        id=str(raft_id), raft_id=raft_id, node_id=name, address=f"{name}:2378", learner=learner
    )


def begun() -> Store:
    """Return a store with two managers and a worker."""
    rows: list[StoreObject] = [
        api.Cluster(id="c", incarnation=4),
        a_node("a"),
        a_node("b"),
        a_node("w", api.NODE_ROLE_WORKER),
        a_member(1, "a"),
        a_member(2, "b"),
    ]
    return create_rows(Store(check_mutation=True), *rows)


def normal(index: int, *rows: StoreObject, expected: int = 0, term: int = 2) -> api.Entry:
    """Return a log entry that creates the rows, or replaces them if `expected` is set."""
    changes = [
        api.Change(replace=wrap(row), expected_version=expected) if expected
        else api.Change(create=wrap(row))
        for row in rows
    ]  # fmt: skip
    transaction = api.Transaction(request_id=f"r{index}", changes=changes)
    payload = api.LogPayload(proposed_at_ns=index, only_in_term=term, transactions=[transaction])
    return api.Entry(index=index, term=term, data=payload.SerializeToString())


def conf(index: int, kind: int, member: api.Member) -> api.Entry:
    change = api.ConfChange(
        single=api.ConfChangeSingle(type=kind, node_id=member.raft_id),  # type: ignore[arg-type]
        context=api.MemberChange(member=member, proposed_at_ns=index).SerializeToString(),
    )
    return api.Entry(
        index=index, term=2, type=api.ENTRY_CONF_CHANGE, data=change.SerializeToString()
    )


def made_anew(store: Store, index: int = 9, now_ns: int = NOW_NS, **fields: object) -> NewCluster:
    wanted = {"member": a_member(99, "a"), "node": a_node("a")} | fields
    return new_cluster(store, index=index, term=3, now_ns=now_ns, **wanted)  # type: ignore[arg-type]


def read_back(made: NewCluster) -> Store:
    return Store.restore(made.image.pieces(), check_mutation=True)


def test_whole_log_is_applied_regardless_of_commit_index() -> None:
    """Replaying a learner's promotion must produce the row versions that later entries expect."""
    learner, voter = a_member(3, "w", learner=True), a_member(3, "w")
    entries = [
        api.Entry(index=2, term=2),
        conf(3, api.CONF_CHANGE_ADD_LEARNER_NODE, learner),
        conf(4, api.CONF_CHANGE_ADD_NODE, voter),
        normal(5, api.Service(id="s", name="web")),
    ]
    elsewhere = begun()
    group = GROUP
    for entry in entries[1:3]:
        change = api.ConfChange.FromString(entry.data)
        group = conf_state_after(group, change)
        elsewhere.apply_member_change(entry.index, change, group)
    elsewhere.apply(5, 2, api.LogPayload.FromString(entries[3].data))
    assert group == api.ConfState(voters=[1, 2, 3])
    version = elsewhere.service("s").meta.version  # type: ignore[union-attr]
    entries.append(normal(6, api.Service(id="s", name="shop"), expected=version))
    elsewhere.apply(6, 2, api.LogPayload.FromString(entries[4].data))

    store = begun()
    applied = apply_all(store, GROUP, entries)

    assert [entry.index for entry in applied] == [2, 3, 4, 5, 6]
    assert store.service("s").name == "shop"  # type: ignore[union-attr]
    assert [store.digest(t) for t in TABLES] == [elsewhere.digest(t) for t in TABLES]
    assert store.store_version == elsewhere.store_version
    assert store.request_result("r6") is not None, "asked again, it is not done again"


def test_only_cluster_members_and_own_node_change() -> None:
    old, store = begun(), begun()
    apply_all(store, GROUP, [normal(2, api.Service(id="s", name="web"))])
    apply_all(old, GROUP, [normal(2, api.Service(id="s", name="web"))])
    made = read_back(made_anew(store))
    for table in TABLES:
        if table not in (api.TABLE_CLUSTER, api.TABLE_MEMBER, api.TABLE_NODE):
            assert made.digest(table) == old.digest(table)
    assert {node.id for node in made.nodes()} == {"a", "b", "w"}
    assert made.node("b").spec == old.node("b").spec, "known as the node that it was"
    assert made.store_version > old.store_version


def test_recovered_member_is_only_voter_and_others_removed() -> None:
    made = made_anew(begun(), index=9)
    assert (made.index, made.term, made.conf_state) == (11, 3, api.ConfState(voters=[99]))
    store = read_back(made)
    assert store.applied_index == 11
    removed = {member.raft_id: member.removed for member in store.members()}
    assert removed == {1: True, 2: True, 99: False}
    assert made.image.header.conf_state == made.conf_state


def test_the_incarnation_is_higher_than_any_before() -> None:
    once = read_back(made_anew(begun())).cluster()
    assert once is not None
    assert once.incarnation == NOW_NS // 10**9
    # Restoring the same backup again must produce a higher incarnation.
    twice = read_back(made_anew(begun(), now_ns=NOW_NS + 60 * 10**9)).cluster()
    assert twice is not None
    assert twice.incarnation > once.incarnation
    # The incarnation increases even if the clock is wrong.
    slow = read_back(made_anew(begun(), now_ns=0)).cluster()
    assert slow is not None
    assert slow.incarnation == 5


def test_recovered_node_is_manager_despite_pending_demotion() -> None:
    store = begun()
    demoted = api.Node()
    demoted.CopyFrom(store.node("a"))  # type: ignore[arg-type]
    demoted.spec.role = api.NODE_ROLE_WORKER
    version = demoted.meta.version
    apply_all(store, GROUP, [normal(2, demoted, expected=version)])
    node = read_back(made_anew(store)).node("a")
    assert node is not None
    assert (node.role, node.spec.role) == (api.NODE_ROLE_MANAGER, api.NODE_ROLE_MANAGER)


def test_a_machine_that_the_backup_does_not_know_becomes_a_node() -> None:
    made = read_back(made_anew(begun(), member=a_member(99, "new"), node=a_node("new")))
    assert (made.node("new") or api.Node()).number, "without a number, it can have no networks"
    assert made.node("a") is not None


def test_empty_learner_has_nothing_to_recover() -> None:
    with pytest.raises(NothingToRecover):
        made_anew(Store())


@pytest.mark.parametrize(
    ("location", "expected"), [("s3:new/bucket", ("s3:new/bucket", "")), ("", ("node:spare", "n"))]
)
def test_target_gets_the_place_and_keys_of_the_restore(
    location: str, expected: tuple[str, str]
) -> None:
    store = begun()
    old = api.TargetSecrets(password="kept", environment={"AWS_SESSION_TOKEN": "revoked"})
    apply_all(store, GROUP, [normal(2, api.BackupTarget(id="t", name="offsite", secrets=old))])
    given = api.BackupTarget(name="offsite", location=location)
    given.secrets.environment["AWS_ACCESS_KEY_ID"] = "new"
    node = api.Node(id="n", description=api.NodeDescription(hostname="spare"))

    made = read_back(made_anew(store, node=node, restore=Restore("backup", given)))

    (target,) = made.rows(api.BackupTarget)
    assert (target.location, target.node_id) == expected
    assert target.secrets.password == "kept"
    assert dict(target.secrets.environment) == {"AWS_ACCESS_KEY_ID": "new"}


def test_backup_is_restored_from_a_target_that_it_lacks() -> None:
    restore = Restore("backup", api.BackupTarget(name="mirror", location="s3:other/bucket"))
    assert not read_back(made_anew(begun(), restore=restore)).rows(api.BackupTarget)


def backups(text: str) -> list[api.VolumeBackup]:
    """Return a backup for each word, whose two letters are its cluster and its series."""
    return [
        api.VolumeBackup(id=f"{number}f", taken_at_ns=number, cluster_id=word[0], series=word[1])
        for number, word in enumerate(text.split())
    ]


@pytest.mark.parametrize(
    ("found", "reference", "chosen"),
    [("ax ax ay", "", "2f"), ("ax ay ax az", "", "3f"), ("ax bz", "0", "0f")],
)
def test_latest_or_named_backup_is_restored(found: str, reference: str, chosen: str) -> None:
    assert choose_backup(backups(found), reference).id == chosen


@pytest.mark.parametrize(
    ("found", "reference", "error"),
    [
        ("", "", "has no backup"),
        ("ax ax bz", "", "(?s)several clusters.*1f.*2f"),
        ("ax ay ax", "", "(?s)Two copies.*1f.*2f"),
        ("ax", "7", "(?s)7 isn't the ID.*0f"),
    ],
)
def test_unclear_backup_is_refused_with_a_list(found: str, reference: str, error: str) -> None:
    with pytest.raises(InvalidRequest, match=error):
        choose_backup(backups(found), reference)
