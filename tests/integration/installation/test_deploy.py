"""Tests for the install scripts and systemd units, which are installed into a temporary root."""

from __future__ import annotations

import os
import runpy
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.model.cluster.features import OLDER_RELEASE_ADVICE
from swarm.model.nodes.host_access import KINDS
from tests.support.needs import find_program, needs
from tests.support.paths import ROOT

VENV = Path(sys.prefix)


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    environment = {**os.environ, **variables}
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=cwd, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def scripts() -> list[Path]:
    """Return all shell scripts in the repository."""
    folders = (".ci", "benchmarks", "deploy", "examples", "tests", "tools", "vagrant")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.is_file()]
    found = [path for path in files if path.suffix in ("", ".sh") and ".vagrant" not in path.parts]
    heads = (b"#!/bin/sh", b"#!/usr/bin/env bash")
    return [path for path in found if path.read_bytes()[:64].startswith(heads)]


def test_all_shell_scripts_are_clean() -> None:
    shellcheck = find_program("shellcheck")
    found = scripts()
    assert {"install.sh", "uninstall.sh", "quickstart", "reach", "run"} <= {
        path.name for path in found
    }
    assert (
        run(shellcheck, "--check-sourced", "--external-sources", f"--source-path={ROOT}", *found)
        == ""
    )
    assert [path.name for path in found if not os.access(path, os.X_OK)] == []


@needs("systemd-sysusers")
def test_install_verify_and_uninstall_in_a_scratch_root(tmp_path: Path) -> None:
    root = tmp_path / "root"
    install = (ROOT / "deploy/install.sh", "--root", root, "--venv", VENV)
    run(*install)
    assert stat.S_IMODE((root / "var/lib/swarm").stat().st_mode) == 0o700
    assert "\nswarm:" in f"\n{(root / 'etc/group').read_text()}"
    assert (root / "usr/local/bin/swarmd").readlink() == VENV / "bin/swarmd"
    unit = root / "usr/local/lib/systemd/system/swarmd.service"
    assert f"ExecStart={VENV}/bin/swarmd --config /etc/swarm/swarmd.toml" in unit.read_text()
    # systemd must keep restarting swarmd, because a missing dependency may appear later.
    assert "\nStartLimitIntervalSec=0\n" in unit.read_text().partition("[Service]")[0]
    assert run(find_program("systemd-analyze"), "verify", unit) == ""
    assert "swarmd" in (root / "etc/needrestart/conf.d/swarm.conf").read_text()

    shells = ("bash-completion/completions/swarmctl", "zsh/site-functions/_swarmctl")
    for script in (*shells, "fish/vendor_completions.d/swarmctl.fish"):
        assert "_SWARMCTL_COMPLETE" in (root / "usr/local/share" / script).read_text()

    before = contents(root)
    assert run(*install) == "Everything is up to date.\n"
    (root / "etc/swarm/swarmd.toml").write_text('hostname = "mine"\n')
    assert run(*install) == "Everything is up to date.\n"
    after = contents(root)
    assert after.pop("etc/swarm/swarmd.toml") == (0o644, b'hostname = "mine"\n')
    assert after == {name: what for name, what in before.items() if name in after}

    (store := root / "var/lib/swarm/worker/generations").mkdir(parents=True)
    assert "mount" not in run(ROOT / "deploy/uninstall.sh", "--root", root)
    (store / ".pool.img").touch()
    assert "mount -o loop /var/lib/swarm/" in run(ROOT / "deploy/uninstall.sh", "--root", root)
    assert (root / "etc/swarm/swarmd.toml").exists()
    assert not (root / "etc/needrestart/conf.d/swarm.conf").exists()
    run(ROOT / "deploy/uninstall.sh", "--root", root, "--purge")
    left = {name for name in contents(root) if not name.startswith("etc/")}
    assert left == set()
    assert not (root / "var/lib/swarm").exists()


def test_purge_takes_only_our_files_from_another_state_dir(tmp_path: Path) -> None:
    for name in ("etc/swarm/swarmd.toml", "srv/lock", "srv/worker/volume", "srv/www/page"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text('state-dir = "/srv"')
    assert "stay in /srv" in run(ROOT / "deploy/uninstall.sh", "--root", tmp_path, "--purge")
    assert [path.name for path in (tmp_path / "srv").iterdir()] == ["www"]


@needs("systemd-sysusers")
@pytest.mark.parametrize(("path", "is_linked"), [("/usr/bin", True), ("/usr/local/bin", False)])
def test_sudo_finds_the_programs(tmp_path: Path, path: str, is_linked: bool) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/sudoers").write_text(f'Defaults\tsecure_path="/usr/sbin:{path}"\n')
    run(ROOT / "deploy/install.sh", "--root", tmp_path, "--venv", VENV)
    assert (tmp_path / "usr/bin/swarmctl").exists() is is_linked
    run(ROOT / "deploy/uninstall.sh", "--root", tmp_path)
    assert not list(tmp_path.glob("usr/bin/*"))


@needs("systemd-sysusers")
def test_install_rewrites_and_reports_a_changed_unit(tmp_path: Path) -> None:
    """A changed unit file must be reported, so that the installer restarts swarmd."""
    install = (ROOT / "deploy/install.sh", "--root", tmp_path, "--venv", VENV)
    run(*install)
    name = "/usr/local/lib/systemd/system/swarmd.service"
    unit = tmp_path / name[1:]
    before = unit.read_text()
    unit.write_text("of an older swarm")
    assert run(*install) == f"Wrote {name}\n"
    assert unit.read_text() == before


@needs("systemd-sysusers")
def test_venv_path_can_be_relative(tmp_path: Path) -> None:
    install = (ROOT / "deploy/install.sh", "--root", tmp_path, "--venv", VENV.name)
    run(*install, cwd=VENV.parent)
    assert (tmp_path / "usr/local/bin/swarmd").readlink() == VENV / "bin/swarmd"
    unit = tmp_path / "usr/local/lib/systemd/system/swarmd.service"
    assert f"ExecStart={VENV}/bin/swarmd " in unit.read_text()


@needs("systemd-sysusers")
def test_only_a_rebuilt_environment_counts_as_a_change(tmp_path: Path) -> None:
    deploy = shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    (deploy / "environment.py").write_text("print('same')")
    build = tmp_path / "root/opt/swarm-builds/same"
    (build / "bin").mkdir(parents=True)
    for name in ("python", "sync"):
        (build / "bin" / name).write_text(f"#!/bin/sh\necho {name}\n")
        (build / "bin" / name).chmod(0o755)
    (build / "swarm-stamp").touch()
    install = (deploy / "install.sh", "--root", tmp_path / "root")
    path = f"{build}/bin:{os.environ['PATH']}"
    run(*install, PATH=path)
    assert run(*install, PATH=path) == "same\nEverything is up to date.\n"
    os.utime(build / "swarm-synced", (0, 0))  # The stamp is now newer, as after a rebuild.
    assert run(*install, PATH=path) == "same\nsync\n"


def test_copy_of_python_is_updated_and_loses_no_file(tmp_path: Path) -> None:
    update = (sys.executable, "-I", "-S", ROOT / "deploy/python_copy.py", tmp_path)
    run(*update)
    (module,) = tmp_path.glob("lib*/python*/os.py")
    module.write_text("before a security update")
    module.with_name("uninstalled.py").touch()
    run(*update)
    assert module.read_text() == Path(os.__file__).read_text()
    assert module.with_name("uninstalled.py").exists()


def test_install_checks_allow_before_anything_else(tmp_path: Path) -> None:
    def is_accepted(kinds: str) -> bool:
        words = [ROOT / "deploy/install.sh", "--allow", kinds, "--venv", tmp_path / "missing"]
        return "--allow" not in subprocess.run(words, capture_output=True, text=True).stderr

    assert all(map(is_accepted, ["all", ", ".join(KINDS)]))
    assert not any(map(is_accepted, ["device", "all devices", 'all"', "all,\nx"]))


@pytest.mark.parametrize(
    ("settings", "folder"), [("", "var/lib/swarm"), ('state-dir = "/srv/swarm"', "srv/swarm")]
)
def test_install_over_older_state_changes_nothing(
    tmp_path: Path, settings: str, folder: str
) -> None:
    for name, text in (("etc/swarm/swarmd.toml", settings), (f"{folder}/node.json", "{}")):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    before = contents(tmp_path)
    install = (ROOT / "deploy/install.sh", "--root", tmp_path, "--venv", VENV)
    done = subprocess.run(install, capture_output=True, text=True)
    assert done.returncode == 1
    assert OLDER_RELEASE_ADVICE in done.stderr
    assert contents(tmp_path) == before


def test_unpacked_release_uses_the_wheel_next_to_it(tmp_path: Path) -> None:
    deploy = tmp_path / "swarm_cluster-7.0.0/deploy"
    deploy.mkdir(parents=True)
    install = shutil.copy(ROOT / "deploy/install.sh", deploy)
    wheel = tmp_path / "swarm_cluster-7.0.0-py3-none-any.whl"
    wheel.touch()
    (tmp_path / "SHA256SUMS").write_text(f"0  {wheel.name}\n")
    done = subprocess.run([install, "--root", tmp_path / "root"], capture_output=True, text=True)
    assert f"{wheel} doesn't match its checksum" in done.stderr


def test_wheelhouse_path_can_be_relative(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Relative paths must be resolved first, because pip runs in the checkout."""
    script = runpy.run_path(str(ROOT / "deploy/environment.py"))
    wheelhouses: list[Path] = []
    monkeypatch.setattr(
        script["Environment"], "make", lambda self, dev: wheelhouses.append(self.wheelhouse)
    )
    monkeypatch.setattr(sys, "argv", ["environment.py", "--wheelhouse", "wheels"])
    monkeypatch.chdir(tmp_path)
    assert script["main"]() == 0
    assert wheelhouses == [tmp_path / "wheels"]


def test_editable_checkout_is_compiled_despite_the_setting(tmp_path: Path) -> None:
    """PYTHONDONTWRITEBYTECODE would otherwise make every command compile the package."""
    for folder in ("deploy", "swarm", ".venv/bin"):
        (tmp_path / folder).mkdir(parents=True)
    script = shutil.copy(ROOT / "deploy/environment.py", tmp_path / "deploy")
    for name in ("swarm/version.py", "requirements-dev.txt"):
        (tmp_path / name).touch()
    # This stand-in for the environment's Python passes the version check, and installs nothing.
    python = tmp_path / ".venv/bin/python"
    python.write_text(f"#!/bin/sh\necho '{sys.version_info[:2]}'\n")
    python.chmod(0o755)
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    subprocess.run([sys.executable, script, "--dev"], env=environment, check=True)
    assert list(tmp_path.glob("swarm/__pycache__/version.*.pyc"))


@needs("systemd-sysusers")
def test_install_ignores_umask_and_swarm_host(tmp_path: Path) -> None:
    """The install must work with a strict umask and with SWARM_HOST pointing elsewhere."""
    python = tmp_path / "venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text('#!/bin/sh\necho "asks ${SWARM_HOST:-this machine}"\n')
    python.chmod(0o755)
    root = tmp_path / "root"
    install = f"umask 077 && {ROOT}/deploy/install.sh --root {root} --venv {python.parents[1]}"
    run("sh", "-c", install, SWARM_HOST="192.0.2.1:2378")
    completion = root / "usr/local/share/bash-completion/completions/swarmctl"
    assert completion.read_text() == "asks this machine\n"
    folders = [path for path in root.rglob("*") if path.is_dir() and not path.is_symlink()]
    closed = [path for path in folders if not path.stat().st_mode & stat.S_IXOTH]
    assert closed == [root / "var/lib/swarm"]


@pytest.mark.parametrize("name", ["install.sh", "uninstall.sh"])
def test_scripts_ignore_a_token_and_a_chosen_context(tmp_path: Path, name: str) -> None:
    """Otherwise the scripts could stop the wrong process, or make a remote node leave."""
    opening = (ROOT / "deploy" / name).read_text().partition("usage() {")[0]
    swarmctl = f"{sys.executable} -m swarm.cli"
    choose = f"{swarmctl} context create far --docker host=unix:///far; {swarmctl} context use far"
    run("sh", "-ec", choose, HOME=str(tmp_path))
    show = f'{opening}{swarmctl} context show; echo "${{SWARM_TOKEN-no token}}"'
    assert run("sh", "-c", show, SWARM_TOKEN="other", HOME=str(tmp_path)) == "default\nno token\n"


def test_package_install_does_not_consume_token_on_stdin(tmp_path: Path) -> None:
    """The join token arrives on stdin, so apt-get must not be allowed to consume it."""
    script = (ROOT / "deploy/install.sh").read_text()
    function = script[script.index("install_packages() {") : script.index("make_environment() {")]
    call = next(line for line in script.splitlines() if line.startswith("install_packages "))
    (tmp_path / "apt-get").write_text('#!/bin/sh\necho "$@" >>asked\ncat >>asked\n')
    (tmp_path / "apt-get").chmod(0o755)
    for name in ("cat", "dirname", "sh"):
        (tmp_path / name).symlink_to(f"/bin/{name}")
    for name in ("dockerd", "containerd"):
        (tmp_path / name).symlink_to("/bin/true")
    setting = f"set -eu; packages=yes venv=/there here={ROOT}/deploy"
    command = ["/bin/sh", "-c", f"{setting}\n{function}\n{call}\ncat"]
    done = subprocess.run(
        command, cwd=tmp_path, env={"PATH": str(tmp_path)}, input=b"token", stdout=subprocess.PIPE
    )
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, b"token")
    (asked,) = (tmp_path / "asked").read_text().splitlines()
    # The other packages are left out on a machine that runs Docker.
    assert " nftables iproute2 wireguard-tools " in asked
    assert " restic rsync bubblewrap " in asked
    assert (" wireguard-go " in asked) != Path("/sys/module/wireguard").exists()
    assert asked.endswith((" busybox-static", " runc skopeo tini"))


def test_venv_does_not_overwrite_another_directory(tmp_path: Path) -> None:
    """A mistake such as `--venv ~` must not overwrite an existing directory."""
    letter = tmp_path / "letter"
    letter.write_text("dear")
    # A missing wheelhouse ensures that nothing gets installed.
    nothing = tmp_path.with_name("wheels")
    command = [sys.executable, ROOT / "deploy/environment.py", "--venv", tmp_path]
    done = subprocess.run([*command, "--wheelhouse", nothing], capture_output=True, text=True)
    assert done.returncode == 1
    assert letter.exists()
    assert done.stderr.startswith(f"swarm: {tmp_path} is not a virtual environment. ")


def test_entrypoint_retries_join_until_it_succeeds(tmp_path: Path) -> None:
    programs = {
        "swarmctl": """
            case $1 in
                info) echo inactive ;;
                join) cat >>tokens; [ "$(wc -l <tokens)" -gt 1 ] || exit 1; touch joined ;;
            esac""",
        "swarmd": "until [ -e joined ]; do sleep 0.1; done",
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "token").write_text("SWMTKN\n")
    path = f"{tmp_path}:{os.environ['PATH']}"
    variables = {"PATH": path, "SWARM_JOIN": "m1", "SWARM_TOKEN_FILE": "token"}
    command = [ROOT / "deploy/container-entrypoint"]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, **variables}, timeout=20, check=True)
    assert (tmp_path / "tokens").read_text() == "SWMTKN\nSWMTKN\n"


def test_entrypoint_moves_itself_to_a_child_cgroup(tmp_path: Path) -> None:
    """Cgroup v2 can enable controllers only in a cgroup that has no processes."""
    groups = tmp_path / "cgroup"
    groups.mkdir()
    for name, text in {
        "cgroup.type": "domain",
        "cgroup.procs": "1\n7\n",
        "cgroup.controllers": "cpu memory pids\n",
        "cgroup.subtree_control": "",
    }.items():
        (groups / name).write_text(text)
    (tmp_path / "swarmd").write_text("#!/bin/sh\n")
    (tmp_path / "swarmd").chmod(0o755)
    run(
        ROOT / "deploy/container-entrypoint",
        PATH=f"{tmp_path}:{os.environ['PATH']}",
        SWARM_CGROUPS=str(groups),
    )
    # The fake cgroup file keeps only the last PID that was written.
    assert (groups / "swarmd/cgroup.procs").read_text() == "7\n"
    assert (groups / "cgroup.subtree_control").read_text() == "+cpu +memory +pids\n"


def contents(root: Path) -> dict[str, tuple[int, bytes]]:
    return {
        str(path.relative_to(root)): (stat.S_IMODE(path.lstat().st_mode), path.read_bytes())
        for path in root.rglob("*")
        if path.is_file() or path.is_symlink()
    }


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--join", "TOKEN"], "--join needs TOKEN HOST[:PORT]"),
        (["--root", "/nowhere", "--init"], "--init can't be used with"),
        (["--venv", "/nowhere", "--no-start"], "/nowhere doesn't exist"),
        (["--wheel", "/nowhere", "--no-start"], "/nowhere doesn't exist"),
        (["--frobnicate"], "Unknown option --frobnicate"),
    ],
)
def test_bad_option_gets_one_line_error_and_no_change(
    words: list[str], said: str, tmp_path: Path
) -> None:
    words = [word.replace("/nowhere", str(tmp_path / "nowhere")) for word in words]
    command = [ROOT / "deploy/install.sh", *words]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode != 0
    (line,) = done.stderr.splitlines()
    assert line.startswith("install.sh: ")
    assert said.replace("/nowhere", str(tmp_path / "nowhere")) in line
    assert list(tmp_path.iterdir()) == []


def test_the_compose_file_is_valid() -> None:
    """Validate the file against the Compose schema, without building its image."""
    shown = run(VENV / "bin/swarmctl", "stack", "config", "-c", ROOT / "deploy/docker-compose.yml")
    assert [line.strip() for line in shown.splitlines() if "SWARM_JOIN" in line] == [
        "SWARM_JOIN: manager-1"
    ] * 2
    assert shown.count("privileged: true") >= 3
