"""Tests for the two steps of a rotation, and for the removal of a stolen node."""

from typing import Any

import pytest

from swarm import api
from swarm.manager.api.services.logs import _describe_unreached
from swarm.manager.core.alerts.problems import problems_of_cluster
from swarm.manager.core.cluster import ca_rotation
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import ca, stolen
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests import audit
from swarm.manager.core.store import Draft, Store
from swarm.manager.core.store.objects import replacement_of
from swarm.model.cluster.ca import NewRoot, is_rotating, root_id_of, trusted_root_ids, trusted_roots
from swarm.model.docker.cluster import cluster_to_json
from swarm.model.images.login import login_for
from swarm.model.limits import STOLEN_NODES_MAX
from swarm.model.messages import copy_with
from tests.support.cores.small_cluster import SmallCluster

MANAGER, WORKER = api.NODE_ROLE_MANAGER, api.NODE_ROLE_WORKER
NOW_NS = 10**18


def next_root(cluster: api.Cluster) -> NewRoot:
    root = b"%d" % (int(cluster.root_certificate_pem) + 1)
    return NewRoot(root, b"cross", b"key" + root, f"w{root}", f"m{root}")


class RotationStore(Store):
    """A store with the managers m1, m2 and m3, and the workers w1 and w2."""

    def __init__(self) -> None:
        super().__init__()
        self.add(api.Cluster(id="c", root_certificate_pem=b"1", spec={"auto_lock": True}))
        for number, name in enumerate(("m1", "m2", "m3", "w1", "w2"), 1):
            role = MANAGER if name[0] == "m" else WORKER
            node = api.Node(id=name, role=role, spec={"role": role}, number=number)
            node.description.hostname, node.status.state = name, api.NODE_STATE_READY
            self.add(node)
            if role == MANAGER:
                self.add(api.Member(id=str(number), raft_id=number, node_id=name))
        self.renew("m1 m2 m3 w1 w2")

    def commit(self, *transactions: api.Transaction, now_ns: int = NOW_NS) -> None:
        payload = api.LogPayload(proposed_at_ns=now_ns, transactions=transactions)
        assert not any(r.code for r in self.apply(self.applied_index + 1, 1, payload).results)

    def add(self, row: Any) -> None:
        self.commit(objects.create(row, "test"))

    def change(self, row: Any, **fields: Any) -> None:
        changed = copy_with(row)
        for name in fields:
            changed.ClearField(name)
        changed.MergeFrom(type(row)(**fields))
        self.commit(api.Transaction(changes=[replacement_of(changed)]))

    def set_down(self, name: str) -> None:
        self.change(self.node(name), status=api.NodeStatus(state=api.NODE_STATE_DOWN))

    def rotate(self, *, force: bool = False) -> None:
        self.commit(ca.begin_rotation(self, next_root, "anna", NOW_NS, force=force))

    def renew(self, names: str) -> None:
        """Let these nodes report the trusted roots, and then run the reconciler's step."""
        for name in names.split():
            root_ids = trusted_root_ids(self.cluster())
            self.change(self.node(name), description={"hostname": name, "root_ids": root_ids})
        draft = Draft(self)
        ca_rotation.end_rotation(self, draft)
        self.commit(*draft.transactions())

    def steal(self, name: str, **options: bool) -> None:
        request = api.RemoveStolenNodeRequest(reference=name, **options)
        keys = stolen.NewKeys(next_root, lambda _: "new token", "new unlock key")
        self.commit(stolen.next_step(self, request, [1, 2, 3], keys, "anna", NOW_NS))


@pytest.fixture
def world() -> RotationStore:
    return RotationStore()


def test_rotation_waits_for_managers_and_ready_workers(world: RotationStore) -> None:
    world.set_down("m3")
    world.set_down("w2")
    world.rotate()
    world.renew("m1 m2 w1")
    assert cluster_to_json(world.cluster())["RootRotationInProgress"]
    assert "because m3 has no" in problems_of_cluster(world, NOW_NS)[-1].text
    world.rotate()
    world.renew("m1 m2 m3")
    assert trusted_roots(world.cluster()) == [b"3", b"2", b"1"]
    world.renew("w1")
    assert trusted_roots(world.cluster()) == [b"3"]


def test_leader_ends_a_rotation_by_itself() -> None:
    cluster, root = SmallCluster(), NewRoot(b"2", b"cross", b"key", "w", "m")
    cluster.request(ca.begin_rotation(cluster.store, lambda _: root, "", 0, force=False))
    assert [former.is_trusted for former in cluster.store.cluster().former_roots] == [False]


def test_rotation_waits_until_a_removed_node_has_left_raft(world: RotationStore) -> None:
    assert not ca.is_leaving(world, "w1")
    world.commit(objects.delete_row(world.node("m3"), ""))
    with pytest.raises(InvalidRequest, match="would still receive the new key"):
        world.rotate()


def test_rotation_has_a_readable_record(world: RotationStore) -> None:
    transaction = ca.begin_rotation(world, next_root, "anna", NOW_NS, force=False)
    record = audit.describe_transaction(world, api.Caller(method="RotateRoot"), transaction)
    assert record.action == "ca --rotate"
    assert record.details == "cluster: root key, worker token, manager token replaced"


def test_fifth_rotation_names_whom_it_would_lock_out(world: RotationStore) -> None:
    tokens = [api.Token(id="t1", root_id=root_id_of(b"1"), expires_at_ns=2 * NOW_NS)]
    world.add(api.User(id="u", spec={"annotations": {"name": "ci"}}, tokens=tokens))
    world.set_down("w2")
    for _ in range(4):
        world.rotate()
    world.renew("m1 m2 w1")
    with pytest.raises(InvalidRequest, match="Node m3 has missed 4 rotations"):
        world.rotate(force=True)
    world.renew("m3")
    with pytest.raises(InvalidRequest, match=r"lock out node w2, token t1 of ci\."):
        world.rotate()
    world.renew("w2")
    with pytest.raises(InvalidRequest, match=r"--stolen --force m3`.* first replace each token\."):
        world.steal("m3")
    world.rotate(force=True)
    assert [root.certificate_pem for root in world.cluster().former_roots] == b"5 4 3 2".split()


def test_fifth_rotation_ignores_thief_and_expired_tokens(world: RotationStore) -> None:
    tokens = [
        api.Token(id="expired", root_id=root_id_of(b"1"), expires_at_ns=NOW_NS),
        api.Token(id="newer", root_id=root_id_of(b"2"), expires_at_ns=2 * NOW_NS),
    ]
    world.add(api.User(id="u", tokens=tokens))
    world.set_down("w2")
    for _ in range(4):
        world.rotate()
    world.renew("m1 m2 w1")
    with pytest.raises(InvalidRequest, match=r"lock out node w2\."):
        world.steal("m3")
    world.steal("w1")  # A worker's removal needs no new root.
    world.renew("w2")
    world.steal("m3")


def test_stolen_manager_leaves_before_keys_are_replaced(world: RotationStore) -> None:
    world.add(api.Secret(id="s", spec={"annotations": {"name": "db"}}))
    world.add(api.Channel(id="ch", name="chat"))
    world.add(api.BackupTarget(id="b", name="offsite", secrets={"environment": {"KEY": "x"}}))
    world.steal("m3")
    for row, fields in ((world.member(3), {"removed": True}), (world.node("m3"), {"role": WORKER})):
        for attempt in (world.rotate, lambda: world.steal("m3")):
            with pytest.raises(InvalidRequest, match="m3 was demoted, but would still receive"):
                attempt()
        world.change(row, **fields)
    world.steal("m3")
    assert (world.node("m3"), is_rotating(world.cluster())) == (None, True)
    assert world.cluster().secrets.unlock_key == "new unlock key"
    record = stolen.find_record(world, stolen.find_node_id(world, "m3"))
    assert stolen.find_exposure(world, record, NOW_NS) == api.Exposure(
        secrets=["db"], channels=["chat"], backup_passwords=["offsite"], s3_keys=["offsite"]
    )


def test_former_manager_knew_what_existed_until_its_removal(world: RotationStore) -> None:
    world.change(world.cluster(), spec={"auto_lock": False})
    world.add(api.Member(id="4", raft_id=4, node_id="w1", removed=True))
    times_by_id = {"valid": (0, 1), "expired": (0, 0), "later": (1, 2)}
    tokens = [
        api.Token(id=key, issued_at_ns=NOW_NS + issued, expires_at_ns=NOW_NS + end)
        for key, (issued, end) in times_by_id.items()
    ]
    world.add(api.User(id="u", spec={"annotations": {"name": "ci"}}, tokens=tokens))
    world.add(api.Service(id="plain", name="plain"))
    world.steal("w1")
    assert (is_rotating(world.cluster()), world.cluster().secrets.unlock_key) == (True, "")
    world.commit(objects.create(api.Channel(id="ch", name="later"), ""), now_ns=NOW_NS + 1)
    exposure = stolen.find_exposure(world, stolen.find_record(world, "w1"), NOW_NS)
    assert exposure == api.Exposure(tokens=["valid (ci)"])


def test_manager_that_has_not_joined_raft_may_know_keys(world: RotationStore) -> None:
    world.change(world.node("w1"), role=MANAGER)
    with pytest.raises(InvalidRequest, match="w1 was demoted, but would still receive"):
        world.steal("w1")


def test_recently_stolen_nodes_are_found_again(world: RotationStore) -> None:
    for number in range(STOLEN_NODES_MAX + 1):
        world.add(api.Node(id=f"id{number}", description={"hostname": f"host{number}"}))
        world.steal(f"host{number}")
    assert stolen.find_record(world, stolen.find_node_id(world, "host1")).id == "id1"
    with pytest.raises(InvalidRequest, match="There is no node host0"):
        stolen.find_node_id(world, "host0")
    for key in ("id1", "other"):
        world.add(api.Node(id=key, description={"hostname": "host1"}))
    assert stolen.find_record(world, "id1") is None
    with pytest.raises(InvalidRequest, match="ambiguous"):
        stolen.find_node_id(world, "host1")


def dataset_on_w1(name: str, **status) -> api.Dataset:
    volumes = [api.DatasetVolume(name=name, created=True, users=[{"service": name, "slot": 1}])]
    return api.Dataset(id=name, owner={"name": name}, node_id="w1", volumes=volumes, backup=status)


def test_only_a_worker_with_data_knew_keys_of_backups(world: RotationStore) -> None:
    world.add(api.BackupTarget(id="b", name="far", secrets={"environment": {"KEY": "x"}}))
    world.add(dataset_on_w1("db", last={}, target_id="b"))
    for name, known in ("w1", ["far", "far/db"]), ("w2", []):
        world.steal(name, abandon_volumes=True)
        exposure = stolen.find_exposure(world, stolen.find_record(world, name), NOW_NS)
        assert [*exposure.s3_keys, *exposure.repositories] == known
    assert not world.get(api.Dataset, "db").node_id


def test_only_manager_cannot_be_removed_as_stolen(world: RotationStore) -> None:
    for raft_id in (2, 3):
        world.change(world.member(raft_id), removed=True)
    with pytest.raises(InvalidRequest, match="m1 is your only manager"):
        world.steal("m1")


def test_stolen_worker_knew_only_its_tasks(world: RotationStore) -> None:
    for name, node_id in (("db", "w1"), ("web", "w2")):
        spec = api.ServiceSpec(annotations={"name": name})
        spec.task.container.secrets.add(secret_id=name)
        spec.task.container.configs.add(config_id=name)
        spec.task.container.env.append("A=b")
        world.add(api.Config(id=name, spec={"annotations": {"name": name}}))
        world.add(api.Secret(id=name, spec={"annotations": {"name": name}}))
        world.add(api.Service(id=name, name=name, revision=1))
        world.add(login_for(name, spec))
        world.add(api.ServiceRevision(id=f"{name}.1", service_id=name, revision=1, spec=spec))
        world.add(api.Task(id=name, service_id=name, revision=1, slot=1, node_id=node_id))
    world.add(api.Task(id="old", service_id="removed", revision=1, node_id="w1"))
    world.add(dataset_on_w1("data"))
    world.add(api.BackupTarget(id="t", name="spare", node_id="w2"))
    world.add(dataset_on_w1("saved", last={"volumes": ["saved"]}, target_id="t"))
    world.steal("w1")
    assert not world.cluster().former_roots
    assert world.cluster().secrets.manager_token == "new token"
    assert world.get(api.Dataset, "data").node_id == "w1"
    assert stolen.find_exposure(world, stolen.find_record(world, "w1"), NOW_NS) == api.Exposure(
        secrets=["db"],
        configs=["db"],
        environments=["db"],
        registry_logins=["db"],
        repositories=["spare/saved"],
        volumes=["data"],
        restorable_volumes=["saved"],
    )


def test_logs_say_once_that_nodes_were_removed(world: RotationStore) -> None:
    world.steal("w1")
    world.steal("w2")
    assert _describe_unreached(world, ("w1", "w2")) == [
        "The logs of some tasks are missing, because their node was removed."
    ]
