"""Record the dashboard during a failover as an animated GIF. This needs Chromium.

`make pictures` calls it. To record only the dashboard, run `python -m deploy.pictures.dashboard`.
"""

from __future__ import annotations

import base64
import io
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import Page

from tests.support.browser import open_page, run_chromium
from tests.support.cluster import Cluster, Clusters
from tests.support.dashboards import run_dashboard
from tests.support.paths import ROOT

OUT = ROOT / "docs" / "pictures"
WINDOW = {"width": 1240, "height": 560}
REPLICAS = {"web": 6, "api": 4, "queue": 3, "cache": 2}
# Frames that follow each other more closely are dropped, to keep the file small.
FRAME_S = 0.06
# The recording rests this long before and after the failover, so that viewers can read the page.
REST_MS = 2500


def main() -> None:
    with closing(Clusters()) as clusters, run_chromium() as browser, ExitStack() as stack:
        cluster = clusters.up(runtime="auto", detects_failures=True)
        for name, replicas in REPLICAS.items():
            wanted = ("--replicas", str(replicas), "--reserve-cpu", "0.3", "--reserve-memory", "1G")
            cluster.do("service", "create", "--name", name, *wanted, "swarm/demo")
        page_by_theme: dict[str, Page] = {}
        for theme in ("light", "dark"):
            link = stack.enter_context(run_dashboard(cluster.environment())).link
            opened = open_page(browser, link, viewport=WINDOW, color_scheme=theme)
            page_by_theme[theme] = stack.enter_context(opened)
        frames_by_theme = {theme: start_recording(page) for theme, page in page_by_theme.items()}
        play_failover(cluster, page_by_theme["light"])
        for theme, frames in frames_by_theme.items():
            write_gif(frames, OUT / f"dashboard-{theme}.gif")


def start_recording(page: Page) -> list[tuple[float, bytes]]:
    """Return a list that receives the time and a PNG picture whenever the page changes."""
    frames: list[tuple[float, bytes]] = []
    devtools = page.context.new_cdp_session(page)

    def add_frame(frame: dict[str, Any]) -> None:
        at = frame["metadata"]["timestamp"]
        if not frames or at - frames[-1][0] >= FRAME_S:
            frames.append((at, base64.b64decode(frame["data"])))
        devtools.send("Page.screencastFrameAck", {"sessionId": frame["sessionId"]})

    page.get_by_text("services are running").wait_for()
    devtools.on("Page.screencastFrame", add_frame)
    devtools.send("Page.startScreencast", {"format": "png"})
    return frames


def play_failover(cluster: Cluster, page: Page) -> None:
    leader = cluster.leader()
    page.wait_for_timeout(REST_MS)
    cluster.do("local", "kill", leader)
    page.locator(".problems", has_text="went down", has_not_text="task ").wait_for()
    page.wait_for_timeout(REST_MS)


def write_gif(frames: list[tuple[float, bytes]], path: Path) -> None:
    first, *others = (Image.open(io.BytesIO(png)).convert("RGB") for _, png in frames)
    durations_ms = [round(1000 * (until - at)) for (at, _), (until, _) in pairwise(frames)]
    first.save(path, save_all=True, append_images=others, duration=[*durations_ms, REST_MS], loop=0)


if __name__ == "__main__":
    main()
