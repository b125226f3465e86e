"""Tests for loading swarmd's settings from flags, environment and file."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from swarm.node.config import ConfigError, load_config
from swarm.security.tokens import generate_token
from tests.support.waiting import WAIT_S


def test_flags_win_over_environment_over_file(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text('hostname = "file"\nruntime = "oci"\nlabel = ["a=1"]\nstate-dir = "/x"\n')
    environment = {"SWARMD_CONFIG": str(file), "SWARMD_HOSTNAME": "env", "SWARMD_RUNTIME": "docker"}
    config = load_config({"hostname": "flag"}, environment)
    assert (config.hostname, config.runtime, config.labels) == ("flag", "docker", {"a": "1"})
    assert config.state_dir == Path("/x")


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ({"runtime": "lxc"}, "auto, docker, oci, demo, process"),
        ({"log_level": "loud"}, "debug"),
        ({"label": ("=x",)}, "KEY=VALUE"),
        ({"election_ticks": 1}, "election-ticks"),
        ({"config": "/nowhere.toml"}, "/nowhere.toml"),
        ({"hostname": "my host"}, "hostname 'my host'"),
        ({"hostname": "a" * 65}, "1 to 64"),
    ],
)
def test_invalid_setting_error_names_the_expected_value(
    flags: dict[str, object], said: str
) -> None:
    with pytest.raises(ConfigError, match=said):
        load_config(flags, {})


def test_an_unknown_setting_in_the_file_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_text("listen_adr = 1\n")
    with pytest.raises(ConfigError, match="listen-adr"):
        load_config({"config": str(file)}, {})


def test_file_with_wrong_encoding_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "swarmd.toml"
    file.write_bytes('# café\nhostname = "a"\n'.encode("latin-1"))
    with pytest.raises(ConfigError, match=r"swarmd\.toml is not valid UTF-8 \(at byte 5\)"):
        load_config({"config": str(file)}, {})


def test_state_folder_conflict_gets_a_one_line_error() -> None:
    # Use a short path, because a long one would move the socket to a temporary folder.
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "socket").touch()
        words = ["--state-dir", folder, "--socket", f"{folder}/sock"]
        # At the default level, an ordinary user also gets a log line about the CPU priority.
        words += ["--log-level", "warning"]
        program = [sys.executable, "-m", "swarm.node.main", *words]
        done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=WAIT_S)
    assert done.returncode == 1
    assert done.stderr == f"swarmd: {folder}/socket: File exists\n"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--frobnicate"], "no such option '--frobnicate'; see 'swarmd --help'"),
        (["--cpus", "many"], "invalid value for '--cpus': 'many' is not a valid float"),
        (["--label"], "option '--label' requires an argument"),
        (["start"], "no such command 'start'"),
        (
            ["--runtime", "lxc"],
            "unknown runtime 'lxc'. Use one of auto, docker, oci, demo, process.",
        ),
        (["--cpus", "-1"], "cpus '-1.0' is not a number above 0"),
        (["--advertise-addr", "host:0"], "advertise-addr"),
        (["--config", "/nowhere.toml"], "/nowhere.toml"),
    ],
)
def test_swarmd_refuses_a_bad_flag_in_one_line_with_125(words: list[str], said: str) -> None:
    program = [sys.executable, "-m", "swarm.node.main", *words]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=WAIT_S)
    assert done.returncode == 125
    (line,) = done.stderr.splitlines()
    assert line.startswith("swarmd: ")
    assert said in line
    assert not done.stdout


def test_registry_is_off_unless_a_host_is_named() -> None:
    assert load_config({}, {}).registry_addr == ""
    assert load_config({"registry_addr": "[::]"}, {}).registry_addr == "::"
    with pytest.raises(ConfigError, match="registry-addr takes no port"):
        load_config({"registry_addr": "0.0.0.0:5000"}, {})


def test_allow_takes_lists_commas_and_groups() -> None:
    assert load_config({}, {}).allow == ()
    config = load_config({"allow": ["devices,privileged"]}, {})
    assert config.allow == ("privileged", "devices", "host-pid", "host-ipc")
    with pytest.raises(ConfigError, match="allow: unknown host access 'root'"):
        load_config({}, {"SWARMD_ALLOW": "devices,root"})


@pytest.mark.parametrize(
    "text",
    [
        "[TOKEN]\n[TOKEN]",
        "join = {TOKEN = 1, TOKEN = 2}",
        "TOKEN = true",
        'advertise-addr = "--token TOKEN 10.0.0.1:port"',
        'hostname = "TOKEN"',
        'runtime = "TOKEN"',
        'cpus = "TOKEN"',
        'allow = ["TOKEN"]',
        'node-generic-resource = ["TOKEN"]',
    ],
)
def test_error_hides_a_join_token_in_the_file(tmp_path: Path, text: str) -> None:
    token = generate_token(b"root")
    file = tmp_path / "swarmd.toml"
    file.write_text(text.replace("TOKEN", token))
    with pytest.raises(ConfigError, match="<redacted>") as caught:
        load_config({"config": str(file)}, {})
    assert token.rpartition("-")[2] not in str(caught.value)


def test_error_keeps_words_that_follow_a_name_like_secret(tmp_path: Path) -> None:
    file = tmp_path / "swarmd-secret"
    file.write_text("colour = 1")
    with pytest.raises(ConfigError, match="swarmd-secret: unknown setting"):
        load_config({"config": str(file)}, {})


def test_insecure_registries_are_hosts_or_subnets() -> None:
    environment = {"SWARMD_INSECURE_REGISTRY": "http://NAS:5000/, 10.1.2.3/16,[fd00::1]:5000"}
    entries = load_config({}, environment).insecure_registry
    assert entries == ("nas:5000", "10.1.0.0/16", "[fd00::1]:5000")
    for wrong in ("nas:5000/app", "nas:99999", "*.lan", "10.0.0.0/33"):
        with pytest.raises(ConfigError, match=r"insecure-registry: .* neither"):
            load_config({"insecure_registry": (wrong,)}, {})
