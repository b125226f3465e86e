"""Tests for cron expressions and time zones."""

from datetime import datetime

import pytest

from swarm.model.time.cron import latest_time_ns, load_zone, next_time_ns, parse_expression


def ns(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 10**9


@pytest.mark.parametrize(
    ("schedule", "after", "expected"),
    [
        ("@daily", "2027-01-01T12:00+01:00", "2027-01-02T00:00+01:00"),
        ("*/5 * * * * *", "2027-01-01T12:00:05Z", "2027-01-01T12:00:10Z"),
        ("30 2 * * *", "2027-03-28T00:00+01:00", "2027-03-28T03:00+02:00"),
        ("0 30 2 * * *", "2027-03-28T00:00+01:00", "2027-03-28T03:00+02:00"),
        ("30 2 * * *", "2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),
        ("30 2 * * *", "2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
        ("*/30 * * * *", "2027-10-31T02:30+02:00", "2027-10-31T02:00+01:00"),
    ],
)
def test_next_time_is_later_and_follows_summer_time(schedule, after, expected) -> None:
    assert next_time_ns(parse_expression(schedule), "Europe/Berlin", ns(after)) == ns(expected)


def test_latest_time_is_found_after_a_year() -> None:
    first_ns, until_ns = ns("2027-01-01T00:00Z"), ns("2028-01-01T00:00:07Z")
    assert latest_time_ns("*/5 * * * * *", "UTC", first_ns, until_ns) == ns("2028-01-01T00:00:05Z")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("daily", "did you mean @daily"),
        ("", "five fields"),
        ("@every 5m", "five fields"),
        ("61 * * * *", "minute field"),
        ("0 0 30 2 *", "day-of-month field"),
        ("* * */20 * 1L", "no date matches"),
        ("1," * 200, "longer than"),
    ],
)
def test_wrong_schedule_is_explained(text, error) -> None:
    with pytest.raises(ValueError, match=error):
        parse_expression(text)


@pytest.mark.parametrize("name", ["Berlin", "europe/berlin", "Europe/Berln"])
def test_wrong_zone_gets_a_suggestion(name) -> None:
    with pytest.raises(ValueError, match="did you mean Europe/Berlin"):
        load_zone(name)


def test_abbreviation_of_a_zone_gets_no_suggestion() -> None:
    with pytest.raises(ValueError, match=r"no such time zone$"):
        load_zone("CEST")
