"""Tests that calls ended by a shutdown or a disconnect aren't logged as errors."""

import logging

import grpc
import grpc.aio
import pytest

from swarm.manager.api.calls.interceptor import status_of


@pytest.mark.parametrize("in_group", [False, True])
def test_a_stream_whose_server_stops_leaves_no_traceback(
    caplog: pytest.LogCaptureFixture, in_group: bool
) -> None:
    ended = grpc.aio.BaseError("Server already stopped.")
    error = ExceptionGroup("calls", [ended]) if in_group else ended
    code, _ = status_of(error, "/swarm.api.v1.Managers/Relay")
    assert code is grpc.StatusCode.UNAVAILABLE
    assert not caplog.records


def test_unexpected_error_in_an_ended_call_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    error = ExceptionGroup("calls", [grpc.aio.BaseError("ended"), KeyError("x")])
    assert status_of(error, "/swarm.api.v1.Control/Calls")[0] is grpc.StatusCode.INTERNAL
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
