"""Between a task that runs and all who care: its log, its guests, and whoever asks how it ended."""

from __future__ import annotations

import os
import selectors
import signal
import time

from swarm.worker.runtime.monitor.frames import READ_BYTES
from swarm.worker.runtime.monitor.guests import AttachedClients
from swarm.worker.runtime.monitor.log import LineSplitter, Log


class Relay:
    """Brings what the task writes into the log and to its guests, reaps, and ends with the task."""

    def __init__(
        self, task: int, streams: dict[int, bytes], log: Log, guests: AttachedClients
    ) -> None:
        self._task = task
        self._log = log
        self._guests = guests
        self._code: int | None = None
        self._selector = guests.selector
        woken, waking = os.pipe()
        os.set_blocking(woken, False)
        os.set_blocking(waking, False)
        signal.signal(signal.SIGCHLD, noop_handler)
        signal.set_wakeup_fd(waking, warn_on_full_buffer=False)
        self._selector.register(woken, selectors.EVENT_READ, self._handle_wakeup)
        self._streams = {
            descriptor: LineSplitter(stream, log.bytes_max)
            for descriptor, stream in streams.items()
        }
        self._reading = False
        for descriptor in streams:
            os.set_blocking(descriptor, False)

    def run(self) -> int:
        """The task's exit code, 128 + n after signal n."""
        self._reap_children()  # it may have ended before the handler was there
        while self._code is None:
            self._set_reading(self._guests.have_room())
            for key, mask in self._selector.select(self._timeout_s()):
                key.data(key.fd, mask)
            for lines in self._streams.values():
                self._log.append(lines.flush_overdue(time.time_ns()))
        self._kill_descendants()
        for descriptor in list(self._streams):
            while self._read_stream(descriptor):
                pass
        return self._code

    def _timeout_s(self) -> float | None:
        timeouts = [self._guests.timeout_s(), *(s.timeout_s() for s in self._streams.values())]
        return min((timeout for timeout in timeouts if timeout is not None), default=None)

    def _set_reading(self, wanted: bool) -> None:
        """What is not read waits in the task's own pipe, and the task with it."""
        if wanted == self._reading:
            return
        self._reading = wanted
        for descriptor in self._streams:
            if wanted:
                self._selector.register(descriptor, selectors.EVENT_READ, self._read_stream)
            else:
                self._selector.unregister(descriptor)

    def _handle_wakeup(self, descriptor: int, _mask: int) -> None:
        os.read(descriptor, READ_BYTES)
        self._reap_children()

    def _read_stream(self, descriptor: int, _mask: int = 0) -> bool:
        lines = self._streams[descriptor]
        try:
            data = os.read(descriptor, READ_BYTES)
        except BlockingIOError:
            if self._code is not None:
                self._close_stream(descriptor)
            return False
        except OSError:  # the other side of a terminal is closed
            data = b""
        if data:
            self._log.append(lines.feed(data, time.time_ns()))
            self._guests.send_output(lines.stream, data)
            return True
        self._close_stream(descriptor)
        return False

    def _close_stream(self, descriptor: int) -> None:
        self._log.append(self._streams.pop(descriptor).flush(time.time_ns()))
        if self._reading:
            self._selector.unregister(descriptor)
        os.close(descriptor)

    def _reap_children(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            if pid == self._task:
                code = os.waitstatus_to_exitcode(status)
                self._code = code if code >= 0 else 128 - code

    def _kill_descendants(self) -> None:
        """What a task leaves behind dies with it; orphans become our children one by one."""
        children = f"/proc/self/task/{os.getpid()}/children"
        while True:
            try:
                with open(children) as file:  # noqa: PTH123
                    for pid in file.read().split():
                        os.kill(int(pid), signal.SIGKILL)
            except ProcessLookupError:
                pass
            except OSError:
                return
            try:
                os.waitpid(-1, 0)
            except ChildProcessError:
                return


def noop_handler(_number: int, _frame: object) -> None:
    """The signal's byte in the wakeup pipe is all that is wanted of it."""
