"""Every field of every message is brought within its limits."""

import math
from dataclasses import replace

import pytest

from swarm import api
from swarm.model.calls.message_limits import clamp_message
from swarm.model.calls.rate_limit import TokenBucket
from swarm.model.limits import (
    DURATION_NS_MAX,
    FROM_NODE,
    FROM_USER,
    NODE_DESCRIPTION_BYTES_MAX,
    TASK_STATUS_BYTES_MAX,
    TIME_NS_MAX,
    Rate,
    time_after,
)


def test_message_within_limits_is_unchanged() -> None:
    hello = api.SessionHello(address="10.0.0.1", store_version=3)
    hello.description.engine.labels["zone"] = "a"
    before = hello.SerializeToString()
    assert clamp_message(hello, FROM_NODE) == ""
    assert hello.SerializeToString() == before


def test_long_text_is_cut_and_named() -> None:
    update = api.TaskStatusUpdate()
    update.status.err = "x" * 5_000
    assert (
        clamp_message(update, FROM_NODE)
        == "status.err: 5000 characters are too many (at most 4096)"
    )
    assert update.status.err == "x" * 4096


def test_numbers_that_would_overflow_are_clamped() -> None:
    request = api.CreateServiceRequest()
    request.spec.task.restart.delay_ns = 2_200_000 * 3600 * 10**9
    request.spec.task.force_update = request.spec.replicated.replicas = 2**64 - 1
    request.spec.update.max_failure_ratio = math.nan
    said = clamp_message(request, FROM_USER)
    assert said == "spec.task.restart.delay_ns: 2200000h0m0s is too large (at most 876000h0m0s)"
    assert request.spec.task.restart.delay_ns == DURATION_NS_MAX
    assert request.spec.task.force_update == 2**62
    assert request.spec.replicated.replicas == 2**53
    assert request.spec.update.max_failure_ratio == 0


def test_unknown_enum_value_is_named() -> None:
    assert "999 is not a known value" in clamp_message(api.WatchRequest(tables=[999]), FROM_USER)  # type: ignore[list-item]


def test_too_many_entries_are_dropped() -> None:
    hello = api.SessionHello()
    hello.description.images.digests.extend(["sha256:1"] * 3_000)
    hello.description.engine.labels.update({f"{n:05}": "" for n in range(3_000)})
    assert "3000 entries are too many (at most 2000)" in clamp_message(hello, FROM_NODE)
    assert len(hello.description.images.digests) == 2_000
    assert max(hello.description.engine.labels) == "01999"


def test_total_message_size_is_limited_too() -> None:
    hello = api.SessionHello()
    hello.description.hostname = "h"
    hello.description.engine.labels.update({f"{n}": "x" * 4_000 for n in range(2_000)})
    assert "description: " in clamp_message(hello, FROM_NODE)
    assert hello.description.hostname == "h"
    assert hello.description.ByteSize() <= NODE_DESCRIPTION_BYTES_MAX


def test_unknown_fields_count_too() -> None:
    update = api.TaskStatusUpdate()
    # Field 1000, 1 MiB of bytes.
    update.status.MergeFromString(b"\xc2\x3e\x80\x80\x40" + bytes(1 << 20))
    update.status.message = "started"
    assert update.ByteSize() > 1 << 20
    assert clamp_message(update, FROM_NODE)
    assert update.status.message == "started"
    assert update.status.ByteSize() < TASK_STATUS_BYTES_MAX


@pytest.mark.parametrize("by_ns", [2**63 - 1, 2_200_000 * 3600 * 10**9])
def test_sum_of_times_fits_into_a_message(by_ns: int) -> None:
    assert time_after(1_800_000_000 * 10**9, by_ns) <= TIME_NS_MAX
    assert time_after(5, -9) == 0


def test_bucket_allows_a_burst_and_then_its_rate() -> None:
    bucket = TokenBucket(Rate(per_s=2, burst=3))
    assert [bucket.try_acquire(0.0) for _ in range(4)] == [True, True, True, False]
    assert bucket.wait_s(0.0) == 0.5
    assert bucket.try_acquire(0.5)
    assert not bucket.try_acquire(0.5)
    assert bucket.wait_s(9.0, tokens=99) == 0, "a full bucket is enough"


def test_nested_lists_share_one_limit() -> None:
    limits = replace(FROM_NODE, items_total=10)
    report = api.StatusReport()
    for _ in range(4):
        report.updates.add().status.endpoints.extend([api.PortEndpoint()] * 4)
    said = clamp_message(report, limits)
    assert said == "updates.status.endpoints: all lists together are too long (at most 10)"
    assert [len(update.status.endpoints) for update in report.updates] == [4, 2, 0, 0]


def test_parts_of_a_planned_stack_are_limited() -> None:
    request = api.PlanRequest()
    request.changes.add().deploy_stack.networks.extend([api.NetworkSpec()] * 101)
    said = clamp_message(request, FROM_USER)
    assert said == "changes.deploy_stack.networks: 101 entries are too many (at most 100)"
