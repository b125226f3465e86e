"""Decide who may call each method of the agent. Callers authenticate with mutual TLS."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from typing import Any, Final, NamedTuple, NoReturn

import grpc.aio

from swarm import api
from swarm.images.layout import ImageDamaged
from swarm.model.calls.rejections import NO_LONGER_A_MANAGER, ErrorKind, trailers_of
from swarm.security.certificates import Role
from swarm.security.errors import AccessDenied, SecurityError
from swarm.security.node_keys import NodeBundle
from swarm.security.roles import Peer, authorize, peer_from_auth_context
from swarm.security.tickets import TicketCheck
from swarm.worker.images.fetcher import TICKET, UnknownImage
from swarm.worker.runtime.driver import PathNotFound, RuntimeFailed, RuntimeRefused
from swarm.worker.volumes.outcome import StepFailed

Context = grpc.aio.ServicerContext[Any, Any]


class _Rule(NamedTuple):
    roles: Collection[Role]
    needs_ticket: bool = False
    needs_same_node: bool = False


_ANY_NODE = _Rule({Role.MANAGER, Role.WORKER})
_NODE_WITH_TICKET = _Rule({Role.MANAGER, Role.WORKER}, needs_ticket=True)
_ANY_MANAGER = _Rule({Role.MANAGER})
_OWN_MANAGER = _Rule({Role.MANAGER}, needs_same_node=True)
# Nobody may call a method that is missing here.
_RULE_BY_METHOD: Final = {
    "/swarm.api.v1.ContainerNode/CommitContainer": _ANY_MANAGER,
    "/swarm.api.v1.ContainerNode/KillContainer": _ANY_MANAGER,
    "/swarm.api.v1.ContainerNode/ListProcesses": _ANY_MANAGER,
    "/swarm.api.v1.ContainerNode/ReadFiles": _ANY_MANAGER,
    "/swarm.api.v1.ContainerNode/ReadRoot": _ANY_MANAGER,
    "/swarm.api.v1.ContainerNode/WriteFiles": _ANY_MANAGER,
    "/swarm.api.v1.DiskNode/Measure": _ANY_MANAGER,
    "/swarm.api.v1.DiskNode/Prune": _ANY_MANAGER,
    "/swarm.api.v1.ImageNode/Build": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Config": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Load": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Pull": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Push": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Resolve": _OWN_MANAGER,
    "/swarm.api.v1.ImageNode/Save": _OWN_MANAGER,
    "/swarm.api.v1.ImagePeer/FindPulled": _NODE_WITH_TICKET,
    "/swarm.api.v1.ImagePeer/PieceList": _NODE_WITH_TICKET,
    "/swarm.api.v1.ImagePeer/ReadPiece": _NODE_WITH_TICKET,
    "/swarm.api.v1.ImagePeer/SavePulled": _NODE_WITH_TICKET,
    "/swarm.api.v1.ImagePeer/WatchPieces": _NODE_WITH_TICKET,
    "/swarm.api.v1.LogNode/ReadOlder": _ANY_MANAGER,
    "/swarm.api.v1.NetworkNode/Examine": _ANY_MANAGER,
    "/swarm.api.v1.SiteNode/Visit": _ANY_MANAGER,
    "/swarm.api.v1.SiteNode/VisitTask": _ANY_MANAGER,
    "/swarm.api.v1.TaskNode/Measure": _ANY_MANAGER,
    "/swarm.api.v1.UsageNode/Report": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/CompareFiles": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/DumpBackup": _OWN_MANAGER,
    "/swarm.api.v1.VolumeNode/DumpSnapshot": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/FindPaths": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/List": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/ListSnapshots": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/Measure": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/Progress": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/ReadRepository": _OWN_MANAGER,
    "/swarm.api.v1.VolumeNode/Remove": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/Rename": _ANY_MANAGER,
    "/swarm.api.v1.VolumeNode/WriteArchive": _ANY_MANAGER,
    "/swarm.api.v1.VolumePeer/Pipe": _ANY_NODE,  # The node's steps say who may open a pipe.
    "/swarm.api.v1.VolumePeer/RenewLeases": _ANY_NODE,
}
_ROLES_BY_METHOD: Final = {method: rule.roles for method, rule in _RULE_BY_METHOD.items()}


class Guard:
    def __init__(self, cluster_id: str, bundle: Callable[[], NodeBundle]) -> None:
        self._cluster_id = cluster_id
        self._bundle = bundle
        self._tickets = TicketCheck(cluster_id, self._is_manager)
        self._manager_ids: Collection[str] | None = None
        # A manager's call is ended by letting its timeout expire.
        self._manager_id_by_timeout: dict[asyncio.Timeout, str] = {}

    def trust_managers(self, node_ids: Collection[str]) -> None:
        """Replace the list of managers, and end the calls of those that aren't on it."""
        self._manager_ids = node_ids
        for timeout, node_id in self._manager_id_by_timeout.items():
            if not self._is_manager(node_id) and not timeout.expired():
                timeout.reschedule(0)

    def _is_manager(self, key_id: str) -> bool:
        # This node's own manager may call before the agent has a session.
        return key_id in (self._manager_ids or ()) or key_id == self._bundle().identity.key_id

    @asynccontextmanager
    async def _while_manager(self, node_id: str) -> AsyncGenerator[None]:
        """End the block with AccessDenied when the node stops being a manager."""
        timeout = asyncio.timeout(None)
        self._manager_id_by_timeout[timeout] = node_id
        try:
            async with timeout:
                yield
        except TimeoutError:
            if timeout.expired():
                raise AccessDenied(
                    NO_LONGER_A_MANAGER, kind=ErrorKind.NO_LONGER_A_MANAGER
                ) from None
            raise
        finally:
            del self._manager_id_by_timeout[timeout]

    def identify_caller(self, context: Context) -> Peer:
        """Return the caller, as a worker if its certificate wrongly says that it is a manager."""
        caller = peer_from_auth_context(context.auth_context())
        if caller.role is Role.MANAGER and not self._is_manager(caller.key_id):
            return replace(caller, role=Role.WORKER)
        return caller

    def read_ticket(self, context: Context) -> api.Ticket:
        """Return the caller's ticket, or raise AccessDenied if it isn't valid."""
        shown = dict(context.invocation_metadata() or ()).get(TICKET)
        node_id = peer_from_auth_context(context.auth_context()).node_id
        return self._tickets.check(shown if isinstance(shown, bytes) else b"", node_id)

    @asynccontextmanager
    async def admit_call(self, context: Context, method: str) -> AsyncGenerator[None]:
        """Authorize the caller, and convert errors in the block to gRPC status codes."""
        try:
            caller = self.identify_caller(context)
            authorize(caller, method, _ROLES_BY_METHOD, cluster_id=self._cluster_id)
            rule = _RULE_BY_METHOD[method]
            if rule.needs_ticket:
                self.read_ticket(context)
            if rule.needs_same_node and caller.node_id != self._bundle().identity.node_id:
                raise AccessDenied(f"{caller.who} is not the manager on this node")
            is_privileged = caller.role is Role.MANAGER and not rule.needs_ticket
            async with self._while_manager(caller.key_id) if is_privileged else nullcontext():
                yield
        except AccessDenied as error:
            if self._manager_ids is None:
                # A restarted agent can't recognize managers until it has a session.
                await context.abort(grpc.StatusCode.UNAVAILABLE, "the agent is starting")
            await abort(context, grpc.StatusCode.PERMISSION_DENIED, error)
        except SecurityError as error:
            await abort(context, grpc.StatusCode.UNAUTHENTICATED, error)
        except (UnknownImage, PathNotFound) as error:
            await abort(context, grpc.StatusCode.NOT_FOUND, error)
        except RuntimeRefused as error:
            await abort(context, grpc.StatusCode.INVALID_ARGUMENT, error)
        except (RuntimeFailed, ImageDamaged, StepFailed) as error:
            await abort(context, grpc.StatusCode.FAILED_PRECONDITION, error)
        except OSError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, error.strerror or str(error))


async def abort(context: Context, code: grpc.StatusCode, error: Exception) -> NoReturn:
    await context.abort(code, str(error), trailers_of(error))
