"""Copy the dashboard's JavaScript libraries into its folder static/vendor (`make ui-vendor`).

It also formats our own JavaScript. With --check, it changes nothing, and checks the types too. With
--install, it only downloads the packages. They are verified by the hashes in package-lock.json.
It needs the Node.js that package.json names.
"""

import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
MODULES = HERE / "node_modules"
VENDOR = HERE.parents[1] / "swarm" / "gateways" / "dashboard" / "static" / "vendor"
# Maps each file in VENDOR to its source in MODULES.
SOURCES = {
    "preact.js": "preact/dist/preact.mjs",
    "preact-hooks.js": "preact/hooks/dist/hooks.mjs",
    "preact.LICENSE": "preact/LICENSE",
    "htm.js": "htm/dist/htm.mjs",
    "htm.LICENSE": "htm/LICENSE",
    "uplot.js": "uplot/dist/uPlot.esm.js",
    "uplot.css": "uplot/dist/uPlot.min.css",
    "uplot.LICENSE": "uplot/LICENSE",
    "xterm.js": "@xterm/xterm/lib/xterm.mjs",
    "xterm.css": "@xterm/xterm/css/xterm.css",
    "xterm.LICENSE": "@xterm/xterm/LICENSE",
    "xterm-fit.js": "@xterm/addon-fit/lib/addon-fit.mjs",
    "xterm-fit.LICENSE": "@xterm/addon-fit/LICENSE",
}
# Prettier must leave the html`...` templates alone, because their line breaks affect the spaces.
PRETTIER = (
    *("prettier/bin/prettier.cjs", "**/*.js", "!vendor"),
    *("--print-width=110", "--embedded-language-formatting=off"),
)


def install_packages() -> None:
    """Install the locked packages into node_modules, unless they are already there."""
    lock, stamp = (HERE / "package-lock.json").read_bytes(), MODULES / "installed-lock.json"
    if stamp.exists() and stamp.read_bytes() == lock:
        return
    quiet = ("--no-audit", "--no-fund", "--no-update-notifier")
    if subprocess.call(["npm", "ci", "--engine-strict", "--ignore-scripts", *quiet], cwd=HERE):
        sys.exit("npm couldn't install the dashboard's packages. See its output above.")
    stamp.write_bytes(lock)


def run_tool(script: str, *arguments: str) -> None:
    if subprocess.call(["node", MODULES / script, *arguments], cwd=VENDOR.parent):
        sys.exit(1)


def main() -> None:
    if not shutil.which("npm"):
        sys.exit("Install Node.js, in the version that tools/ui/package.json names.")
    install_packages()
    if "--install" in sys.argv:
        return
    wanted = {name: (MODULES / source).read_bytes() for name, source in SOURCES.items()}
    if "--check" not in sys.argv:
        for name, content in wanted.items():
            (VENDOR / name).write_bytes(content)
        run_tool(*PRETTIER, "--write", "--log-level=warn")
        return
    if wanted != {path.name: path.read_bytes() for path in VENDOR.iterdir()}:
        sys.exit(f"{VENDOR} differs from package-lock.json. Run `make ui-vendor`.")
    run_tool(*PRETTIER, "--check", "--log-level=warn")
    run_tool("typescript/bin/tsc", "--project", str(HERE))


if __name__ == "__main__":
    main()
