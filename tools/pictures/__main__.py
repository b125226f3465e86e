"""Generate the pictures for the README and the docs from real runs (`make pictures`).

The chart comes from the failover benchmark. The recording and screenshots come from a local
cluster. This needs root and Docker, and takes about ten minutes.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from chart import draw_chart
from recorder import Recorder
from rich.console import Console
from rich.terminal_theme import TerminalTheme
from rich.text import Text

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
OUT = ROOT / "docs" / "pictures"
COLUMNS, ROWS = 112, 22
BINARIES = Path(sys.executable).parent
OURS, THEIRS = "swarm", "Docker Swarm"
# Maps the benchmark's metric names to their titles in the chart.
TITLES = {
    "leader lost, SIGKILL: first write accepted": "The cluster accepts changes again",
    "leader lost, SIGKILL: its tasks run elsewhere": "Its containers run on other machines",
}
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
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="leaders lost by each system")
    parser.add_argument("--keep-figures", action="store_true", help="draw the last benchmark again")
    given = parser.parse_args()
    OUT.mkdir(exist_ok=True)
    figures = OUT / "recovery.json"
    if not given.keep_figures:
        run_benchmark(figures, given.rounds)
    write_charts(figures)
    with tempfile.TemporaryDirectory() as folder, demo_cluster(folder):
        write_stills()
        write_recording()
    subprocess.run([sys.executable, "-m", "tools.pictures.dashboard"], cwd=ROOT, check=True)


def run_benchmark(figures: Path, rounds: int) -> None:
    """Run the failover benchmark on both systems and save the results to `figures`."""
    subprocess.run(
        [
            *(sys.executable, "-m", "benchmarks.failover", "--json", str(figures)),
            *("--rounds", str(rounds), "--worker-rounds", "0", "--swarm", str(rounds)),
        ],
        cwd=ROOT,
        check=True,
    )


def write_charts(figures: Path) -> None:
    rows = json.loads(figures.read_text())["rows"]
    names = {"ours": OURS, THEIRS: THEIRS}
    bars = [
        (
            title,
            {names[row["system"]]: median(row["values"]) for row in rows if row["what"] == what},
        )
        for what, title in TITLES.items()
    ]
    for theme in THEMES:
        (OUT / f"recovery-{theme}.svg").write_text(draw_chart(bars, OURS, theme))


@contextmanager
def demo_cluster(folder: str) -> Iterator[None]:
    """Run a five-node local cluster with a service `web` and an unschedulable service `db`."""
    os.environ["SWARM_LOCAL_DIR"] = f"{folder}/cluster"
    os.environ["PATH"] = f"{BINARIES}:{os.environ['PATH']}"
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
    swarmctl("service", "rm", "db")
    recorder = Recorder(COLUMNS, ROWS)
    recorder.play((HERE / "failover.scenario").read_text())
    recorder.close()
    cast, svg = OUT / "failover.cast", OUT / "failover.svg"
    recorder.write(cast)
    look = ("--template", "window_frame", "--loop-delay", "4000", "--min-frame-duration", "90")
    subprocess.run([BINARIES / "termtosvg", "render", cast, svg, *look], check=True)
    for theme, colours in THEMES.items():
        palette = enumerate(colours["palette"].split(":"))
        fills = {f"color{number}": colour for number, colour in palette}
        fills |= {"foreground": colours["fg"], "background": colours["bg"]}
        drawn = FILL.sub(lambda rule: f".{rule[1]} {{fill: {fills[rule[1]]}}}", svg.read_text())  # noqa: B023
        (OUT / f"failover-{theme}.svg").write_text(drawn)
    svg.unlink()


def _terminal_theme(colours: dict[str, str]) -> TerminalTheme:
    def rgb(colour: str) -> tuple[int, int, int]:
        return int(colour[1:3], 16), int(colour[3:5], 16), int(colour[5:7], 16)

    palette = [rgb(colour) for colour in colours["palette"].split(":")]
    return TerminalTheme(rgb(colours["bg"]), rgb(colours["fg"]), palette[:8], palette[8:])


if __name__ == "__main__":
    main()
