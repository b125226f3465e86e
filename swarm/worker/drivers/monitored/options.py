"""Task options that the process and oci runtimes share, such as log limits and stop signals."""

from __future__ import annotations

from typing import Any

from google.protobuf.json_format import MessageToDict

from swarm import api
from swarm.model.containers.signals import signal_number
from swarm.worker.drivers.monitored import healthcheck
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun
from swarm.worker.runtime.log_files.limits import LogLimits, log_limits

# These options of Docker's drivers only change how lines are labelled, buffered or stored.
_IGNORED_LOG_OPTIONS = {
    "compress", "env", "env-regex", "labels", "labels-regex", "max-buffer-size", "mode", "tag",
}  # fmt: skip

# These task settings are passed on to the monitor process in `launch.json`.
_STDIO_KEYS = ("tty", "open_stdin", "attach_first", "log_bytes_max", "log_files_max")


def run_options(
    run: TaskRun, image_signal: str = "", image_check: api.HealthCheck | None = None
) -> dict[str, Any]:
    """Return the task settings shared by the process and oci runtimes.

    Raise RuntimeRefused if a setting is invalid.
    """
    bytes_max, files_max = check_log_driver(run.log_driver)
    stop_signal = run.container.stop_signal or image_signal
    if stop_signal:
        stop_signal_number(stop_signal)
    check = healthcheck.merge_checks(run.container.health_check, image_check)
    return {
        "name": run.name,
        "labels": dict(run.container.labels),
        "tty": run.container.tty,
        "open_stdin": run.container.open_stdin,
        "attach_first": run.container.attach_first,
        "stop_signal": stop_signal,
        "log_bytes_max": bytes_max,
        "log_files_max": files_max,
        "healthcheck": MessageToDict(check) if check else None,
    }


def launch_options(run: dict[str, Any]) -> dict[str, Any]:
    """Return the subset of a task's settings that its monitor process needs."""
    return {name: run[name] for name in _STDIO_KEYS}


def check_log_driver(driver: api.LogDriver) -> LogLimits:
    """Return the log's limits. Raise RuntimeRefused for an unsupported driver, option or value."""
    if driver.name not in ("", "json-file", "local", "none"):
        raise RuntimeRefused(
            f'Log driver "{driver.name}" needs the docker runtime. Use json-file, local or none.',
            "log_driver",
        )
    unknown = sorted(set(driver.options) - {"max-size", "max-file"} - _IGNORED_LOG_OPTIONS)
    if unknown and driver.name != "none":
        raise RuntimeRefused(
            f'Log option "{unknown[0]}" is not supported. Use max-size or max-file.', "log_options"
        )
    try:
        return log_limits(driver)
    except ValueError as error:
        raise RuntimeRefused(str(error), "log_options") from None


def stop_signal_number(text: str) -> int:
    """Return a signal's number, or raise RuntimeRefused if there is no such signal."""
    try:
        return signal_number(text)
    except ValueError as error:
        raise RuntimeRefused(str(error), "stop_signal") from None
