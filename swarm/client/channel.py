"""The gRPC channel that carries a client's calls to one swarmd."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import grpc
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message

from swarm import api
from swarm.host.keepalive import CHANNEL_KEEPALIVE
from swarm.model.calls.acting import ACTS_AS, ACTS_FOR, Visitor
from swarm.model.calls.local_calls import ACCEPTS_LOCAL
from swarm.model.calls.rejections import ErrorKind, rejection_of
from swarm.model.cluster.ca import MANAGERS_TRAILER, NEW_ROOT_TRAILER, ROOT_HEADER, root_id_of
from swarm.model.cluster.features import FEATURE_LEVEL, LEVEL_HEADER

_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Don't limit the size of responses. A list of 100,000 tasks with their specs is 100 MiB.
    ("grpc.max_receive_message_length", -1),
    *CHANNEL_KEEPALIVE,
    ("grpc.enable_http_proxy", 0),
)
# Despite its name, this option limits the time to connect. The next manager is tried afterwards.
_CONNECT_MS = "grpc.min_reconnect_backoff_ms"
_SOCKET_OPTIONS = (*_OPTIONS, (_CONNECT_MS, 1000))
# Connecting takes three round trips, and a laptop may be far away.
_TLS_CONNECT_MS = 3000
# sshd forwards nothing until it has set up the session, which is slow after a boot.
_TUNNEL_CONNECT_MS = 20_000
_TLS_OPTIONS = (*_OPTIONS, ("grpc.ssl_target_name_override", "swarm-manager"))
# swarmd has no such method, so gRPC itself answers, and no manager does any work.
_PROBE_METHOD = "/swarm.api.v1.Probe/Connect"


class CallError(Exception):
    """One attempt at a call failed. It becomes the `__cause__` of the caller's SwarmError."""

    def __init__(
        self, code: grpc.StatusCode, details: str, kind: str = ErrorKind.OTHER, subject: str = ""
    ) -> None:
        super().__init__(f"{code.name}: {details}")
        self.code = code
        self.details = details
        self.kind, self.subject = kind, subject


class Channel:
    """A thread-safe channel to `target`.

    With `credentials`, it uses mutual TLS. `acts_for` and `acts_as` name the person on whose behalf
    all calls are made. With `accepts_local`, a worker answers for its own containers. If the
    root or the managers have changed, it updates `credentials` and calls `on_token_update`.
    """

    def __init__(
        self,
        target: str,
        credentials: api.Credentials | None = None,
        acts_for: str = "",
        *,
        acts_as: Visitor | None = None,
        accepts_local: bool = False,
        on_token_update: Callable[[api.Credentials], None] | None = None,
    ) -> None:
        self._target = target
        self._credentials = credentials
        self._on_token_update = on_token_update
        self._probe: Any = None
        self._metadata: tuple[tuple[str, str], ...] = ((LEVEL_HEADER, str(FEATURE_LEVEL)),)
        if acts_for:
            self._metadata += ((ACTS_FOR, acts_for),)
        if acts_as is not None:
            self._metadata += ((ACTS_AS, acts_as.to_header()),)
        if accepts_local:
            self._metadata += ((ACCEPTS_LOCAL, "true"),)
        if credentials is None:
            self._channel = grpc.insecure_channel(target, options=_SOCKET_OPTIONS)
        else:
            self._metadata += ((ROOT_HEADER, root_id_of(credentials.root_certificate_pem)),)
            tls = grpc.ssl_channel_credentials(
                credentials.root_certificate_pem, credentials.key_pem, credentials.certificate_pem
            )
            connect_ms = _TUNNEL_CONNECT_MS if target.startswith("unix:") else _TLS_CONNECT_MS
            options = (*_TLS_OPTIONS, (_CONNECT_MS, connect_ms))
            self._channel = grpc.secure_channel(target, tls, options=options)

    def call(self, method: MethodDescriptor, request: Any, timeout: float | None = None) -> Any:
        """Call `method`, and give up after `timeout` seconds. Raise CallError if the call fails.

        If the method streams its requests or responses, they are iterators of messages.
        """
        requests = "stream" if method.client_streaming else "unary"
        responses = "stream" if method.server_streaming else "unary"
        prepare = getattr(self._channel, f"{requests}_{responses}")
        path = f"/{method.containing_service.full_name}/{method.name}"
        send = prepare(path, _serialize, getattr(api, method.output_type.name).FromString)
        with _translate_errors():
            if method.server_streaming:
                return _translate_stream(send(request, timeout, self._metadata))
            response, call = send.with_call(request, timeout, self._metadata)
        if self._credentials is not None:
            self._update_token(self._credentials, dict[str, Any](call.trailing_metadata() or ()))
        return response

    def poll_connection(self, wait_s: float) -> bool | None:
        """Begin to connect. Return whether that has worked, or None if it takes over `wait_s`."""
        # gRPC's `subscribe` would save a round trip, but it delays `close` by up to 0.2 s.
        if self._probe is None:
            self._probe = self._channel.unary_unary(_PROBE_METHOD, bytes, bytes).future(b"")
        try:
            self._probe.exception(wait_s)
        except grpc.FutureTimeoutError:
            return None
        return self._probe.code() == grpc.StatusCode.UNIMPLEMENTED

    def _update_token(self, credentials: api.Credentials, trailers: dict[str, bytes]) -> None:
        known = set(credentials.manager_addresses)
        root_pem = trailers.get(NEW_ROOT_TRAILER) or credentials.root_certificate_pem
        addresses = set(trailers.get(MANAGERS_TRAILER, b"").decode().split(",")) - {""} or known
        # The address that has just worked stays, because the others may be out of our reach.
        addresses |= known & {self._target}
        if (root_pem, addresses) != (credentials.root_certificate_pem, known):
            credentials.root_certificate_pem = root_pem
            credentials.manager_addresses[:] = sorted(
                addresses, key=lambda a: (a != self._target, a)
            )
            if self._on_token_update is not None:
                self._on_token_update(credentials)

    def close(self) -> None:
        """Cancel the running calls and close the connection."""
        self._channel.close()


class Stub:
    """Has the methods of a service's generated stub, and sends their calls through a Channel."""

    def __init__(self, channel: Channel, service: ServiceDescriptor) -> None:
        self._channel = channel
        self._service = service

    def __getattr__(self, name: str) -> Any:
        return partial(self._channel.call, self._service.methods_by_name[name])


def _serialize(request: Message) -> bytes:
    return request.SerializeToString()


def _translate_stream(responses: Iterator[Message]) -> Iterator[Message]:
    with _translate_errors():
        yield from responses


@contextmanager
def _translate_errors() -> Generator[None]:
    try:
        yield
    except grpc.RpcError as error:
        sent = rejection_of(error)
        raise CallError(error.code(), str(sent), sent.kind, sent.subject) from error
