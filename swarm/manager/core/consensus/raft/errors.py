"""Raft's exceptions, named after their counterparts in etcd/raft."""

from __future__ import annotations


class RaftError(Exception):
    """The base class of all Raft exceptions."""


class ProposalDropped(RaftError):  # noqa: N818 - etcd's ErrProposalDropped
    """A proposal was rejected and had no effect."""


class StepInvalidMessage(RaftError):  # noqa: N818 - named like StepPeerNotFound
    """A peer sent a request without a sender or term."""


class StepPeerNotFound(RaftError):  # noqa: N818 - etcd's ErrStepPeerNotFound
    """A response came from a node that is not in the configuration (removed, or not yet known)."""


class RaftCorrupt(RaftError):  # noqa: N818 - reads as what it says
    """A log invariant is violated because stored data was lost or modified.

    The process must exit, and the node must rejoin under a new id.
    """


class StorageError(RaftError):
    """The base class of the exceptions that a MemoryStorage raises."""


class Compacted(StorageError):  # noqa: N818 - etcd's ErrCompacted
    """The requested entry has been compacted into a snapshot."""


class Unavailable(StorageError):  # noqa: N818 - etcd's ErrUnavailable
    """The requested index is beyond the end of the log."""


class SnapshotOutOfDate(StorageError):  # noqa: N818 - etcd's ErrSnapOutOfDate
    """The storage already has a snapshot that is at least as recent as the given one."""
