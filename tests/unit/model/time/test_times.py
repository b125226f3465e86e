"""Tests that --since and --until are parsed as in Docker."""

import pytest

from swarm.model.time.times import parse_time

NOW_NS = 1_700_000_000_000_000_000


@pytest.mark.parametrize(
    ("text", "at_ns"),
    [
        (None, 0),
        ("0", 1),
        ("1m30s", NOW_NS - 90_000_000_000),
        ("1700000000", NOW_NS),
        ("1700000000.123456789", NOW_NS + 123_456_789),
        ("2023-11-14T22:13:20.5Z", NOW_NS + 500_000_000),
        ("2023-11-14T23:13:20+01:00", NOW_NS),
        ("9999-12-31", 2**63 - 1),
        ("9999999999", 2**63 - 1),
        ("1960-01-01", 1),
    ],
)
def test_moments(text, at_ns):
    assert parse_time("since", text, NOW_NS) == at_ns


def test_days_and_times_of_day_are_understood():
    assert parse_time("since", "2d", NOW_NS) == parse_time("since", "48h", NOW_NS)
    assert 0 <= NOW_NS - parse_time("since", "14:05", NOW_NS) < 25 * 3600 * 10**9


def test_invalid_time_is_rejected():
    with pytest.raises(ValueError, match='invalid value for "since"'):
        parse_time("since", "yesterday", NOW_NS)
