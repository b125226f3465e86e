"""Tests for parsing Docker's log options."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.worker.drivers.monitored.options import check_log_driver
from swarm.worker.runtime.driver import RuntimeRefused
from swarm.worker.runtime.monitor.log import Log


def log_limits(driver, options):
    return check_log_driver(api.LogDriver(name=driver, options=options))


def test_log_limits():
    assert log_limits("", {}) == (4 << 20, None)
    assert log_limits("json-file", {"max-size": "5k", "max-file": "2"}) == (5120, 2)
    assert log_limits("local", {"max-size": "2MB"}) == (2 << 20, 3)
    assert log_limits("", {"max-size": "1g", "max-file": "2"}) == (4 << 20, 512)
    assert log_limits("", {"max-file": "1"}) == ((10 << 20) // 3, 3)
    assert log_limits("", {"tag": "{{.Name}}", "compress": "true"}) == log_limits("", {})


def test_log_driver_none_keeps_no_output(tmp_path):
    log = Log(str(tmp_path / "log"), *log_limits("none", {}))
    log.append(b"line\n")
    log.close()
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("driver", "options", "field"),
    [
        ("syslog", {}, "log_driver"),
        ("", {"max-sise": "1m"}, "log_options"),
        ("", {"max-size": "ten"}, "log_options"),
        ("", {"max-size": "0"}, "log_options"),
        ("", {"max-file": "0"}, "log_options"),
    ],
)
def test_log_options_that_are_refused(driver: str, options: dict[str, str], field: str):
    with pytest.raises(RuntimeRefused) as refused:
        log_limits(driver, options)
    assert refused.value.field == field
