"""swarmctl on macOS and Windows, as far as Linux can imitate them."""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.fakes.macos import list_missing_names
from tests.support.paths import ROOT

ON_MACOS = """
from tests.support.fakes.macos import imitate_macos
imitate_macos()
import importlib, pkgutil, sys
from swarm.cli.__main__ import main
for package in ("cli", "client", "compose", "gateways.dashboard", "gateways.engine_api"):
    path = importlib.import_module(f"swarm.{package}").__path__
    for module in pkgutil.walk_packages(path, f"swarm.{package}."):
        if module.name != "swarm.cli.local":
            importlib.import_module(module.name)
assert main(["service", "create", "--name=web", "nginx"]) == 0
print(*(each.__file__ for name, each in sys.modules.items() if name.startswith("swarm.")), sep=":")
sys.exit(main(["local", "ps"]))
"""
ON_WINDOWS = """
import sys
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
from swarm.cli.__main__ import main
main(["version"])
"""
HARMLESS_USES = {
    ("context.py", "os.getxattr"),  # The code checks that it exists.
    ("disk.py", "os.fdatasync"),  # Only managers call it.
    ("disk.py", "os.posix_fallocate"),  # Only managers call it.
    ("unix_path.py", "os.O_PATH"),  # Only nodes use it.
    ("whole_files.py", "os.O_PATH"),  # It is used only after O_TMPFILE.
    ("whole_files.py", "os.O_TMPFILE"),  # Without it, the code takes a hidden file.
    ("whole_files.py", "os.posix_fallocate"),  # Only a file that Linux has mounted needs it.
    ("whole_tar.py", "os.posix_fadvise"),  # It is only a hint, and the code goes on without it.
    *(("whole_tar.py", f"os.{verb}xattr") for verb in ("get", "list", "set")),  # Only for volumes.
}


def run_python(program: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_only_local_clusters_need_what_macos_lacks(manager) -> None:
    done = run_python(ON_MACOS)
    assert "A local cluster needs Linux" in done.stderr
    assert done.returncode == 1
    # Searching the imported files also covers the commands that haven't run.
    missing = {f"{module}.{name}" for module, name in list_missing_names()}
    assert {
        (path.name, name)
        for path in map(Path, done.stdout.splitlines()[-1].split(":"))
        for name in missing.intersection(re.findall(r"\b\w+\.\w+", path.read_text()))
    } == HARMLESS_USES


def test_windows_is_told_to_use_wsl() -> None:
    done = run_python(ON_WINDOWS)
    assert done.returncode == 1
    assert done.stderr.startswith("On Windows, install and run swarmctl in WSL")
