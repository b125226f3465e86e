"""Tests for loading swarmd's settings from flags, environment and file."""

import subprocess
import sys
import tempfile
from dataclasses import fields
from pathlib import Path

import pytest

from swarm.node.config import ConfigError, NodeConfig, load_config
from swarm.security.tokens import generate_token
from tests.support.hostile.saved_files import SAVE_BY_NAME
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


def load_file(folder: Path, content: bytes) -> NodeConfig:
    (folder / "swarmd.toml").write_bytes(content)
    return load_config({"config": str(folder / "swarmd.toml")}, {})


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_settings_are_the_same_however_the_file_is_saved(tmp_path: Path, way: str) -> None:
    config = load_file(tmp_path, SAVE_BY_NAME[way]('label = ["a=café"]\ncpus = 2\n'))
    assert (config.labels, config.cpus) == ({"a": "café"}, 2)


def test_only_a_comment_may_be_in_latin_1(tmp_path: Path) -> None:
    assert load_file(tmp_path, b'# caf\xe9\nhostname = "a" # \xe9\n').hostname == "a"
    with pytest.raises(ConfigError, match=r"swarmd\.toml:2: .* Save the file as UTF-8"):
        load_file(tmp_path, b'\nlabel = ["a=caf\xe9"]\n')
    with pytest.raises(ConfigError, match=r"label is .* must be UTF-8 text"):
        load_file(tmp_path, b'label = ["a=#\xe9"]\n')


@pytest.mark.parametrize("value", ["false", "true", "[1]", "{a = 1}", "2027-01-01", "-1", "nan"])
def test_no_setting_takes_a_value_of_another_type(tmp_path: Path, value: str) -> None:
    for name in (field.name.replace("_", "-") for field in fields(NodeConfig)):
        with pytest.raises(ConfigError, match=f"^{name} is .*, but must be"):
            load_file(tmp_path, f"{name} = {value}".encode())


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("clean-disk-above = 0.8", "such as 80. Use 100 to turn cleaning off"),
        ("clean-disk-above = 1.0", "whole percentage"),
        ("election-ticks = 7.9", "whole number"),
        ("pool-free-bytes = 0.5", "whole number"),
        ("memory-bytes = '4g'", "without a sign or a unit"),
        ("memory-bytes = 1e30", "whole number"),
        ("cpus = 1e-12", "number of CPUs"),
        ("cpus = ''", "number of CPUs"),
        ("hostname = 0x10", "text in quotes"),
        ("state-dir = '~/swarm'", "full path"),
        ("docker-socket = '$HOME/docker.sock'", "full path"),
        ("listen-addr = ''", "is empty"),
        ("label = 'a=1'", "a list"),
        ("log-level = 'info'\nlog_level = 'debug'", "set twice"),
        pytest.param("label = " + "[" * 2000, "nested", id="deep"),
    ],
)
def test_setting_is_never_rounded_into_another(tmp_path: Path, line: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        load_file(tmp_path, line.encode())


def test_exact_numbers_may_have_other_forms(tmp_path: Path) -> None:
    config = load_file(tmp_path, b"memory-bytes = 4e9\nclean-disk-above = '0'\ncpus = '0.5'")
    assert (config.memory_bytes, config.clean_disk_above, config.cpus) == (4 * 10**9, 0, 0.5)


@pytest.mark.parametrize(
    ("name", "text"),
    [("state_dir", ""), ("socket", "~/a"), ("clean_disk_above", "0.8"), ("group", "f\udcfcr")],
)
def test_flags_and_variables_are_checked_like_the_file(name: str, text: str) -> None:
    for flags, environment in (({name: text}, {}), ({}, {f"SWARMD_{name.upper()}": text})):
        with pytest.raises(ConfigError, match=f"^{name.replace('_', '-')} is "):
            load_config(flags, environment)


def test_list_in_a_variable_may_have_spaces_or_be_empty() -> None:
    assert load_config({}, {"SWARMD_LABEL": "a=1, b=2"}).labels == {"a": "1", "b": "2"}
    assert load_config({}, {"SWARMD_LABEL": ""}).labels == {}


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
        (["--cpus", "-1"], "cpus is -1.0, but must be a number of CPUs"),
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


def test_no_break_space_is_named(tmp_path: Path) -> None:
    (path := tmp_path / "swarmd.toml").write_bytes('hostname =\xa0"n1"\n'.encode())
    with pytest.raises(ConfigError, match=r"line 1, .* no-break spaces"):
        load_config({"config": str(path)}, {})
