"""A build's version names its commit, however the source reached the machine."""

import os
import runpy
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from swarm.images.dockerignore import Ignore
from swarm.version import VERSION
from tests.support.needs import needs
from tests.support.paths import ROOT

pytestmark = needs("git")

RELEASE = VERSION.partition("+")[0]
FILES = (
    *(".dockerignore", ".gitattributes", "README.md", "pyproject.toml", "requirements.txt"),
    *("deploy/environment.py", "tools/wheel/hook.py", "tools/wheel/version.py"),
    *("swarm/__init__.py", "swarm/version.py", "swarm/compose/vendor/compose-spec.json"),
)
NOBODY = 65534


def git(folder: Path, *words: str | Path) -> str:
    author = ("-c", "user.name=Ada", "-c", "user.email=ada@example.com")
    variables = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    return subprocess.check_output(["git", *author, *words], cwd=folder, env=variables, text=True)


def commit(folder: Path) -> str:
    """Commit all files, and return the version that a build should have."""
    git(folder, "add", ".")
    git(folder, "commit", "--quiet", "--allow-empty", "--message=Change")
    return f"{RELEASE}+g{git(folder, 'rev-parse', 'HEAD')[:8]}"


def editable_version(folder: Path) -> str:
    return runpy.run_path(str(folder / "swarm/version.py"))["VERSION"]


def build_version(folder: Path) -> str:
    return runpy.run_path(str(folder / "tools/wheel/version.py"))["describe_source"]()


def build(folder: Path, target: str) -> Path:
    command = [sys.executable, "-B", "-m", "hatchling", "build", "--target", target]
    subprocess.run(command, cwd=folder, check=True)
    (built,) = (folder / "dist").iterdir()
    return built


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a repository that has the files which decide the version, and no commit yet."""
    folder = tmp_path / "checkout"
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    git(folder, "init", "--quiet")
    return folder


def test_version_follows_the_checkout(checkout: Path) -> None:
    assert editable_version(checkout) == build_version(checkout) == f"{RELEASE}+unknown"
    first = commit(checkout)
    assert editable_version(checkout) == build_version(checkout) == first
    git(checkout, "pack-refs", "--all")
    assert editable_version(checkout) == first
    second = commit(checkout)
    assert editable_version(checkout) == build_version(checkout) == second
    git(checkout, "checkout", "--quiet", "HEAD~")
    assert editable_version(checkout) == build_version(checkout) == first


def test_worktree_and_shallow_clone_name_their_own_commit(checkout: Path, tmp_path: Path) -> None:
    first = commit(checkout)
    worktree, clone = tmp_path / "worktree", tmp_path / "clone"
    git(checkout, "worktree", "add", "--quiet", worktree)
    second = commit(checkout)
    git(tmp_path, "clone", "--quiet", "--depth=1", checkout.as_uri(), clone)
    assert editable_version(worktree) == build_version(worktree) == first
    assert editable_version(clone) == build_version(clone) == second


@pytest.mark.parametrize(
    ("name", "mark"), [("swarm/__init__.py", ".dirty"), ("swarm/new.py", ".dirty"), ("notes", "")]
)
def test_changed_code_marks_the_build_as_dirty(checkout: Path, name: str, mark: str) -> None:
    version = commit(checkout)
    (checkout / name).write_text("changed")
    assert build_version(checkout) == version + mark


@needs("root")
def test_root_builds_the_checkout_of_another_user(checkout: Path) -> None:
    version = commit(checkout)
    (checkout / "swarm/__init__.py").write_text("changed")
    for path in (checkout, *checkout.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    assert build_version(checkout) == f"{version}.dirty"
    assert {path.stat().st_uid for path in checkout.rglob("*")} == {NOBODY}


def test_docker_context_names_the_commit_without_git(
    checkout: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    version = commit(checkout)
    ignore = Ignore((checkout / ".dockerignore").read_bytes())
    for path in checkout.rglob("*"):
        if path.is_file() and ignore.matches(str(path.relative_to(checkout))):
            path.unlink()
    assert not (checkout / ".git/config").exists()
    monkeypatch.setenv("PATH", "")
    assert build_version(checkout) == version


def test_archive_names_its_commit_but_a_copy_does_not(checkout: Path) -> None:
    version = commit(checkout)
    # Both lie inside a repository, whose commit they must not use.
    archive, copy = checkout / "archive", checkout / "copy"
    git(checkout, "archive", "--output=archive.zip", "HEAD")
    shutil.unpack_archive(checkout / "archive.zip", archive)
    for name in ("deploy", "swarm", "tools"):
        shutil.copytree(checkout / name, copy / name)
    commit(checkout)
    assert editable_version(archive) == build_version(archive) == version
    assert editable_version(copy) == build_version(copy) == f"{RELEASE}+unknown"


def test_wheel_from_source_archive_has_version_and_schema(checkout: Path, tmp_path: Path) -> None:
    version = f"{commit(checkout)}.dirty"
    (checkout / "swarm/new.py").touch()
    subprocess.run(["tar", "-xf", build(checkout, "sdist")], cwd=tmp_path, check=True)

    built = build(tmp_path / f"swarm_cluster-{version}", "wheel")

    assert built.name == f"swarm_cluster-{version}-py3-none-any.whl"
    with zipfile.ZipFile(built) as wheel:
        assert wheel.read("swarm/version.py").decode() == f'VERSION = "{version}"\n'
        assert "swarm/compose/vendor/compose-spec.json" in wheel.namelist()


def test_new_commit_or_data_file_outdates_an_installation(checkout: Path) -> None:
    script = runpy.run_path(str(checkout / "deploy/environment.py"))
    stamps = set()
    for _ in range(2):
        commit(checkout)
        stamps.add(script["compute_stamp"](script["BASE"]))
    for text in ("one", "two"):
        (checkout / "swarm/page.js").write_text(text)
        stamps.add(script["compute_stamp"](script["BASE"]))
    assert len(stamps) == 4
