"""Create or update the checkout's virtual environment, .venv.

Options:

    --test            install in editable mode, with the packages that ./tests/run needs
    --dev             like --test, and add the linters, the browser driver and the site builder
    --venv DIR        use DIR instead of .venv
    --wheel FILE      install this wheel of a release, and not the checkout
    --wheelhouse DIR  install offline from a folder of wheels
    --root DIR        install under DIR, which will become another machine's root
    --copy-python     run on a copy of this Python, which survives an upgrade of the system
    --print-id        only print an id that changes with the code, its packages and Python

To fill a wheelhouse, run:

    pip download -r requirements.txt -r tools/wheel/requirements.txt --only-binary=:all: -d DIR

This script only uses the standard library. Packages are verified by hash. An up-to-date environment
is left unchanged, and an interrupted installation is repeated.
"""

import argparse
import compileall
import hashlib
import importlib.util
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PYTHON = Path(sys.executable).resolve()
# Each file includes all packages of the files before it.
BASE, TEST, DEV = REQUIREMENTS = [ROOT / f"requirements{end}.txt" for end in ("", "-test", "-dev")]
BUILD_TOOLS = ROOT / "tools" / "wheel" / "requirements.txt"
# The files list every package. Old pips take a dependency with an extra for an unpinned one.
LOCKED = ("--require-hashes", "--no-deps", "--only-binary=:all:", "-r")
PIP = ("-m", "pip", "--disable-pip-version-check", "--no-input", "--quiet")


class SetupError(Exception):
    """The environment can't be set up. The message says why and what to do."""


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--test", action="store_true", help="add the packages of ./tests/run")
    parser.add_argument("--dev", action="store_true", help="add the tools of all tests and checks")
    parser.add_argument("--wheel", type=Path, help="install this wheel of a release")
    parser.add_argument("--venv", type=Path, default=ROOT / ".venv", help="where to make it")
    parser.add_argument("--wheelhouse", type=Path, help="a folder of wheels to install from")
    parser.add_argument("--root", type=Path, help="put the environment below this folder")
    parser.add_argument("--copy-python", action="store_true", help="run on a copy of this Python")
    parser.add_argument("--print-id", action="store_true", help="only identify this build")
    given = parser.parse_args()
    if given.wheel and (given.test or given.dev):
        parser.error("--wheel can't be used with --test or --dev")
    folder = given.venv.absolute()
    if given.root is not None:
        folder = given.root.absolute() / folder.relative_to("/")
    try:
        # The paths must be absolute, because pip runs in the checkout.
        wheelhouse = given.wheelhouse.absolute() if given.wheelhouse is not None else None
        wheel = given.wheel.absolute() if given.wheel is not None else None
        if wheel is not None:
            check_wheel(wheel)
        if given.print_id:
            build = f"{compute_stamp(BASE, wheel)}{PYTHON} {sys.version_info[:2]}"
            print(hashlib.sha256(build.encode()).hexdigest()[:12])
            return 0
        environment = Environment(folder, wheelhouse, wheel)
        environment.make(DEV if given.dev else TEST if given.test else BASE)
        if given.copy_python:
            environment.copy_python(given.venv.absolute())
        if given.root is not None:
            environment.move_to(given.venv)
    except KeyboardInterrupt:
        return 130
    except (SetupError, OSError) as error:
        print(f"swarm: {error}", file=sys.stderr)
        return 1
    return 0


class Environment:
    """A virtual environment, with a stamp file that records the last successful install."""

    def __init__(self, folder: Path, wheelhouse: Path | None, wheel: Path | None) -> None:
        self.folder = folder
        self.wheelhouse = wheelhouse
        self.wheel = wheel
        self.python = folder / "bin" / "python"
        self.stamp = folder / "swarm-stamp"

    def make(self, requirements: Path) -> None:
        if not self.is_current(requirements):
            self.install(requirements)
        if self.stamp.read_text().split()[1] == "checkout":
            compile_checkout()

    def install(self, requirements: Path) -> None:
        stamp = compute_stamp(requirements, self.wheel)
        if not self.is_usable():
            self.create()
        self.stamp.unlink(missing_ok=True)
        print(f"Installing the packages of {requirements.name} into {self.folder}", flush=True)
        try:
            self.pip_install(*LOCKED, str(requirements))
        except SetupError:
            raise SetupError(
                f"pip can't install the packages for Python {sys.version.split()[0]} (see above). "
                "Check the network and the disk. If this Python is too new for the packages, use a "
                "newer release of swarm, or set PYTHON=/path/to/python3."
            ) from None
        if self.wheel is None:
            self.install_checkout(editable=requirements != BASE)
        else:
            print(f"Installing {self.wheel.name}", flush=True)
            self.pip_install("--no-deps", "--force-reinstall", str(self.wheel))
        self.stamp.write_text(stamp)

    def install_checkout(self, editable: bool) -> None:
        """Build and install the checkout, with tools that don't stay in the environment.

        pip's own build isolation would download the newest tools, and wouldn't verify their hashes.
        """
        source = ["--editable", str(ROOT)] if editable else [str(ROOT)]
        with tempfile.TemporaryDirectory() as tools:
            self.pip_install(
                "--no-deps", "--no-compile", "--target", tools, *LOCKED, str(BUILD_TOOLS)
            )
            self.pip_install(
                "--no-deps", "--no-build-isolation", "--force-reinstall", *source, PYTHONPATH=tools
            )

    def is_current(self, requirements: Path) -> bool:
        """Return True if the environment is up to date with this file, or with a larger one."""
        if not self.stamp.exists() or not self.is_usable():
            return False
        sufficient = REQUIREMENTS[REQUIREMENTS.index(requirements) :]
        return self.stamp.read_text() in (compute_stamp(one, self.wheel) for one in sufficient)

    def is_usable(self) -> bool:
        """Return True if the environment has pip and the same Python version as this script."""
        if not self.python.exists():
            return False
        code = "import sys, pip; print(sys.version_info[:2])"
        done = subprocess.run([self.python, "-c", code], capture_output=True, text=True)
        return done.returncode == 0 and done.stdout.strip() == str(sys.version_info[:2])

    def create(self) -> None:
        """Create the environment. Replace a broken one, but never an unrelated folder."""
        others = set(self.folder.iterdir()) if self.folder.exists() else set[Path]()
        if others and self.folder / "pyvenv.cfg" not in others:
            raise SetupError(
                f"{self.folder} is not a virtual environment. Remove it, or choose another --venv."
            )
        shutil.rmtree(self.folder, ignore_errors=True)
        if importlib.util.find_spec("ensurepip") is None:
            install_python3_venv()
        if ensurepip_works():
            run(sys.executable, "-m", "venv", str(self.folder))
            if sys.version_info < (3, 12):
                # This Python adds setuptools to every environment.
                run(str(self.python), *PIP, "uninstall", "--yes", "setuptools")
            return
        # Without ensurepip, use the system's pip to install pip into the environment.
        if importlib.util.find_spec("pip") is None:
            raise SetupError(
                f"{sys.executable} can't create virtual environments. Install python3-venv."
            )
        run(sys.executable, "-m", "venv", "--without-pip", str(self.folder))
        run(sys.executable, "-m", "pip", "--python", str(self.python), "install", "--quiet", "pip")

    def pip_install(self, *words: str, **variables: str) -> None:
        # The cache is disabled so that pip writes nothing outside the environment.
        wheels = ("--no-index", "--find-links", str(self.wheelhouse)) if self.wheelhouse else ()
        run(str(self.python), *PIP, "install", "--no-cache-dir", *wheels, *words, **variables)

    def copy_python(self, final_folder: Path) -> None:
        """Switch to a copy of this Python, if it is the system's.

        deploy/launcher and swarm/host/python_origin.py read the links. They lead to different
        files once the system has another Python.
        """
        copy = self.folder / "python"
        copy.mkdir(exist_ok=True)
        replace_link(copy / "default", vars(sys)["_base_executable"])
        replace_link(copy / "original", PYTHON)
        if not is_copy_useful():
            return
        script = shutil.copy(ROOT / "deploy" / "python_copy.py", copy / "update.py")
        run(str(PYTHON), "-I", "-S", str(script), str(copy))
        settings = self.folder / "pyvenv.cfg"
        home = f"home = {final_folder}/python/bin"
        if home not in (lines := settings.read_text().splitlines()):
            lines = [home if line.startswith("home =") else line for line in lines]
            settings.write_text("\n".join([*lines, ""]))
        for name in ("python", "python3", PYTHON.name):
            replace_link(self.folder / "bin" / name, f"../python/bin/{PYTHON.name}")

    def move_to(self, folder: Path) -> None:
        """Rewrite the scripts' shebang lines for the environment's final location."""
        here, there = f"#!{self.folder}/".encode(), f"#!{folder}/".encode()
        for path in (self.folder / "bin").iterdir():
            if path.is_file() and not path.is_symlink():
                content = path.read_bytes()
                if content.startswith(here):
                    path.write_bytes(there + content.removeprefix(here))


def is_copy_useful() -> bool:
    """Return True if this Python is the system's, and works without its package.

    Fedora's needs libpython, which an upgrade removes too.
    """
    if sys.base_prefix != "/usr":
        return False
    return b"libpython" not in subprocess.run(["ldd", PYTHON], capture_output=True).stdout


def replace_link(path: Path, target: Path | str) -> None:
    """Let a link lead to `target`. The link exists at all times, because swarmd may be running."""
    new = path.with_name(f"{path.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(path)


def compile_checkout() -> None:
    """Cache the bytecode of an editable installation. pip does this for all other packages.

    Otherwise every command would compile it again if PYTHONDONTWRITEBYTECODE is set, or if the user
    can't write to the checkout. A failure only costs time, so it is ignored.
    """
    for package in ("swarm", "simulator"):
        compileall.compile_dir(ROOT / package, quiet=2)


def check_wheel(wheel: Path) -> None:
    """Raise SetupError unless the wheel was released with the files around this script."""
    metadata = "-".join(wheel.name.split("-")[:2]) + ".dist-info/extra_metadata"
    try:
        with zipfile.ZipFile(wheel) as archive:
            is_ours = all(
                archive.read(f"{metadata}/{name}") == (ROOT / name).read_bytes()
                for name in ("requirements.txt", "deploy/install.sh")
            )
    except KeyError:
        is_ours = False
    except zipfile.BadZipFile:
        raise SetupError(f"{wheel} is damaged, or is not a wheel. Download it again.") from None
    if not is_ours:
        raise SetupError(
            f"{wheel.name} doesn't belong to these scripts. "
            "Use the wheel and the source archive of the same release."
        )


def describe_source() -> str:
    return runpy.run_path(str(ROOT / "tools" / "wheel" / "version.py"))["describe_source"]()


def compute_stamp(requirements: Path, wheel: Path | None = None) -> str:
    """Return two lines that identify the packages and the installed source code."""
    if wheel is not None:
        source = hashlib.sha256(wheel.read_bytes()).hexdigest()
    elif requirements == BASE:
        source = f"{hash_files(source_files())} {describe_source()}"
    else:
        source = "checkout"
    return f"{hash_files([requirements])}\n{source}\n"


def source_files() -> list[Path]:
    paths = sorted((ROOT / "swarm").rglob("*"))
    files = [path for path in paths if path.is_file() and "__pycache__" not in path.parts]
    return [ROOT / "pyproject.toml", *files]


def hash_files(paths: list[Path]) -> str:
    found = hashlib.sha256()
    for path in paths:
        found.update(bytes(path.relative_to(ROOT)) + b"\0" + path.read_bytes() + b"\0")
    return found.hexdigest()


def ensurepip_works() -> bool:
    """Test for ensurepip in a new process, because it may have just been installed."""
    done = subprocess.run([sys.executable, "-c", "import ensurepip, venv"], capture_output=True)
    return done.returncode == 0


def install_python3_venv() -> None:
    """Install python3-venv if running as root on a system with apt-get."""
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        return
    print("Installing python3-venv with apt-get", flush=True)
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    for words in (["update"], ["install", "--no-install-recommends", "python3-venv"]):
        command = ["apt-get", "-y", "-qq", "-o", "Dpkg::Use-Pty=0", *words]
        subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True)


def run(*command: str, **variables: str) -> None:
    # Override user settings that would make pip install elsewhere or refuse to run.
    environment = {**os.environ, "PIP_USER": "0", "PIP_REQUIRE_VIRTUALENV": "0", **variables}
    # A build as root must not leave a __pycache__ that the checkout's owner can't delete.
    environment["PYTHONDONTWRITEBYTECODE"] = "1"
    done = subprocess.run(command, stdin=subprocess.DEVNULL, cwd=ROOT, env=environment)
    if done.returncode != 0:
        raise SetupError(f"{' '.join(command[:4])} ... failed (see above)")


if __name__ == "__main__":
    sys.exit(main())
