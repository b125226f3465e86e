"""Reports swarmd's status to systemd with the sd_notify(3) protocol, and asks for the machine's."""

import asyncio
import logging
import os
import socket
import subprocess
import time
from collections.abc import Generator, MutableMapping
from contextlib import contextmanager

log = logging.getLogger(__name__)

# systemd expects one ping per watchdog period. We send three to be safe.
_PINGS_PER_PERIOD = 3
# swarmd must not hang if systemd's notification queue is full.
_SEND_TIMEOUT_S = 1.0


def is_machine_stopping() -> bool:
    """Return True if systemd is shutting the machine down or rebooting it.

    This sets no timeout, because systemd is busiest during a shutdown. systemctl has its own.
    """
    try:
        done = subprocess.run(("systemctl", "is-system-running"), capture_output=True, check=False)
    except OSError:
        return False
    return done.stdout.strip() == b"stopping"


class Supervisor:
    """Tells systemd when swarmd is ready, reloading or stopping, and feeds its watchdog.

    systemd's variables are removed from `environment`, so that child processes don't inherit them.
    If swarmd isn't running under systemd, this class does nothing.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        self._address = environment.pop("NOTIFY_SOCKET", "")
        self.watchdog_s = _watchdog_s(environment)
        self._watching: asyncio.Task[None] | None = None
        self._ping = ["WATCHDOG=1"]
        self._status: str | None = None

    def notify_ready(self, status: str) -> None:
        """Tell systemd that swarmd is ready, with a status line, and start the watchdog pings."""
        self._status = status
        self._sd_notify("READY=1", f"STATUS={status}")
        if self.watchdog_s and self._watching is None:
            self._watching = asyncio.create_task(self._feed_watchdog(), name="watchdog")

    @contextmanager
    def reloading(self) -> Generator[None]:
        """Tell systemd that a reload is in progress, unless swarmd is still starting."""
        if self._status is None:
            yield
            return
        self._sd_notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
        try:
            yield
        finally:
            self.notify_ready(self._status)

    def notify_stopping(self) -> None:
        """Make systemd wait for as long as the pings continue, because tasks may stop slowly."""
        self._ping.append(f"EXTEND_TIMEOUT_USEC={self.watchdog_s * 1e6:.0f}")
        self._sd_notify("STOPPING=1", "STATUS=stopping", *self._ping)

    def close(self) -> None:
        if self._watching is not None:
            self._watching.cancel()

    async def _feed_watchdog(self) -> None:
        """Ping the watchdog regularly, so systemd restarts swarmd if the event loop hangs."""
        while True:
            self._sd_notify(*self._ping)
            await asyncio.sleep(self.watchdog_s / _PINGS_PER_PERIOD)

    def _sd_notify(self, *lines: str) -> None:
        if not self._address:
            return
        # A leading "@" stands for the zero byte that starts an abstract socket name.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(_SEND_TIMEOUT_S)
                sender.sendto("\n".join(lines).encode(), address)
        except OSError as error:
            log.warning("systemd can't be notified (%s): %s", lines[0], error)


def _watchdog_s(environment: MutableMapping[str, str]) -> float:
    """Return systemd's watchdog period in seconds, or 0 if the watchdog is off."""
    period_us, pid = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
    if not period_us.isdecimal() or (pid and pid != str(os.getpid())):
        return 0.0
    return int(period_us) / 1e6
