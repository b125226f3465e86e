"""`make release` builds the same files each time, and a machine installs and upgrades from them."""

import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.needs import needs
from tests.support.paths import ROOT

pytestmark = needs("git", "python3-venv", "systemd-sysusers")

UP_TO_DATE = "Everything is up to date.\n"
COMMIT = "git add . && git -c user.name=Ada -c user.email=ada@example.com commit -qm Change"


def run(folder: Path, script: str, *, fails: bool = False) -> str:
    command = ["sh", "-ec", f"unset PYTHONPATH; {script}"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert bool(done.returncode) == fails, done.stdout + done.stderr
    return done.stderr if fails else done.stdout


def prepare(checkout: Path, version: str) -> None:
    """Make the commit of a release."""
    code = checkout / "swarm/version.py"
    code.write_text(re.sub(r'_RELEASE = ".*"', f'_RELEASE = "{version}"', code.read_text()))
    (checkout / "CHANGELOG.md").write_text(f"# Changelog\n\n## {version} (2030-01-01)\n")
    run(checkout, f"mkdir -p tests/upgrades/{version} && touch tests/upgrades/{version}/data")
    run(checkout, COMMIT)


def release(checkout: Path, folder: Path) -> Path:
    """Build a release, unpack it in the folder as a user would, and return its wheel."""
    run(checkout, f"{sys.executable} tools/release.py")
    shutil.move(checkout / "dist", folder)
    run(folder, "sha256sum --check SHA256SUMS && tar -xf *.tar.gz --strip-components=1")
    (wheel,) = folder.glob("*.whl")
    return wheel


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a repository with this checkout's files, which is ready for the release 7.0.0."""
    folder = tmp_path / "checkout"
    folder.mkdir()
    names = ".gitattributes .gitignore deploy swarm tools README.md pyproject.toml *.txt"
    run(ROOT, f"cp -r {names} {folder} && git init -q {folder}")
    prepare(folder, "7.0.0")
    return folder


@pytest.mark.parametrize(
    ("mistake", "said"),
    [
        ("touch notes", "The tree has changes"),
        (f"sed -i '1a ## Unreleased' CHANGELOG.md && {COMMIT}", "must begin with the section"),
        (f"rm -r tests && {COMMIT}", "make upgrade-data"),
        (f"git tag v7.0.0 && touch notes && {COMMIT}", "Another commit has the tag v7.0.0"),
    ],
)
def test_unfinished_tree_is_refused(checkout: Path, mistake: str, said: str) -> None:
    run(checkout, mistake)
    assert said in run(checkout, f"{sys.executable} tools/release.py", fails=True)
    assert not (checkout / "dist").exists()


def test_another_clone_builds_the_same_files(checkout: Path, tmp_path: Path) -> None:
    run(tmp_path, "umask 077 && git clone -q checkout clone")
    run(checkout, "git tag v7.0.0 && echo swarm/ignored.py >>.git/info/exclude")
    (checkout / "swarm/ignored.py").touch()
    sums = [
        run(folder, f"umask {mask} && {sys.executable} tools/release.py | tail -n +2")
        for folder, mask in ((checkout, "022"), (tmp_path / "clone", "077"))
    ]
    assert "swarm_cluster-7.0.0-py3-none-any.whl" in sums[0]
    assert sums[0] == sums[1]


def test_damaged_or_foreign_wheel_installs_nothing(checkout: Path, tmp_path: Path) -> None:
    wheel = release(checkout, tmp_path / "release")

    def install(folder: Path = wheel.parent) -> str:
        said = run(folder, f"deploy/install.sh --root {tmp_path}/root --wheel {wheel}", fails=True)
        assert not any(tmp_path.glob("root/*"))
        return said

    (checkout / "requirements.txt").write_text("")
    assert "doesn't belong to these scripts" in install(checkout)
    wheel.write_bytes(wheel.read_bytes()[:-100])
    assert "doesn't match its checksum" in install()
    run(wheel.parent, "sha256sum *.whl >SHA256SUMS")
    assert "is damaged, or is not a wheel" in install()
    zipfile.ZipFile(wheel, "w").close()
    run(wheel.parent, "sha256sum *.whl >SHA256SUMS")
    assert "doesn't belong to these scripts" in install()
    run(wheel.parent, "sha256sum *.tar.gz >SHA256SUMS")
    assert f"doesn't list {wheel.name}" in install()
    (wheel.parent / "SHA256SUMS").unlink()
    assert "SHA256SUMS doesn't exist" in install()


@pytest.mark.timeout(900)
def test_machine_upgrades_from_a_checkout_to_two_releases(checkout: Path, tmp_path: Path) -> None:
    install = f"deploy/install.sh --root {tmp_path}/root"
    venv = tmp_path / "root/opt/swarm"
    # The first installation has a file that the releases lack.
    run(checkout, "touch swarm/old.py")
    run(checkout, f"{install} && git reset -q --hard && git clean -qf")

    for version in ("7.0.1", "7.1.0"):
        prepare(checkout, version)
        wheel = release(checkout, tmp_path / version)
        assert UP_TO_DATE not in run(wheel.parent, f"{install} --wheel {wheel.name}")
        assert run(wheel.parent, f"{install} --wheel {wheel.name}") == UP_TO_DATE
        assert run(venv, "bin/python bin/swarmctl --version") == f"swarmctl version {version}\n"
        (installed,) = venv.glob("lib/*/site-packages/swarm*.dist-info")
        assert installed.name == f"swarm_cluster-{version}.dist-info"
        assert not (installed.parent / "swarm/old.py").exists()
        assert len(list(tmp_path.glob("root/opt/swarm-builds/*"))) == 2
        assert (venv / "bin/swarmd").read_text().startswith(f"#!/opt/{venv.readlink()}/")
