"""The agent logs the tracebacks of bugs, and none for a caller that has hung up."""

import logging

import pytest
from grpc._cython.cygrpc import ExecuteBatchError

from swarm.worker.own_log import is_worth_logging

GRPC = "grpc._cython.cygrpc"


@pytest.mark.parametrize(
    ("name", "message", "error", "is_logged"),
    [
        (GRPC, "ExecuteBatchError raised in core", ExecuteBatchError(), False),
        (GRPC, "Unexpected [KeyError] raised by servicer method", KeyError(), True),
        ("swarm.worker.session", "The session failed", ExecuteBatchError(), True),
        ("asyncio", "Future exception was never retrieved", BrokenPipeError(), False),
        ("asyncio", "Task exception was never retrieved", BrokenPipeError(), True),
        ("swarm.worker.agent", "Connected", None, True),
    ],
)
def test_only_hangups_are_dropped(name, message, error, is_logged) -> None:
    info = error and (type(error), error, None)
    record = logging.LogRecord(name, logging.ERROR, "", 0, message, (), info)
    assert is_worth_logging(record) == is_logged
