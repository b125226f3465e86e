"""Tests of the light channel's own protocol code. test_cli_client.py tests its failover."""

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.api.v1 import control_pb2
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.client.channels import CallError, StatusCode, Stub, hpack, http2
from swarm.client.channels.light import LightChannel
from tests.support.waiting import WAIT_S

CONTROL = control_pb2.DESCRIPTOR.services_by_name["Control"]
SETTINGS = bytes.fromhex("000000 04 00 00000000")


class Server(ControlServicer):
    """Echoes references. A reference such as "NOT_FOUND:text" fails the call instead."""

    def __init__(self) -> None:
        self.call_ended = threading.Event()

    def GetService(self, request, context):
        code, fails, text = request.reference.partition(":")
        if fails:
            context.abort(grpc.StatusCode[code], text)
        return api.GetServiceResponse(service={"service": {"name": request.reference}})

    def ListServices(self, request, context):
        if context.add_callback(self.call_ended.set):
            self.call_ended.wait()

    def ServiceLogs(self, request, context):
        context.add_callback(self.call_ended.set)
        for size in request.references:
            yield api.ServiceLogsResponse(warnings=["x" * int(size)])
        if request.options.follow:
            self.call_ended.wait()


@pytest.fixture(autouse=True)
def patient_channel(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait longer for a greeting, because these tests have no retries to cover a busy machine."""
    monkeypatch.setattr("swarm.client.channels.light._CONNECT_TIMEOUT_S", 60.0)


@pytest.fixture
def server(sockets: Path) -> Iterator[Server]:
    with ThreadPoolExecutor(8) as threads:
        listener, servicer = grpc.server(threads), Server()
        add_ControlServicer_to_server(servicer, listener)
        listener.add_insecure_port(f"unix:{sockets}/s")
        listener.start()
        yield servicer
        listener.stop(0).wait()
        servicer.call_ended.set()


@pytest.fixture
def channel(sockets: Path) -> Iterator[LightChannel]:
    with closing(LightChannel(f"{sockets}/s")) as opened:
        yield opened


@pytest.fixture
def control(channel: LightChannel) -> Stub:
    return Stub(channel, CONTROL)


def echo(control: Stub, text: str) -> str:
    return control.GetService(api.GetServiceRequest(reference=text)).service.service.name


def logs(control: Stub, sizes: list[int], *, follow: bool = False) -> Iterator[int]:
    request = api.ServiceLogsRequest(references=map(str, sizes), options={"follow": follow})
    return (len(response.warnings[0]) for response in control.ServiceLogs(request))


def failure_of(call: Callable[[], object]) -> tuple[StatusCode, str]:
    with pytest.raises(CallError) as caught:
        call()
    return caught.value.code, caught.value.details


@pytest.mark.parametrize("text", ["", "no such thing", "100 % größer\n✓", "long " * 1000])
def test_every_status_arrives_with_its_text(server, control, text: str) -> None:
    # The second round finds the headers in the compression table.
    for code in [*StatusCode][1:] * 2:
        assert failure_of(lambda code=code: echo(control, f"{code.name}:{text}")) == (code, text)


def test_threads_share_a_connection_and_get_their_own_answers(server, control) -> None:
    texts = [f"{number} " * 1000 for number in range(200)]
    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(lambda text: echo(control, text), texts)) == texts


@pytest.mark.parametrize("size", [16_376, 16_377, 1 << 20])
def test_requests_around_and_above_one_frame_arrive(server, control, size: int) -> None:
    assert echo(control, "x" * size) == "x" * size


def test_stream_larger_than_the_window_arrives_whole(server, control) -> None:
    sizes = [0, 1, 9 << 20, *[70_000] * 100, 2]
    assert list(logs(control, sizes)) == sizes


def test_unread_stream_does_not_hold_up_other_calls(server, control) -> None:
    unread = logs(control, [1 << 20] * 20)
    next(unread)
    assert list(logs(control, [9 << 20])) == [9 << 20]
    assert len(list(unread)) == 19


def test_abandoned_stream_is_cancelled_at_the_server(server, control) -> None:
    following = logs(control, [1], follow=True)
    next(following)
    del following
    assert server.call_ended.wait(WAIT_S)
    assert echo(control, "still connected") == "still connected"


def test_closing_cancels_running_and_later_calls(server, channel, control) -> None:
    following = logs(control, [1], follow=True)
    next(following)
    channel.close()
    assert failure_of(lambda: next(following))[0] is StatusCode.CANCELLED
    assert failure_of(lambda: echo(control, "late"))[0] is StatusCode.CANCELLED


def test_call_without_an_answer_ends_at_its_deadline(server, control) -> None:
    code, _ = failure_of(lambda: control.ListServices(api.ListServicesRequest(), 0.05))
    assert code is StatusCode.DEADLINE_EXCEEDED


@pytest.fixture
def raw_peer(sockets: Path, control) -> Iterator[Callable]:
    """Yield a function that starts a call, and returns the server's socket and a future."""
    with ThreadPoolExecutor(1) as thread, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{sockets}/s")
        listener.listen()

        def start():
            failure = thread.submit(failure_of, lambda: echo(control, "request"))
            return listener.accept()[0], failure

        yield start


def read_until(peer: socket.socket, wanted: bytes) -> None:
    received = b""
    while wanted not in received:
        chunk = peer.recv(4096)
        assert chunk, received
        received += chunk


def test_frozen_server_is_pinged_and_then_given_up(raw_peer, monkeypatch) -> None:
    monkeypatch.setattr(http2, "_PING_AFTER_S", 0.01)
    monkeypatch.setattr(http2, "_PING_TIMEOUT_S", 0.04)
    peer, failure = raw_peer()
    with peer:
        peer.sendall(SETTINGS)
        read_until(peer, bytes.fromhex("000008 06 00 00000000"))
        assert failure.result()[0] is StatusCode.UNAVAILABLE


def test_ping_is_answered_and_goaway_refuses_the_call(raw_peer) -> None:
    peer, failure = raw_peer()
    with peer:
        peer.sendall(SETTINGS)
        read_until(peer, b"request")
        peer.sendall(bytes.fromhex("000008 06 00 00000000") + b"12345678")
        read_until(peer, bytes.fromhex("000008 06 01 00000000") + b"12345678")
        peer.sendall(bytes.fromhex("000008 07 00 00000000") + bytes(8))
        assert failure.result()[0] is StatusCode.UNAVAILABLE


def test_socket_of_another_program_counts_as_unreachable(raw_peer) -> None:
    peer, failure = raw_peer()
    with peer:
        peer.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        assert failure.result()[1].startswith("failed to connect")


def test_headers_of_rfc_7541_section_c_3_are_decoded() -> None:
    decoder = hpack.Decoder()
    decoder.decode(bytes.fromhex("828684410f7777772e6578616d706c652e636f6d"))
    decoder.decode(bytes.fromhex("828684be58086e6f2d6361636865"))
    third = bytes.fromhex("828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565")
    assert decoder.decode(third)["custom-key"] == "custom-value"
    assert decoder.decode(b"\xbe") == {"custom-key": "custom-value"}
