"""Tests for choosing the peers from which a node downloads an image."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.dispatcher.image_peers import (
    DOWNLOAD_WINDOW_S,
    PEERS_MAX,
    ImagePeers,
    find_pull_peers,
    may_copy_pulled,
)
from swarm.manager.core.orchestrator.images.image_placement import find_holders
from swarm.manager.core.store import Draft, Store
from swarm.model.limits import REPORTED_IMAGES_MAX
from swarm.model.messages import copy_with

IMAGE = api.Image(id="sha256:1")


class Nodes(Store):
    """A store that counts full scans of its nodes."""

    walks = 0

    def nodes(self):
        self.walks += 1
        return super().nodes()

    def put(self, *names: str, state=api.NODE_STATE_READY, has: bool = False) -> None:
        draft = Draft(self)
        for name in names:
            node = api.Node(id=name, status=api.NodeStatus(state=state))
            node.description.images.address = f"{name}:1"
            node.description.images.digests.extend([IMAGE.id] if has else [])
            (draft.replace if self.node(name) else draft.create)(node)
        self.commit(draft)

    def commit(self, draft: Draft) -> None:
        payload = api.LogPayload(transactions=draft.transactions())
        self.apply(self.applied_index + 1, 1, payload)


def test_peers_are_nodes_that_have_or_download_the_image() -> None:
    store, peers = Nodes(), ImagePeers()
    store.put("a", "b", "c", "d")
    store.put("a", has=True)

    def asked(by: str, now: float = 0.0) -> set[str]:
        return {peer.node_id for peer in peers.find_peers(IMAGE, by, store, now)}

    assert asked("b") == {"a"}
    assert asked("c") == {"a", "b"}
    assert asked("b") == {"a", "c"}
    store.put("d", has=True)
    assert asked("b") == {"a", "c", "d"}
    store.put("a", state=api.NODE_STATE_DOWN, has=True)
    store.put("d")
    assert asked("b") == {"c"}
    store.put("a", has=True)
    draft = Draft(store)
    draft.delete(api.TABLE_NODE, "c")
    store.commit(draft)
    assert asked("b") == {"a"}
    assert asked("d", DOWNLOAD_WINDOW_S + 1) == {"a"}


def test_image_too_old_for_the_reports_is_still_found() -> None:
    store = Nodes()
    store.put("asker", "other", "former keeper", "keeper")
    draft = Draft(store)
    for name in ("former keeper", "keeper"):
        node = copy_with(store.node(name))
        node.description.images.digests.extend(map(str, range(REPORTED_IMAGES_MAX)))
        draft.replace(node)
    store.commit(draft)
    image = api.Image(id=IMAGE.id, keeper_node_ids=["asker", "keeper"])
    peers = ImagePeers().find_peers(image, "asker", store, 0.0)
    assert [peer.node_id for peer in peers] == ["keeper", "former keeper"]
    assert [node.id for node in find_holders(store, image)] == ["keeper"]


def test_concurrent_requests_do_not_scan_all_nodes() -> None:
    store, peers = Nodes(), ImagePeers()
    names = [f"n{number}" for number in range(500)]
    store.put(*names)
    store.put("n0", has=True)
    before = store.walks
    told = [peers.find_peers(IMAGE, name, store, 0.0) for name in names]
    assert store.walks == before
    assert len(told[-1]) == PEERS_MAX
    assert len({peer.node_id for peer in told[-1]}) == PEERS_MAX
    assert told[-1] != told[-2]


def test_pulled_image_is_only_for_nodes_with_its_task() -> None:
    store, pinned = Nodes(), "hub.example/app:1@sha256:" + "a" * 64
    store.put("manager", "asker", "stopped", *map(str, range(200)), "holder")
    draft = Draft(store)
    draft.create(api.Member(id="1", raft_id=1, node_id="manager"))
    draft.create(api.Member(id="2", raft_id=2, node_id="holder", removed=True))
    revision = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    revision.spec.task.container.image = pinned
    draft.create(api.Service(id="s", name="s", revision=1))
    draft.create(revision)
    for slot, (node_id, desired, running_at_ns) in enumerate([
        ("asker", api.TASK_STATE_RUNNING, 0),
        ("stopped", api.TASK_STATE_SHUTDOWN, 0),
        ("holder", api.TASK_STATE_SHUTDOWN, 1),
    ]):  # fmt: skip
        task = api.Task(id=node_id, service_id="s", revision=1, slot=slot + 1, node_id=node_id)
        task.desired_state, task.running_at_ns = desired, running_at_ns
        draft.create(task)
    store.commit(draft)

    assert [node.id for node in store.nodes() if may_copy_pulled(store, node.id, pinned)] == [
        "asker"
    ]
    assert not may_copy_pulled(store, "asker", "hub.example/other:1")
    peers = [(peer.node_id, peer.is_manager) for peer in find_pull_peers(store, "asker", pinned)]
    assert peers[:2] == [("manager", True), ("holder", False)]
    assert len(peers) == PEERS_MAX
    assert [peer.node_id for peer in find_pull_peers(store, "asker", "app:1")] == ["manager"]
    assert not find_pull_peers(store, "manager", "app:1")

    draft, asker, task = (
        Draft(store),
        copy_with(store.node("asker")),
        copy_with(store.task("asker")),
    )
    asker.description.platform.architecture, task.status.state = "arm64", api.TASK_STATE_FAILED
    draft.replace(asker)
    draft.replace(task)
    store.commit(draft)
    assert not may_copy_pulled(store, "asker", pinned)
    assert not find_pull_peers(store, "asker", pinned)
    store.put("manager", state=api.NODE_STATE_DOWN)
    assert not find_pull_peers(store, "stopped", "app:1")


def test_new_node_of_a_move_may_copy_the_pulled_image() -> None:
    store = Nodes()
    store.put("old", "new", "waiting", "done")
    draft = Draft(store)
    revision = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    revision.spec.task.container.image = "db:1"
    revision.spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/d")
    draft.create(api.Service(id="s", name="s", revision=1))
    draft.create(revision)
    volume = api.DatasetVolume(name="data", users=[{"service": "s", "slot": 1}])
    draft.create(api.Dataset(id="d", node_id="old", volumes=[volume]))
    for node_id, phase in (
        ("new", api.TRANSFER_PHASE_PREPARING),
        ("waiting", api.TRANSFER_PHASE_WAITING),
        ("done", api.TRANSFER_PHASE_DONE),
    ):
        move = api.Transfer(id=node_id, kind=api.TRANSFER_KIND_MOVE, phase=phase, dataset_id="d")
        move.node_id, move.to_node_id = "old", node_id
        draft.create(move)
    store.commit(draft)

    assert [node.id for node in store.nodes() if may_copy_pulled(store, node.id, "db:1")] == ["new"]
    assert not may_copy_pulled(store, "new", "other:1")
