"""Task options that the process and oci runtimes share, such as log limits and stop signals."""

from __future__ import annotations

from typing import Any

from google.protobuf.json_format import MessageToDict

from swarm import api
from swarm.model.containers.signals import signal_number
from swarm.model.services.defaults import LOG_BYTES_MAX, LOG_FILES_MAX
from swarm.worker.drivers.monitored import healthcheck
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun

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
    bytes_max, files_max = log_limits(run.log_driver.name, dict(run.log_driver.options))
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


def log_limits(driver: str, options: dict[str, str]) -> tuple[int, int]:
    """Parse Docker's json-file log options into the maximum file size and file count.

    The driver "none" gets no files. Raise RuntimeRefused for another log driver, an unknown option
    or an invalid value.
    """
    if driver == "none":
        return LOG_BYTES_MAX, 0
    if driver not in ("", "json-file", "local"):
        raise RuntimeRefused(
            f'Log driver "{driver}" needs the docker runtime. Use json-file, local or none.',
            "log_driver",
        )
    unknown = sorted(set(options) - {"max-size", "max-file"} - _IGNORED_LOG_OPTIONS)
    if unknown:
        raise RuntimeRefused(
            f'Log option "{unknown[0]}" is not supported. Use max-size or max-file.', "log_options"
        )
    size, files = options.get("max-size", ""), options.get("max-file", "")
    return (
        _size_bytes(size) if size else LOG_BYTES_MAX,
        _file_count(files) if files else LOG_FILES_MAX,
    )


def _size_bytes(text: str) -> int:
    units = {"k": 1024, "m": 1024**2, "g": 1024**3}
    number = text.lower().removesuffix("b")
    factor = units.get(number[-1:], 1)
    digits = number[:-1] if factor > 1 else number
    if not digits.isdigit() or int(digits) == 0:
        raise RuntimeRefused(
            f'log option max-size: "{text}" is not a size such as 10m', "log_options"
        )
    return int(digits) * factor


def _file_count(text: str) -> int:
    if not text.isdigit() or not 1 <= int(text) <= 999:
        raise RuntimeRefused(
            f'log option max-file: "{text}" is not a number from 1 to 999', "log_options"
        )
    return int(text)


def stop_signal_number(text: str) -> int:
    """Return a signal's number, or raise RuntimeRefused if there is no such signal."""
    try:
        return signal_number(text)
    except ValueError as error:
        raise RuntimeRefused(str(error), "stop_signal") from None
