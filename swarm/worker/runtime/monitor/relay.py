"""The event loop of a task's monitor process, which runs until the task exits."""

from __future__ import annotations

import os
import selectors
import signal
import time

from swarm.worker.runtime.monitor.clients import AttachedClients
from swarm.worker.runtime.monitor.frames import READ_BYTES
from swarm.worker.runtime.monitor.log import LineSplitter, Log


class Relay:
    """Copies a task's output to its log and attached clients, and reaps child processes."""

    def __init__(
        self, task: int, streams: dict[int, bytes], log: Log, clients: AttachedClients
    ) -> None:
        self._task = task
        self._log = log
        self._clients = clients
        self._code: int | None = None
        self._selector = clients.selector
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
        """Relay output until the task exits, and return its exit code (128 + n for signal n)."""
        self._reap_children()  # The task may have exited before the SIGCHLD handler was installed.
        while self._code is None:
            self._set_reading(self._clients.have_room())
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
        timeouts = [self._clients.timeout_s(), *(s.timeout_s() for s in self._streams.values())]
        return min((timeout for timeout in timeouts if timeout is not None), default=None)

    def _set_reading(self, wanted: bool) -> None:
        """Pause or resume reading the task's output, to apply backpressure to the task."""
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
        except OSError:  # Reading from a PTY fails once its other end is closed.
            data = b""
        if data:
            self._log.append(lines.feed(data, time.time_ns()))
            self._clients.send_output(lines.stream, data)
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
        """Kill every process that the task left behind, including their children."""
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
    """Do nothing, so that the signal only wakes up the event loop."""
