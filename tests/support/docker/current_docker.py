"""Provides Docker 28 or later to extended tests and benchmarks: engine, client and buildx.

If the installed Docker is older, the packages of Debian's unstable release are unpacked into a
cache. This needs root and installs nothing. The gate downloads nothing, so its tests can't use it.
`python -m tests.support.docker.current_docker` prints the folder of the programs.
"""

from __future__ import annotations

import fcntl
import os
import platform
import re
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

_MIN_VERSION = 28
# Test machines see this folder at the same path. Delete it to get a newer Docker.
_CACHE = Path("/var/cache/swarm-docker")
_PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd")
_PROGRAMS = (
    *("dockerd", "docker-proxy", "containerd", "containerd-shim-runc-v2"),
    *("docker", "docker-buildx"),
)
_PROGRAM_FOLDERS = ("usr/bin", "usr/sbin", "usr/libexec/docker", "usr/libexec/docker/cli-plugins")
_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


@cache
def provide_programs() -> Path:
    """Return a folder with the programs. Call this before you start machines that need them."""
    folder = _CACHE / "bin"
    _CACHE.mkdir(exist_ok=True)
    with (_CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            programs = _find_programs(Path("/")) or _find_programs(_unpack_packages())
            if not programs:
                raise RuntimeError(
                    f"The Docker in {_CACHE} doesn't run on this system. "
                    f"Install Docker {_MIN_VERSION} or later, with buildx."
                )
            links = Path(tempfile.mkdtemp(dir=_CACHE))
            links.chmod(0o755)
            for program in programs:
                (links / program.name).symlink_to(program)
            links.rename(folder)
    return folder


def make_environment(client_folder: Path) -> dict[str, str]:
    """Return our environment with the current Docker first on the PATH.

    The client keeps its settings in `client_folder`, and finds buildx there.
    """
    _link(provide_programs() / "docker-buildx", client_folder / "cli-plugins")
    path = f"{provide_programs()}:{os.environ['PATH']}"
    return {**os.environ, "PATH": path, "DOCKER_CONFIG": str(client_folder)}


def install(root: Path) -> None:
    """Make the current Docker the default of the test machine whose files are below `root`."""
    for program in provide_programs().iterdir():
        _link(program, root / "usr/local/bin")
    _link(provide_programs() / "docker-buildx", root / "usr/local/lib/docker/cli-plugins")


def _link(program: Path, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    if not os.path.lexists(folder / program.name):
        (folder / program.name).symlink_to(program)


def _find_programs(root: Path) -> list[Path]:
    """Return the programs below `root`, or none if one is missing or the engine is too old."""
    path = ":".join(str(root / folder) for folder in _PROGRAM_FOLDERS)
    programs = [Path(found) for name in _PROGRAMS if (found := shutil.which(name, path=path))]
    if len(programs) < len(_PROGRAMS):
        return []
    version = re.match(r"Docker version (\d+)", subprocess.getoutput(f"{programs[0]} --version"))
    return programs if version and int(version[1]) >= _MIN_VERSION else []


def _unpack_packages() -> Path:
    """Download the packages with private package lists, and return the root of their files."""
    with tempfile.TemporaryDirectory(dir=_CACHE) as scratch:
        folder = Path(scratch)
        (folder / "lists" / "partial").mkdir(parents=True)
        apt = ["apt-get", "-qq", "-oAcquire::Retries=3", "-oAPT::Sandbox::User=root"]
        apt += [f"-oDir::State::Lists={folder}/lists", f"-oDir::Cache={folder}"]
        apt += [f"-oDir::Etc::SourceList={folder}/sid.list", "-oDir::Etc::SourceParts=-"]
        apt += ["-oDir::State::status=/dev/null"]
        (folder / "sid.list").write_text(f"deb [signed-by={_KEYRING}] {_find_mirror()} sid main\n")
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "download", *_PACKAGES], check=True, cwd=folder)
        for package in folder.glob("*.deb"):
            subprocess.run(["dpkg-deb", "--extract", package, _CACHE / "root"], check=True)
    return _CACHE / "root"


def _find_mirror() -> str:
    """Return the address from which this machine gets Debian's packages."""
    system = platform.freedesktop_os_release()
    if system["ID"] != "debian":
        raise RuntimeError(f"This needs Docker {_MIN_VERSION} or later, with buildx. Install both.")
    command = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"]
    release = f"Release: {system['VERSION_CODENAME']}"
    return subprocess.check_output([*command, release], text=True).split()[0]


if __name__ == "__main__":
    print(provide_programs())
