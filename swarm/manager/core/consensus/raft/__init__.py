"""Raft as a pure state machine, modelled on etcd/raft.

A `RawNode` is one member of a group. It takes ticks, messages and proposals, and returns a `Ready`
that says what to write, send and apply. The caller, called the driver, does all I/O. A node isn't
thread-safe.

Starting
--------
A node reads its log from a `MemoryStorage`. The first member starts from a snapshot that names it
as the only voter::

    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(index=1, term=1, conf_state=ConfState(voters=[0x1])))
    node = RawNode(Config(id=0x1, storage=storage, rng=random.Random(seed)))

A joining node starts with empty storage and gets a snapshot from the leader. A restarting node
loads its snapshot, entries and HardState, and sets `Config.applied`. A node that has lost its disk
has forgotten its votes, so it must rejoin under a new id.

Handling a Ready
----------------
Call `tick`, `step` and `propose` as events arrive, and then::

    while node.has_ready():
        ready = node.ready()
        send(ready.messages)
        writes.put(ready)     # save, send(ready.messages_after_append), node.persisted(ready)
        applies.put(ready)    # restore the snapshot, apply the entries, node.applied(index)

Several Readys can be in progress, so a leader replicates while it writes to its own disk (Raft
dissertation, 10.2.1). An entry is applied only after it is on the local disk.

- Save Readys in order: first the snapshot, then the entries, then the HardState. Sync if
  `must_sync` is set or there is a snapshot.
- `persisted` also acknowledges all earlier Readys, so they can share an fsync. Call it even for a
  Ready that writes nothing, because the node may be waiting for its own pre-vote.
- Pass each ENTRY_CONF_CHANGE to `apply_conf_change`. An empty normal entry is a leader's first
  entry, and counts as applied too.
- Messages may be lost, duplicated or reordered, but a lost MSG_SNAP must be reported with
  `report_snapshot`.

Elections
---------
A node raises its term only after it has won a pre-vote (dissertation, 9.6). A node that has heard
from a leader within an election timeout ignores requests for votes (4.2.3). We call this time the
lease. Together, these rules keep a node that returns from a partition from deposing the leader.
A leader steps down if no quorum answers it (6.2). Reads never rely on the lease.

Proposals and membership
------------------------
Only the leader accepts proposals. A proposal's outcome is unknown until its entry is committed or
another entry takes its index. Proposers therefore retry, and the state machine must recognise
duplicates.

A configuration change adds, promotes or removes one member (dissertation, 4.1). Only one runs at a
time, and it takes effect when it is applied. A removed node isn't notified. A leader steps down
when it applies its own removal or demotion.

Differences from etcd/raft
--------------------------
- PreVote, CheckQuorum, AsyncStorageWrites, StepDownOnRemoval and DisableProposalForwarding are
  always on. There are no lease-based reads and no joint configurations.
- A candidate becomes leader only after its own vote is durable.
- Late acknowledgements of overwritten entries are detected exactly, not by term.
- A snapshot's configuration takes effect only after the snapshot is applied.
- A vote rejection carries the commit index, for voters that missed the end of a change.
- The leader numbers read requests.
- An invalid or early configuration change is rejected when it is proposed, and isn't logged.
"""

from swarm.manager.core.consensus.raft.config import Config
from swarm.manager.core.consensus.raft.rawnode import RawNode, Status
from swarm.manager.core.consensus.raft.ready import Ready, Role
from swarm.manager.core.consensus.raft.storage import MemoryStorage

__all__ = ["Config", "MemoryStorage", "RawNode", "Ready", "Role", "Status"]
