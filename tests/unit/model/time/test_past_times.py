"""`--at` takes the times that people type, and refuses those that name no single moment."""

import time
from datetime import datetime

import pytest

from swarm.model.time.times import format_local_time, parse_past_time


def to_ns(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 10**9


NOW_NS = to_ns("2027-01-06T10:00:00+01:00")


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("09:05", "2027-01-06T09:05+01:00"),
        ("9:05", "2027-01-06T09:05+01:00"),
        (" 9:05:30 ", "2027-01-06T09:05:30+01:00"),
        ("10:00", "2027-01-06T10:00+01:00"),
        ("14:05", "2027-01-05T14:05+01:00"),
        ("09:30 UTC", "2027-01-05T09:30Z"),
        ("2027-01-05 14:05", "2027-01-05T14:05+01:00"),
        ("2026-07-05T14:05:09", "2026-07-05T14:05:09+02:00"),
        ("2027-01-05", "2027-01-05T00:00+01:00"),
        ("2027-01-05T14:05:00Z", "2027-01-05T14:05Z"),
        ("2027-01-05T14:05:00-08:00", "2027-01-05T22:05Z"),
        ("2026-10-25 02:30 CEST", "2026-10-25T02:30+02:00"),
        ("2026-10-25 02:30 CET", "2026-10-25T02:30+01:00"),
        ("1799154300", "2027-01-05T14:05+01:00"),
        ("1h30m", "2027-01-06T08:30+01:00"),
    ],
)
def test_time_is_read_in_the_local_zone(text, moment):
    assert parse_past_time(text, NOW_NS) == to_ns(moment)


def test_printed_time_can_be_typed_again():
    assert format_local_time(NOW_NS) == "2027-01-06 10:00:00 CET"
    assert parse_past_time(format_local_time(NOW_NS), NOW_NS) == NOW_NS
    assert parse_past_time(format_local_time(NOW_NS - 1), NOW_NS) == NOW_NS


def test_yesterday_keeps_its_own_offset():
    now_ns = to_ns("2026-10-25T10:00+01:00")
    assert parse_past_time("14:05", now_ns) == to_ns("2026-10-24T14:05+02:00")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        *((text, "write a time") for text in ("", " ", "0", "1405", "24:00", "2pm", "14.05")),
        *((text, "write a time") for text in ("2027-02-30 10:00", "0001-01-01", "-5m")),
        ("2027-01-06 10:01", "in the future"),
        ("2026-03-29 02:30", "doesn't exist here"),
        ("2026-10-25 02:30", r"came twice here\. Write .*\+02:00 or .*\+01:00"),
        ("09:05 EST", "EST isn't this machine's zone"),
    ],
)
def test_unclear_time_is_refused(text, error):
    with pytest.raises(ValueError, match=error):
        parse_past_time(text, NOW_NS)
