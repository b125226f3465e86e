"""Labels that hold a service's settings."""

import pytest

from swarm import api
from swarm.model.services.settings import check_settings


def labelled(labels: dict[str, str]) -> api.ServiceSpec:
    return api.ServiceSpec(annotations=api.Annotations(labels=labels))


@pytest.mark.parametrize(
    ("label", "value", "error"),
    [
        ("swarm.restart.max_delay", "8s", "Did you mean swarm.restart.max-delay?"),
        ("swarm.schedule.tz", "UTC", "Did you mean swarm.schedule.timezone?"),
        ("swarm.shedule", "@daily", "Did you mean swarm.schedule[?]"),
        ("swarm.restart.max-delay", "8", "Use a value such as 1m."),
        ("swarm.restart.max-delay", "-8s", "can't be negative"),
    ],
)
def test_wrong_setting_is_refused_with_a_remedy(label, value, error):
    check_settings(labelled({"swarm.restart.max-delay": "0", "swarm.cronjob.enable": "true"}))
    with pytest.raises(ValueError, match=error):
        check_settings(labelled({label: value}))
