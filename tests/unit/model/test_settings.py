"""Labels that hold a service's settings."""

import pytest

from swarm.model.settings import check_settings


@pytest.mark.parametrize(
    ("label", "value", "error"),
    [
        ("swarm.restart.max_delay", "8s", "Did you mean swarm.restart.max-delay?"),
        ("swarm.restart.max-delay", "8", "Use a value such as 1m."),
        ("swarm.restart.max-delay", "-8s", "can't be negative"),
    ],
)
def test_wrong_setting_is_refused_with_a_remedy(label, value, error):
    check_settings({"swarm.restart.max-delay": "0", "swarm.cronjob.enable": "true"})
    with pytest.raises(ValueError, match=error):
        check_settings({label: value})
