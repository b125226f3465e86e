"""A tunnel serves the next commands too, but only while it runs and leads to the same place."""

import os
import pwd
import signal
import stat
from pathlib import Path

import pytest

from swarm.client import tunnels
from swarm.client.endpoints import SshAddress
from swarm.client.errors import UnusableEndpointError
from tests.support.waiting import until

SSH = """#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
  -G*) cat settings ;;
  -fv*)
    echo "$*" >>logins
    if [ -e error ]; then echo debug1: connecting >&2; cat error >&2; exit 255; fi
    touch "$3"
    sleep 60 & echo $! >>pids ;;
  *) touch "${9%%:*}" ;;
esac
"""
FORWARDED = "debug1: Connection to port -2 forwarding to 127.0.0.1 port 2378 requested.\n"


def new_tunnel() -> tunnels.Tunnel:
    """Return the tunnel as a new command sees it."""
    return tunnels.Tunnel(SshAddress("anna", "n1", ""), "127.0.0.1:2378")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch):
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    (tmp_path / "settings").write_text("connecttimeout none\n")
    (tmp_path / "pids").touch()
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(tunnels.ssh, "SOCKETS_ROOT", tmp_path)
    yield tmp_path
    end_tunnels(tmp_path)


def end_tunnels(folder: Path) -> None:
    for pid in (folder / "pids").read_text().split():
        os.kill(int(pid), signal.SIGKILL)
    (folder / "pids").write_text("")


def list_logins(folder: Path) -> list[str]:
    return (folder / "logins").read_text().splitlines()


def test_next_command_needs_no_login(folder):
    first, second = new_tunnel(), new_tunnel()
    assert first.open() == second.open()
    assert (first.is_inherited, second.is_inherited) == (False, True)
    assert len(list_logins(folder)) == 1
    assert not any(folder.rglob("control"))


@pytest.mark.parametrize(("home", "user"), [("/home/anna", 1234), ("/root", None)])
def test_sudo_with_the_users_home_logs_in_as_the_user(monkeypatch, home, user):
    anna = pwd.struct_passwd(("anna", "", 1234, 1234, "", "/home/anna", ""))
    monkeypatch.setattr(os, "environ", {"SUDO_UID": "1234", "HOME": home})
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(pwd, "getpwuid", {1234: anna}.get)
    assert tunnels.ssh.find_own_login().get("user") == user


def test_ended_tunnel_is_opened_again_at_its_path(folder):
    tunnel = new_tunnel()
    path = tunnel.open()
    end_tunnels(folder)
    until(lambda: tunnel.open() == path and len(list_logins(folder)) == 2, saying="a new login")


def test_old_tunnel_serves_only_the_command_that_has_it(folder):
    tunnel = new_tunnel()
    os.utime(tunnel.open(), (0, 0))
    tunnel.open()
    assert len(list_logins(folder)) == 1
    new_tunnel().open()
    assert len(list_logins(folder)) == 2


def test_discarded_tunnel_stays_until_a_new_login_works(folder):
    connected, other = new_tunnel(), new_tunnel()
    path = connected.open()
    other.discard()
    (folder / "error").write_text("Permission denied")
    with pytest.raises(UnusableEndpointError):
        other.open()
    assert connected.open() == path


def test_changed_ssh_settings_get_another_tunnel(folder):
    before = new_tunnel().open()
    (folder / "settings").write_text("hostname elsewhere\n")
    assert new_tunnel().open() != before


@pytest.mark.parametrize("is_link", [False, True])
def test_folder_that_others_control_is_avoided(folder, is_link):
    usual = folder / f"swarm-tunnels-{os.geteuid()}"
    if is_link:
        usual.symlink_to(folder)
    else:
        usual.mkdir()
        usual.chmod(0o755)
    chosen = Path(new_tunnel().open()).parent
    assert chosen != usual
    assert stat.S_IMODE(chosen.lstat().st_mode) == 0o700


@pytest.mark.parametrize(
    ("error", "timeouts"), [("Connection timed out", [1, 5]), ("Permission denied", [1])]
)
def test_hasty_login_is_repeated_only_after_a_timeout(folder, error, timeouts):
    (folder / "error").write_text(error)
    tunnel = new_tunnel()
    for is_hasty in (True, False, False):
        with pytest.raises(UnusableEndpointError) as raised:
            tunnel.open(is_hasty=is_hasty)
        assert raised.value.message == f"Can't log in to ssh://anna@n1.\n    {error}"
    for login, timeout_s in zip(list_logins(folder), timeouts, strict=True):
        assert f"-oConnectTimeout={timeout_s} " in login


def test_only_the_last_connections_explain_a_refusal(folder):
    tunnel = new_tunnel()
    log = Path(tunnel.open()).with_suffix(".log")
    log.write_text(f"{FORWARDED}channel 2: open failed: connect failed\n{FORWARDED}")
    assert "Check that swarmd runs" in tunnel.explain_refusal()
    log.write_text(log.read_text() + FORWARDED)
    assert tunnel.explain_refusal() == ""
