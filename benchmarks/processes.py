"""Start and measure daemons, and make sure that they exit with the benchmark."""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import shutil
import signal
import subprocess
import time
from array import array
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from pathlib import Path

# The parts of an entry in /proc/PID/pagemap.
_IS_PRESENT = 1 << 63
_FRAME_MASK = (1 << 55) - 1


def run(benchmark: Coroutine[None, None, None]) -> None:
    """Run a benchmark, cleaning up on SIGTERM and SIGHUP just as on Ctrl-C."""

    def interrupt(number: int, _frame: object) -> None:
        raise SystemExit(128 + number)

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    try:
        asyncio.run(benchmark)
    except KeyboardInterrupt:
        raise SystemExit(128 + signal.SIGINT) from None


def start(
    command: Sequence[str | Path], log: Path, environment: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a daemon in its own session, so that Ctrl-C only reaches the benchmark.

    On Linux, the kernel kills the daemon if the calling thread exits. For a fair comparison, every
    daemon gets the same raised priority that swarmd gives itself.
    """
    arguments = [str(word) for word in command]
    if shutil.which("setpriv") is not None:
        arguments = ["setpriv", "--pdeathsig", "KILL", "--", *arguments]
    with log.open("ab") as output:
        process = subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            env={**os.environ, **(environment or {})},
        )
    with contextlib.suppress(OSError):
        Path(f"/proc/{process.pid}/autogroup").write_text("-10")
    return process


def stop_process(process: subprocess.Popen[bytes], timeout_s: float = 20.0) -> None:
    """Stop a process with SIGTERM, followed by SIGKILL after the timeout."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
    process.wait()


def children_of(pid: int) -> list[int]:
    children: list[int] = []
    with contextlib.suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                children += map(int, (thread / "children").read_text().split())
    return children


def kill(pids: Sequence[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the CPU time of these processes, and of their children that have ended."""
    seconds = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            # This is the process's clock, as clock_getcpuclockid(3) returns it on Linux.
            seconds += time.clock_gettime(~pid << 3 | 2)
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            seconds += sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")
    return seconds


def resident_mib(pid: int) -> float:
    with contextlib.suppress(OSError):
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / (1 << 20)
    return 0.0


def descendants_of(pid: int) -> list[int]:
    return [each for child in children_of(pid) for each in (child, *descendants_of(child))]


def joint_mib(pids: Sequence[int]) -> float:
    """Return the memory that these processes hold together. This needs root.

    A page counts once, however many of them map it. A sum of RSS would count a shared library for
    each process, and a sum of PSS would depend on which other programs use that library.
    """
    frames = {frame for pid in pids for frame in _resident_frames(pid)}
    return len(frames) * mmap.PAGESIZE / (1 << 20)


def _resident_frames(pid: int) -> Iterator[int]:
    """Yield the numbers of a process's pages in RAM (Linux, admin-guide/mm/pagemap)."""
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            if "[vsyscall]" not in line:
                start, end = (int(word, 16) // mmap.PAGESIZE for word in line.split()[0].split("-"))
                entries = array("Q", os.pread(pagemap.fileno(), 8 * (end - start), 8 * start))
                yield from (entry & _FRAME_MASK for entry in entries if entry & _IS_PRESENT)


def last_lines(log: Path, count: int = 5) -> str:
    with contextlib.suppress(OSError):
        return "\n".join(log.read_text(errors="replace").splitlines()[-count:])
    return ""
