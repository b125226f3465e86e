"""Measure the dashboard in Chromium, with a made-up cluster of 1,000 nodes and 10,000 tasks.

The peer is the same browser showing a page that draws nothing, which tells how many frames the
machine can give at all. `--minutes 120` shows if the page or the server leaks memory.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import tempfile
import time
from pathlib import Path
from typing import cast
from urllib.parse import urlsplit

from playwright.sync_api import CDPSession, Page

from benchmarks import processes
from benchmarks.report import OURS, Report, Row, run_benchmark
from tests.support.dashboard.browser import open_page, run_chromium
from tests.support.dashboard.made_up_cluster import MadeUpCluster
from tests.support.dashboard.server import Dashboard, run_dashboard

_EMPTY_PAGE = "an empty page"
_FRAMES_S = 10
_MEMORY_EVERY_MIN = 10
# The page keeps running while it is measured, so a single sample may include new garbage.
_HEAP_SAMPLES = 9
_MIB = 1 << 20
# Resolves to the time since the page began to load, when the map has been drawn.
_TIME_OF_MAP = """async () => {
  const isDrawn = () => document.querySelector(".map canvas[height]");
  while (!isDrawn()) await new Promise(requestAnimationFrame);
  return performance.now();
}"""
# Resolves to the durations of all frames during the given number of seconds.
_TIME_FRAMES = """async (seconds) => {
  const nextFrame = () => new Promise(requestAnimationFrame);
  const times = [await nextFrame()];
  while (times.at(-1) - times[0] < seconds * 1000) times.push(await nextFrame());
  return times.slice(1).map((time, index) => time - times[index]);
}"""


def _measure(arguments: argparse.Namespace, report: Report) -> None:
    cluster = MadeUpCluster(arguments.nodes, arguments.tasks, arguments.changes)
    with (
        tempfile.TemporaryDirectory() as folder,
        cluster.serve(Path(folder, "socket")) as environment,
        run_dashboard(environment, "--read-only") as dashboard,
        run_chromium() as browser,
        open_page(browser, dashboard.link) as page,
    ):
        page.get_by_text("tasks are running").first.wait_for()
        page.goto("about:blank")
        _measure_frames(page, _EMPTY_PAGE, report)
        with open_page(browser, dashboard.link) as fresh:
            report.add(Row("first map", OURS, "ms", [fresh.evaluate(_TIME_OF_MAP)]))
            report.add(Row("sent until then", OURS, "kB", [_largest_transfer(dashboard) / 1000]))
            _measure_running(fresh, dashboard, arguments.minutes, report)
    report.compare("frames", OURS, _EMPTY_PAGE, more_is_better=True)


def _largest_transfer(dashboard: Dashboard) -> int:
    """Return the most bytes that the server has sent on one connection, which is the WebSocket."""
    command = ["ss", "--tcp", "--info", f"sport = :{urlsplit(dashboard.url).port}"]
    shown = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return max(map(int, re.findall(r"bytes_sent:(\d+)", shown)))


def _measure_frames(page: Page, system: str, report: Report) -> None:
    frames_ms: list[float] = page.evaluate(_TIME_FRAMES, _FRAMES_S)
    rate = 1000 * len(frames_ms) / sum(frames_ms)
    report.add(Row("frames", system, "/s", [rate], {"longest in ms": max(frames_ms)}))


def _measure_running(page: Page, dashboard: Dashboard, minutes: int, report: Report) -> None:
    began, cpu_before = time.monotonic(), processes.cpu_seconds([dashboard.pid])
    _measure_frames(page, OURS, report)
    share = (processes.cpu_seconds([dashboard.pid]) - cpu_before) / (time.monotonic() - began)
    report.add(Row("server's CPU", OURS, "% of a core", [100 * share]))
    devtools = page.context.new_cdp_session(page)
    for minute in [*range(_MEMORY_EVERY_MIN, minutes, _MEMORY_EVERY_MIN), minutes]:
        page.wait_for_timeout(max(0.0, 1000 * (began + 60 * minute - time.monotonic())))
        heaps_mib = [_measure_heap(devtools) for _ in range(_HEAP_SAMPLES)]
        server_mib = processes.resident_mib(dashboard.pid)
        report.add(Row(f"page's heap after {minute} min", OURS, "MiB", heaps_mib))
        report.add(Row(f"server's memory after {minute} min", OURS, "MiB", [server_mib]))


def _measure_heap(devtools: CDPSession) -> float:
    """Collect the page's garbage, and return the size of its heap in MiB."""
    devtools.send("HeapProfiler.collectGarbage")
    return cast("int", devtools.send("Runtime.getHeapUsage")["usedSize"]) / _MIB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--changes", type=int, default=500, help="changes of tasks in each second")
    parser.add_argument("--minutes", type=int, default=0, help="how long to watch the memory")
    run_benchmark("The dashboard", parser, _measure)


if __name__ == "__main__":
    main()
