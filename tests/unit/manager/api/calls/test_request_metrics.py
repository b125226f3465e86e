"""Tests for the counters of API requests."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from types import SimpleNamespace

import grpc
import grpc.aio
import pytest

from swarm.manager.api.calls.authorization import CONTROL_METHODS, STREAMED_METHODS
from swarm.manager.api.calls.request_metrics import RequestMetrics
from swarm.manager.errors import Unavailable


async def answer_once(error: BaseException | None, _context: None) -> str:
    if error is not None:
        raise error
    return "answer"


async def answer_twice(error: BaseException | None, context: None) -> AsyncIterator[str]:
    yield await answer_once(error, context)
    yield "answer"


def instrumented_control() -> tuple[SimpleNamespace, RequestMetrics]:
    methods = {n: answer_twice if n in STREAMED_METHODS else answer_once for n in CONTROL_METHODS}
    control, metrics = SimpleNamespace(**methods), RequestMetrics()
    metrics.instrument(control)
    return control, metrics


def counts_of(metrics: RequestMetrics) -> dict[tuple[str, str], float]:
    samples = metrics.collect()[0].samples
    return {(sample.labels["method"], sample.labels["code"]): sample.value for sample in samples}


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (Unavailable("no leader"), "UNAVAILABLE"),
        (asyncio.CancelledError(), "CANCELLED"),
        (KeyError("a bug"), "INTERNAL"),
    ],
)
async def test_failed_request_is_counted_by_its_code(error: BaseException, code: str) -> None:
    control, metrics = instrumented_control()
    assert await control.GetNode(None, None) == "answer"
    with pytest.raises(type(error)):
        await control.GetNode(error, None)
    assert counts_of(metrics) == {("GetNode", "OK"): 1, ("GetNode", code): 1}


async def test_stream_is_counted_when_it_ends() -> None:
    control, metrics = instrumented_control()
    assert len([answer async for answer in control.Watch(None, None)]) == 2
    abandoned = control.Watch(None, None)
    await anext(abandoned)
    assert counts_of(metrics) == {("Watch", "OK"): 1}
    await abandoned.aclose()
    assert counts_of(metrics) == {("Watch", "OK"): 1, ("Watch", "CANCELLED"): 1}


async def test_all_methods_with_all_codes_make_few_series() -> None:
    control, metrics = instrumented_control()
    for name in CONTROL_METHODS:
        for code in grpc.StatusCode:
            error = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata())
            call = getattr(control, name)(error, None)
            with suppress(grpc.aio.AioRpcError):
                await (anext(call) if name in STREAMED_METHODS else call)
    assert sum(counts_of(metrics).values()) == len(CONTROL_METHODS) * len(grpc.StatusCode)
    assert sum(len(metric.samples) for metric in metrics.collect()) <= 300
