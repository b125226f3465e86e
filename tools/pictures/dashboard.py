"""Record the dashboard during a failover, and take a picture of the shop's page.

This needs root, Chromium and what the shop's tests need. `make pictures` calls it. To record only
the dashboard, run `python -m tools.pictures.dashboard`.
"""

from __future__ import annotations

import base64
import io
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import Page

from tests.support.dashboard.browser import open_page, run_chromium
from tests.support.dashboard.server import run_dashboard
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.shop import copy_shop, load_shop_images
from tests.support.paths import ROOT

OUT = ROOT / "docs" / "pictures"
WINDOW = {"width": 1240, "height": 730}
SERVICES = {"api": ("--replicas=5", "--publish=8080:8000"), "queue": ("--replicas=3",)}
# Frames that follow each other more closely are dropped, to keep the file small.
FRAME_S = 0.06
# The recording rests this long before and after the failover, so that viewers can read the page.
REST_MS = 2500


def main() -> None:
    with closing(Clusters()) as clusters, run_chromium() as browser, ExitStack() as stack:
        cluster = clusters.up(runtime="oci", detects_failures=True)
        shop = deploy_shop(cluster, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        for name, flags in SERVICES.items():
            cluster.do("service", "create", "--name", name, *flags, "swarm/demo")
        page_by_theme: dict[str, Page] = {}
        for theme in ("light", "dark"):
            link = stack.enter_context(run_dashboard(cluster.environment())).link
            opened = open_page(browser, link, viewport=WINDOW, color_scheme=theme)
            page_by_theme[theme] = stack.enter_context(opened)
        with ExitStack() as recordings:
            for theme, page in page_by_theme.items():
                recordings.enter_context(record_gif(page, OUT / f"dashboard-{theme}.gif"))
            leader = play_failover(cluster, page_by_theme["light"])
        cluster.do("local", "start", leader)
        start_canary(cluster, shop)
        for theme, page in page_by_theme.items():
            page.get_by_role("link", name="shop", exact=True).click()
            page.get_by_text("ago to offsite").wait_for()
            page.get_by_role("figure", name="in volumes").wait_for()
            page.screenshot(path=OUT / f"stack-{theme}.png", full_page=True)


def deploy_shop(cluster: Cluster, scratch: Path) -> Path:
    """Deploy the shop with its database on a worker, back that up, and return the shop's folder."""
    load_shop_images(cluster, scratch)
    shop = copy_shop(scratch / "shop")
    compose = shop / "compose.yaml"
    volume = "      - data:/var/lib/postgresql/data\n"
    rule = "    deploy: {placement: {constraints: [node.role==worker]}}\n"
    compose.write_text(compose.read_text().replace(volume, volume + rule))
    (scratch / "password").write_text("only for these pictures")
    password = f"--password-file={scratch / 'password'}"
    cluster.do("backup", "target", "add", password, "offsite", "node:manager-3")
    cluster.do("swarm", "update", "--failover", "off")  # The recording is shorter than a lease.
    cluster.do("stack", "deploy", "-c", str(compose), "shop")
    cluster.do("backup", "create")
    cluster.do("service", "run", "shop_report")
    return shop


def start_canary(cluster: Cluster, shop: Path) -> None:
    source = shop / "app" / "web.py"
    source.write_text(source.read_text().replace('"The shop"', '"The new shop"'))
    cluster.do("stack", "deploy", "-c", str(shop / "compose.yaml"), "shop")


@contextmanager
def record_gif(page: Page, path: Path) -> Generator[None]:
    """Record each change of the page during the block."""
    frames: list[tuple[float, bytes]] = []
    devtools = page.context.new_cdp_session(page)

    def add_frame(frame: dict[str, Any]) -> None:
        at = frame["metadata"]["timestamp"]
        if not frames or at - frames[-1][0] >= FRAME_S:
            frames.append((at, base64.b64decode(frame["data"])))
        devtools.send("Page.screencastFrameAck", {"sessionId": frame["sessionId"]})

    page.get_by_text("shop_db would be down until you restore the data").wait_for()
    devtools.on("Page.screencastFrame", add_frame)
    devtools.send("Page.startScreencast", {"format": "png"})
    yield
    devtools.send("Page.stopScreencast")
    write_gif(frames, path)


def play_failover(cluster: Cluster, page: Page) -> str:
    """Kill the leader, wait until its tasks run elsewhere, and return its name."""
    leader = cluster.leader()
    page.wait_for_timeout(REST_MS)
    cluster.do("local", "kill", leader)
    page.locator(".problems li", has_text="went down", has_not_text="task").wait_for()
    page.locator(".applications .busy").first.wait_for(state="detached")
    page.wait_for_timeout(REST_MS)
    return leader


def write_gif(frames: list[tuple[float, bytes]], path: Path) -> None:
    first, *others = (Image.open(io.BytesIO(png)).convert("RGB") for _, png in frames)
    durations_ms = [round(1000 * (until - at)) for (at, _), (until, _) in pairwise(frames)]
    first.save(path, save_all=True, append_images=others, duration=[*durations_ms, REST_MS], loop=0)


if __name__ == "__main__":
    main()
