"""Counts and times the calls of the control API for Prometheus."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

import grpc
from prometheus_client import Metric

from swarm.host.metrics import MetricGroup
from swarm.manager.api.calls.authorization import CONTROL_METHODS, STREAMED_METHODS
from swarm.manager.api.calls.interceptor import Context, expected_status

# There are over 1,000 pairs of a method and a code, but a manager may have only 400 series.
_PAIRS_MAX = 80

API_REQUESTS = MetricGroup("Requests to a manager")
_REQUESTS = API_REQUESTS.define(
    "swarm_api_requests_total",
    "counter",
    "Authorized requests that have ended, by gRPC's status code. A forwarded request also counts "
    f"on the leader. After {_PAIRS_MAX} series, new ones get the method `other`.",
    ("method", "code"),
)
_DURATION = API_REQUESTS.define(
    "swarm_api_request_seconds",
    "summary",
    "Time to answer a request. Streams of answers, such as logs and events, are left out.",
    ("method",),
)


class RequestMetrics:
    """The number and duration of the requests that one manager has answered."""

    def __init__(self) -> None:
        self._count_by_method_and_code = Counter[tuple[str, str]]()
        self._duration = _DURATION.new_summary()

    def instrument(self, control: object) -> None:
        """Replace each RPC method of a control API with one that measures its calls.

        This covers every way to reach the API, which are the socket, TLS and `Control.Calls`.
        """
        for name in CONTROL_METHODS:
            wrap = self._wrap_stream if name in STREAMED_METHODS else self._wrap_unary
            setattr(control, name, wrap(name, getattr(control, name)))

    def collect(self) -> list[Metric]:
        counts = _REQUESTS.with_series(self._count_by_method_and_code.items())
        return [counts, *self._duration.collect()]

    def _wrap_unary(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        async def measured(request: Any, context: Context) -> Any:
            started, code = time.monotonic(), grpc.StatusCode.OK
            try:
                return await method(request, context)
            except BaseException as error:
                code = _code_of(error)
                raise
            finally:
                self._count_request(name, code)
                self._duration.labels(name).observe(time.monotonic() - started)

        return measured

    def _wrap_stream(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        async def measured(request: Any, context: Context) -> AsyncIterator[Any]:
            code = grpc.StatusCode.OK
            try:
                async with aclosing(method(request, context)) as answers:
                    async for answer in answers:
                        yield answer
            except BaseException as error:
                code = _code_of(error)
                raise
            finally:
                self._count_request(name, code)

        return measured

    def _count_request(self, method: str, code: grpc.StatusCode) -> None:
        counts = self._count_by_method_and_code
        if len(counts) >= _PAIRS_MAX and (method, code.name) not in counts:
            method = "other"
        counts[method, code.name] += 1


def _code_of(error: BaseException) -> grpc.StatusCode:
    if isinstance(error, asyncio.CancelledError | GeneratorExit):
        return grpc.StatusCode.CANCELLED
    status = expected_status(error)
    return status[0] if status is not None else grpc.StatusCode.INTERNAL
