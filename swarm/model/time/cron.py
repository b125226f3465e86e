"""Cron expressions and time zones. All times are Unix nanoseconds."""

from __future__ import annotations

from bisect import bisect_right
from datetime import UTC, datetime, tzinfo
from difflib import get_close_matches
from functools import cache, lru_cache

from swarm.model.limits import SCHEDULE_LENGTH_MAX
from swarm.model.time.durations import NS_PER_SECOND

MANUAL = "manual"
_EXPRESSION_BY_WORD = {
    MANUAL: "",
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
# By then, every zone follows the last rules that tzdata knows.
_YEAR_2030_NS = 1_893_456_000 * NS_PER_SECOND
_FIELDS = "minute, hour, day of the month, month and day of the week"


@lru_cache(maxsize=1024)
def parse_expression(text: str) -> str:
    """Return the schedule as cronsim reads it, or "" for `manual`. Raise ValueError if invalid."""
    from cronsim import CronSim, CronSimError

    if len(text) > SCHEDULE_LENGTH_MAX:
        raise ValueError(f"it is longer than {SCHEDULE_LENGTH_MAX} characters")
    fields = text.lower().split()
    if len(fields) == 1 and fields[0] in _EXPRESSION_BY_WORD:
        return _EXPRESSION_BY_WORD[fields[0]]
    if len(fields) not in (5, 6):
        hint = _suggest(get_close_matches(" ".join(fields), _EXPRESSION_BY_WORD, n=1))
        raise ValueError(f"it needs five fields ({_FIELDS}), or six with seconds first{hint}")
    # cronsim applies Debian's rules for summer time only if there are five fields.
    expression = " ".join(fields[1:] if len(fields) == 6 and fields[0] == "0" else fields)
    try:
        next(CronSim(expression, datetime.fromtimestamp(0, UTC)))
    except CronSimError as error:
        raise ValueError(f"its {str(error).removeprefix('Bad ')} field is wrong") from None
    except StopIteration:
        raise ValueError("no date matches it") from None
    return expression


@cache
def load_zone(name: str) -> tzinfo:
    """Return a time zone of the package tzdata. Raise ValueError if it has none of this name.

    The machine's own zones aren't used, because all managers must agree on the rules.
    """
    from importlib.resources import files
    from zoneinfo import ZoneInfo

    import tzdata

    names = files(tzdata).joinpath("zones").read_text().split()
    if name not in names:
        # Users often give only the city.
        name_by_word = {word.lower(): one for one in names for word in (one, one.split("/")[-1])}
        # Similar abbreviations, such as CEST and EST, are hours apart.
        cutoff = 1 if len(name) <= len("CEST") else 0.8
        words = get_close_matches(name[:SCHEDULE_LENGTH_MAX].lower(), name_by_word, 1, cutoff)
        hint = _suggest([name_by_word[word] for word in words])
        raise ValueError(f"there is no such time zone{hint}")
    with files(tzdata).joinpath("zoneinfo", name).open("rb") as file:
        return ZoneInfo.from_file(file, key=name)


def _suggest(matches: list[str]) -> str:
    return f" (did you mean {matches[0]}?)" if matches else ""


def next_time_ns(expression: str, zone: str, after_ns: int) -> int:
    """Return the first time of the schedule that is later than `after_ns`."""
    from cronsim import CronSim

    start = datetime.fromtimestamp(after_ns // NS_PER_SECOND, load_zone(zone))
    times_ns = (int(time.timestamp()) * NS_PER_SECOND for time in CronSim(expression, start))
    # During an hour that the end of summer time repeats, cronsim begins in the past.
    return next(time_ns for time_ns in times_ns if time_ns > after_ns)


def second_time_ns(expression: str, zone: str, after_ns: int) -> int:
    """Return the time of the schedule that follows `next_time_ns`."""
    return next_time_ns(expression, zone, next_time_ns(expression, zone, after_ns))


def ever_matches(expression: str, zone: str) -> bool:
    """Return False if the schedule has no time, because summer time skips all of them."""
    try:
        next_time_ns(expression, zone, _YEAR_2030_NS)
    except StopIteration:
        return False
    return True


def latest_time_ns(expression: str, zone: str, first_ns: int, until_ns: int) -> int:
    """Return the schedule's last time up to `until_ns`. `first_ns` is one that isn't later.

    The search bisects, because a long outage can span millions of times.
    """
    seconds_ns = range(first_ns, until_ns + 1, NS_PER_SECOND)
    if next_time_ns(expression, zone, first_ns) > until_ns:
        return first_ns
    index = bisect_right(seconds_ns, until_ns, key=lambda ns: next_time_ns(expression, zone, ns))
    return seconds_ns[index]


def format_time(time_ns: int, zone: str) -> str:
    """Return a time such as "2027-01-31 02:30:00 CET"."""
    return f"{datetime.fromtimestamp(time_ns // NS_PER_SECOND, load_zone(zone)):%F %T %Z}"
