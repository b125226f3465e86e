"""Generate the pictures for the README and the docs from real runs (`make pictures`).

They come from local clusters. This needs root, Chromium and what the shop's tests need.
"""

from __future__ import annotations

import io
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from rich.console import Console
from rich.terminal_theme import TerminalTheme
from rich.text import Text

from tests.support.loopback.cluster import Clusters
from tests.support.loopback.shop import load_shop_images
from tests.support.paths import ROOT
from tools.pictures import dashboard

OUT = ROOT / "docs" / "pictures"
COLUMNS = 112
RECORDING_SIZE = "88x25"
BINARIES = Path(sys.executable).parent
# Colour themes in asciicast format. The palette lists the 16 ANSI colours.
THEMES = {
    "light": {
        "fg": "#1f2328",
        "bg": "#f6f8fa",
        "palette": "#24292f:#cf222e:#116329:#4d2d00:#0969da:#8250df:#1b7c83:#6e7781:"
        "#57606a:#a40e26:#1a7f37:#633c01:#218bff:#a475f9:#3192aa:#8c959f",
    },
    "dark": {
        "fg": "#e6edf3",
        "bg": "#0d1117",
        "palette": "#484f58:#ff7b72:#3fb950:#d29922:#58a6ff:#bc8cff:#39c5cf:#b1bac4:"
        "#6e7681:#ffa198:#56d364:#e3b341:#79c0ff:#d2a8ff:#56d4dd:#ffffff",
    },
}
FONTS_FROM_OUTSIDE = re.compile(r"@font-face \{.*?\}\s*", re.DOTALL)
FILL = re.compile(r"\.(\w+) \{fill: #\w+\}")
STILLS = {"plan": "swarmctl service scale --plan web=6", "explain": "swarmctl explain service db"}


def main() -> None:
    os.environ["PATH"] = f"{BINARIES}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory() as folder, demo_cluster(folder):
        write_stills()
    write_recording()
    dashboard.main()


@contextmanager
def demo_cluster(folder: str) -> Iterator[None]:
    """Run a five-node local cluster with a service `web` and an unschedulable service `db`."""
    os.environ["SWARM_LOCAL_DIR"] = f"{folder}/cluster"
    swarmctl("local", "up", "--managers", "3", "--workers", "2")
    try:
        manager = f"unix://{folder}/cluster/manager-%d/swarmd.sock"
        os.environ["SWARM_HOST"] = ",".join(manager % number for number in (2, 3, 1))
        swarmctl("service", "create", "--name", "web", "--replicas", "5", "swarm/demo")
        wanted = ("--constraint", "node.labels.disk==ssd", "--reserve-memory", "100M")
        swarmctl("service", "create", "--detach", "--name", "db", *wanted, "swarm/demo")
        yield
    finally:
        swarmctl("local", "down")


def swarmctl(*words: str) -> None:
    subprocess.run(["swarmctl", *words], check=True, stdout=subprocess.DEVNULL)


def write_stills() -> None:
    for name, command in STILLS.items():
        done = subprocess.run(command.split(), capture_output=True, text=True, check=False)
        for theme, colours in THEMES.items():
            console = Console(record=True, width=COLUMNS, file=io.StringIO())
            console.print(Text.assemble(("$ ", "green"), command))
            console.print(Text.from_ansi(done.stdout))
            svg = console.export_svg(title="", theme=_terminal_theme(colours))
            (OUT / f"{name}-{theme}.svg").write_text(FONTS_FROM_OUTSIDE.sub("", svg))


def write_recording() -> None:
    """Record the story of deploy/demo-failover.sh, and cut each pause to about a second."""
    with closing(Clusters()) as clusters, tempfile.TemporaryDirectory() as scratch:
        cluster = clusters.up(3, 0, "oci", detects_failures=True)
        load_shop_images(cluster, Path(scratch))
        svg = Path(scratch, "failover.svg")
        look = ("--template", "window_frame", "--screen-geometry", RECORDING_SIZE)
        pace = ("--max-frame-duration", "1200", "--loop-delay", "12000")
        story = ("--command", "python -u deploy/demo/story.py deploy/demo/reach")
        environment = cluster.environment() | {"SWARM_LOCAL_DIR": str(cluster.folder)}
        # In the checkout, the release would be named after its latest commit.
        for folder in ("deploy/demo", "examples/shop"):
            shutil.copytree(ROOT / folder, Path(scratch, folder))
        record = ["termtosvg", svg, *look, *pace, *story]
        # The recording ends when its input does.
        with subprocess.Popen(
            record, cwd=scratch, env=environment, stdin=subprocess.PIPE
        ) as recorder:
            recorder.wait()
        recording = svg.read_text()
    for theme, colours in THEMES.items():
        palette = enumerate(colours["palette"].split(":"))
        fills = {f"color{number}": colour for number, colour in palette}
        fills |= {"foreground": colours["fg"], "background": colours["bg"]}
        drawn = FILL.sub(lambda rule: f".{rule[1]} {{fill: {fills[rule[1]]}}}", recording)  # noqa: B023
        (OUT / f"failover-{theme}.svg").write_text(drawn)


def _terminal_theme(colours: dict[str, str]) -> TerminalTheme:
    def rgb(colour: str) -> tuple[int, int, int]:
        return int(colour[1:3], 16), int(colour[3:5], 16), int(colour[5:7], 16)

    palette = [rgb(colour) for colour in colours["palette"].split(":")]
    return TerminalTheme(rgb(colours["bg"]), rgb(colours["fg"]), palette[:8], palette[8:])


if __name__ == "__main__":
    main()
