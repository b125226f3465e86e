"""A simulated year, in which a worker is off for ten months. `-s` shows each quarter's sizes."""

from collections import Counter

import pytest

from swarm import api
from tests.support.stories.year import AWAY, Shop

# These have fixed limits, which a shop doesn't reach in its first months.
_CAPPED = ("AuditLog.", "RequestMemory.", "RecentChanges.")
_DAYS_AWAY = range(31, 335)


@pytest.mark.timeout(3600)
def test_nothing_expires_or_keeps_growing_in_a_year() -> None:
    shop, peaks = Shop(), [Counter[str]() for _ in range(4)]
    world, databases = shop.world, ("archive", "shop_db")
    shop.pass_day()
    for name in databases:
        shop.open_data(name).rows.add(name)
    for day in range(2, 366):
        away = world.machines[AWAY]
        (away.power_off if day in _DAYS_AWAY else away.power_on)()
        shop.pass_day()
        troubled = {problem.name for problem in shop.list_problems()}
        assert troubled == ({AWAY, "archive"} if day in _DAYS_AWAY else set()), f"day {day}"
        saved = [one.volume_by_name for one in world.repositories.list_all()]
        for name in databases:
            assert any(name in one and name in one[name].rows for one in saved), f"day {day}"
        peaks[day * 4 // 366] |= shop.measure_state()

    assert all(shop.open_data(name).rows == {name} for name in databases)
    for row in world.store.rows(api.ServiceRevision):
        digest = row.spec.task.container.image.partition("@")[2]
        assert not digest or world.store.image(digest), "each revision can be brought back"
    for name in peaks[-1]:
        sizes = [peak[name] for peak in peaks]
        if "." not in name or name.startswith(_CAPPED):
            print(name, *sizes)
        # Numbers get longer, and tasks move between nodes.
        assert name.startswith(_CAPPED) or sizes[-1] <= 1.1 * sizes[0] + 10, (name, sizes)
