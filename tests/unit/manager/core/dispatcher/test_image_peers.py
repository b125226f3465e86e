"""Tests for choosing the peers from which a node downloads an image."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.dispatcher.image_peers import DOWNLOAD_WINDOW_S, PEERS_MAX, ImagePeers
from swarm.manager.core.store import Draft, Store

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


def test_concurrent_requests_do_not_each_scan_all_nodes() -> None:
    store, peers = Nodes(), ImagePeers()
    names = [f"n{number}" for number in range(500)]
    store.put(*names)
    store.put("n0", has=True)
    before = store.walks
    told = [peers.find_peers(IMAGE, name, store, 0.0) for name in names]
    assert store.walks - before == 1
    assert len(told[-1]) == PEERS_MAX
    assert len({peer.node_id for peer in told[-1]}) == PEERS_MAX
    assert told[-1] != told[-2]
