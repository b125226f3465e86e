"""The Engine API's words for our enumerations, both ways."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, TypeVar

from swarm import api
from swarm.model.docker.json_values import ApiError

Member = TypeVar("Member", bound=int)


class EnumNames(Generic[Member]):
    """One enumeration. `what` names it in errors."""

    def __init__(self, what: str, words: Mapping[Member, str]) -> None:
        self._what = what
        self._words = dict(words)
        self._members = {word: member for member, word in self._words.items()}

    def name_of(self, member: int) -> str:
        """Docker's word; "unknown" for a number of a later version."""
        return self._words.get(member, "unknown")  # type: ignore[call-overload]

    def value_of(self, word: str, default: Member | None = None) -> Member:
        """The number; `default` for the empty word. Raises ApiError with the words there are."""
        if not word and default is not None:
            return default
        found = self._members.get(word)
        if found is None:
            raise ApiError(f'invalid {self._what}: "{word}": use {", ".join(self._members)}')
        return found

    @property
    def all(self) -> list[str]:
        return list(self._members)


PROTOCOL = EnumNames(
    "protocol",
    {api.PROTOCOL_TCP: "tcp", api.PROTOCOL_UDP: "udp", api.PROTOCOL_SCTP: "sctp"},
)
PUBLISH_MODE = EnumNames(
    "publish mode", {api.PUBLISH_MODE_INGRESS: "ingress", api.PUBLISH_MODE_HOST: "host"}
)
MOUNT_TYPE = EnumNames(
    "mount type",
    {
        api.MOUNT_TYPE_BIND: "bind",
        api.MOUNT_TYPE_VOLUME: "volume",
        api.MOUNT_TYPE_TMPFS: "tmpfs",
    },
)
RESTART_CONDITION = EnumNames(
    "restart condition",
    {
        api.RESTART_CONDITION_ANY: "any",
        api.RESTART_CONDITION_ON_FAILURE: "on-failure",
        api.RESTART_CONDITION_NONE: "none",
    },
)
FAILURE_ACTION = EnumNames(
    "update failure action",
    {
        api.UPDATE_FAILURE_ACTION_PAUSE: "pause",
        api.UPDATE_FAILURE_ACTION_CONTINUE: "continue",
        api.UPDATE_FAILURE_ACTION_ROLLBACK: "rollback",
    },
)
UPDATE_ORDER = EnumNames(
    "update order",
    {
        api.UPDATE_ORDER_STOP_FIRST: "stop-first",
        api.UPDATE_ORDER_START_FIRST: "start-first",
    },
)
UPDATE_STATE = EnumNames(
    "update state",
    {
        api.UPDATE_STATE_UPDATING: "updating",
        api.UPDATE_STATE_PAUSED: "paused",
        api.UPDATE_STATE_COMPLETED: "completed",
        api.UPDATE_STATE_ROLLBACK_STARTED: "rollback_started",
        api.UPDATE_STATE_ROLLBACK_PAUSED: "rollback_paused",
        api.UPDATE_STATE_ROLLBACK_COMPLETED: "rollback_completed",
    },
)
ENDPOINT_MODE = EnumNames(
    "endpoint mode", {api.ENDPOINT_MODE_VIP: "vip", api.ENDPOINT_MODE_DNSRR: "dnsrr"}
)
NODE_ROLE = EnumNames("role", {api.NODE_ROLE_WORKER: "worker", api.NODE_ROLE_MANAGER: "manager"})
AVAILABILITY = EnumNames(
    "availability",
    {
        api.NODE_AVAILABILITY_ACTIVE: "active",
        api.NODE_AVAILABILITY_PAUSE: "pause",
        api.NODE_AVAILABILITY_DRAIN: "drain",
    },
)
NODE_STATE = EnumNames(
    "node state",
    {
        api.NODE_STATE_UNKNOWN: "unknown",
        api.NODE_STATE_DOWN: "down",
        api.NODE_STATE_READY: "ready",
        api.NODE_STATE_DISCONNECTED: "disconnected",
    },
)
REACHABILITY = EnumNames(
    "reachability",
    {
        api.REACHABILITY_UNKNOWN: "unknown",
        api.REACHABILITY_UNREACHABLE: "unreachable",
        api.REACHABILITY_REACHABLE: "reachable",
    },
)
LOCAL_NODE_STATE = EnumNames(
    "local node state",
    {
        api.LOCAL_NODE_STATE_INACTIVE: "inactive",
        api.LOCAL_NODE_STATE_PENDING: "pending",
        api.LOCAL_NODE_STATE_ACTIVE: "active",
        api.LOCAL_NODE_STATE_ERROR: "error",
        api.LOCAL_NODE_STATE_LOCKED: "locked",
    },
)
TASK_STATE = EnumNames(
    "task state",
    {
        api.TASK_STATE_NEW: "new",
        api.TASK_STATE_PENDING: "pending",
        api.TASK_STATE_ASSIGNED: "assigned",
        api.TASK_STATE_ACCEPTED: "accepted",
        api.TASK_STATE_PREPARING: "preparing",
        api.TASK_STATE_READY: "ready",
        api.TASK_STATE_STARTING: "starting",
        api.TASK_STATE_RUNNING: "running",
        api.TASK_STATE_COMPLETE: "complete",
        api.TASK_STATE_SHUTDOWN: "shutdown",
        api.TASK_STATE_FAILED: "failed",
        api.TASK_STATE_REJECTED: "rejected",
        api.TASK_STATE_REMOVE: "remove",
        api.TASK_STATE_ORPHANED: "orphaned",
    },
)
