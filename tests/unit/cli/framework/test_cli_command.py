"""Tests for the output and exit codes of commands built on the CLI framework."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Any

import click
import pytest

from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup, LazyCommand, was_given
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.run import Translate, run
from tests.support.waiting import WAIT_S

SEEN: list[dict[str, Any]] = []


@click.group(
    cls=DockerGroup,
    help="A cluster",
    lazy=(LazyCommand("config", "secrets_configs:config"),),
)
@click.option("--host", "-H", type=flags.STRING, help="Where the manager is")
def root(host: str | None) -> None:
    SEEN.append({"host": host})


@root.group("service", help="Manage Swarm services", unsupported=("logs", "--context"))
def service() -> None:
    pass


@service.command("ls", aliases=("list",), help="List services")
@flags.format_option()
@flags.filter_option()
@flags.quiet_option()
@flags.no_trunc_option()
def ls(**options: Any) -> None:
    SEEN.append(options)


@service.command(
    "create",
    usage="[OPTIONS] IMAGE [COMMAND] [ARG...]",
    trailing_command=True,
    unsupported=("--isolation",),
    help="Create a new service",
)
@click.option("--name", type=flags.STRING, help="Service name")
@click.option("--env", "-e", type=flags.LIST, multiple=True, help="Set environment variables")
@click.option("--mount", type=flags.metavar("mount"), multiple=True, help="Attach a mount")
@click.option("--replicas", type=flags.UINT, help="Number of tasks")
@click.option("--oom-score-adj", type=flags.INT, help="Tune the host")
@click.option("--ratio", type=flags.FLOAT, default=0.0, help="Failure rate")
@click.option("--delay", type=flags.DURATION, default="5s", help="Delay between updates")
@click.option("--limit-memory", type=flags.BYTES, help="Limit Memory")
@click.option("--limit-cpu", type=flags.DECIMAL, help="Limit CPUs")
@click.option("--mode", type=flags.STRING, default="vip", help="Endpoint mode")
@flags.docker_bool_option("--detach", "-d", help="Exit immediately instead of waiting for the end")
@flags.docker_bool_option("--init", default=None, help="Use an init")
@click.argument("image")
@click.argument("command", nargs=-1)
@click.pass_context
def create(ctx: click.Context, **options: Any) -> None:
    SEEN.append(options | {"changed": [name for name in options if was_given(ctx, name)]})


@service.command("scale", help="Scale a service")
@click.argument("services", nargs=-1, required=True, metavar="SERVICE=REPLICAS...")
def scale(services: tuple[str, ...]) -> None:
    raise {"cli": CliError("no such service: web"), "code": CliError("bad", 7)}.get(
        services[0], RuntimeError("two\nlines")
    )


@service.command("rollback", help="Revert changes")
@click.argument("service")
def rollback(service: str) -> int:
    if service == "interrupt":
        raise KeyboardInterrupt
    return 3


@pytest.fixture(autouse=True)
def _one_example(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.cli.framework.help.example_of", lambda path: f"# Try it\n{path} web")


def call(*argv: str, translate: Translate | None = None) -> int:
    SEEN.clear()
    return run(root, argv, translate=translate)


def seen() -> dict[str, Any]:
    return SEEN[-1]


def test_values_of_flags() -> None:
    line = "service create --name=-x -ea=b -e c=d --replicas 3 --delay 1m30s --limit-memory 512m"
    line += " --limit-cpu 0.5 --ratio .5 --oom-score-adj -5 --init=false -d image"
    assert call(*line.split()) == 0
    got = seen()
    assert got["name"] == "-x"
    assert got["env"] == ("a=b", "c=d")
    assert (got["replicas"], got["delay"], got["limit_memory"]) == (3, 90 * 10**9, 512 << 20)
    assert (got["limit_cpu"], got["ratio"], got["oom_score_adj"]) == (500_000_000, 0.5, -5)
    assert (got["init"], got["detach"]) == (False, True)
    assert set(got["changed"]) >= {"name", "env", "init", "detach"}
    assert "mode" not in got["changed"]


def test_defaults() -> None:
    assert call("service", "create", "image") == 0
    got = seen()
    assert (got["name"], got["env"], got["init"], got["detach"]) == (None, (), None, False)
    assert (got["delay"], got["mode"]) == (5 * 10**9, "vip")


def test_flags_after_the_image_belong_to_the_container() -> None:
    assert call("service", "create", "--name", "x", "image", "sh", "-c", "a -b", "--name", "z") == 0
    assert seen()["command"] == ("sh", "-c", "a -b", "--name", "z")
    assert seen()["name"] == "x"


def test_aliases_and_global_options() -> None:
    assert call("-H", "tcp://a", "service", "list", "-qf", "a=b", "--no-trunc", "-f=c=d") == 0
    assert SEEN[0] == {"host": "tcp://a"}
    got = seen()
    assert (got["filter"], got["quiet"], got["no_trunc"]) == (("a=b", "c=d"), True, True)


CREATE_HINT = """
Usage:  swarmctl service create [OPTIONS] IMAGE [COMMAND] [ARG...]

Run 'swarmctl service create --help' for more information
"""
LS_HINT = """
Usage:  swarmctl service ls [OPTIONS]

Run 'swarmctl service ls --help' for more information
"""


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("service create --foo", 125, f"unknown flag: --foo\n{CREATE_HINT}"),
        ("service create --name", 125, f"flag needs an argument: --name\n{CREATE_HINT}"),
        (
            "service create --replicas x a",
            125,
            (
                'invalid argument "x" for "--replicas" flag: strconv.ParseUint: parsing "x": '
                f"invalid syntax\n{CREATE_HINT}"
            ),
        ),
        (
            "service create --replicas 99999999999999999999999 a",
            125,
            (
                'invalid argument "99999999999999999999999" for "--replicas" flag: '
                'strconv.ParseUint: parsing "99999999999999999999999": value out of range\n'
                f"{CREATE_HINT}"
            ),
        ),
        (
            "service create -d=x a",
            125,
            (
                'invalid argument "x" for "-d, --detach" flag: strconv.ParseBool: parsing "x": '
                f"invalid syntax\n{CREATE_HINT}"
            ),
        ),
        (
            "service create --delay 1d a",
            125,
            (
                'invalid argument "1d" for "--delay" flag: time: unknown unit "d" in duration '
                f'"1d"\n{CREATE_HINT}'
            ),
        ),
        (
            "service create",
            1,
            f"swarmctl: 'swarmctl service create' requires at least 1 argument\n{CREATE_HINT}",
        ),
        ("service ls x", 1, f"swarmctl: 'swarmctl service ls' accepts no arguments\n{LS_HINT}"),
        ("service create --isolation=x a", 125, "--isolation is not supported yet\n"),
        ("service --context a ls", 125, "--context is not supported yet\n"),
        ("service logs x", 125, "'swarmctl service logs' is not supported yet\n"),
        (
            "service foo",
            1,
            (
                "swarmctl: unknown command: swarmctl service foo\n\n"
                "Usage:  swarmctl service COMMAND\n\n"
                "Run 'swarmctl service --help' for more information\n"
            ),
        ),
        ("service scale cli", 1, "no such service: web\n"),
        ("service scale code", 7, "bad\n"),
        ("service scale crash", 1, "swarmctl: RuntimeError: two lines\n"),
    ],
)
def test_errors(line: str, code: int, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert call(*line.split()) == code
    captured = capsys.readouterr()
    assert captured.err == message
    assert captured.out == ""


def test_the_number_of_arguments(capsys: pytest.CaptureFixture[str]) -> None:
    assert call("service", "rollback", "a", "b") == 1
    assert "'swarmctl service rollback' requires 1 argument\n" in capsys.readouterr().err


def test_exit_codes_of_commands() -> None:
    assert call("service", "rollback", "a") == 3
    assert call("service", "rollback", "interrupt") == 130


def test_errors_of_libraries_are_translated(capsys: pytest.CaptureFixture[str]) -> None:
    def translate(error: Exception) -> CliError | None:
        return CliError("the manager is gone", 9) if isinstance(error, RuntimeError) else None

    assert call("service", "scale", "crash", translate=translate) == 9
    assert capsys.readouterr().err == "the manager is gone\n"


def test_help_of_a_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert call("service", "create", "--help") == 0
    assert capsys.readouterr().out == COMMAND_HELP


COMMAND_HELP = """\
Usage:  swarmctl service create [OPTIONS] IMAGE [COMMAND] [ARG...]

Create a new service

Options:
      --delay duration       Delay between updates (default 5s)
  -d, --detach               Exit immediately instead of waiting for the end
  -e, --env list             Set environment variables
      --init                 Use an init
      --limit-cpu decimal    Limit CPUs
      --limit-memory bytes   Limit Memory
      --mode string          Endpoint mode (default "vip")
      --mount mount          Attach a mount
      --name string          Service name
      --oom-score-adj int    Tune the host
      --ratio float          Failure rate
      --replicas uint        Number of tasks

Example:
  # Try it
  swarmctl service create web
"""

GROUP_HELP = """\
Usage:  swarmctl service COMMAND

Manage Swarm services

Commands:
  create      Create a new service
  ls          List services
  rollback    Revert changes
  scale       Scale a service

Run 'swarmctl service COMMAND --help' for more information on a command.

Example:
  # Try it
  swarmctl service web
"""

ROOT_HELP = """\
Usage:  swarmctl [OPTIONS] COMMAND

A cluster

Management Commands:
  config      Manage Swarm configs
  service     Manage Swarm services

Global Options:
  -H, --host string   Where the manager is

Run 'swarmctl COMMAND --help' for more information on a command.

Example:
  # Try it
  swarmctl web
"""


def test_help_of_groups(capsys: pytest.CaptureFixture[str]) -> None:
    assert call("service", "--help") == 0
    assert capsys.readouterr().out == GROUP_HELP
    assert call("-h") == 0
    assert capsys.readouterr().out == ROOT_HELP


def test_group_without_a_command_prints_help_on_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    assert call("service") == 0
    assert capsys.readouterr() == ("", GROUP_HELP)
    assert call() == 0
    assert capsys.readouterr() == ("", ROOT_HELP)


def test_help_shows_aliases_and_hides_unsupported_flags(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert call("service", "ls", "--help") == 0
    text = capsys.readouterr().out
    assert "Aliases:\n  swarmctl service ls, swarmctl service list\n" in text
    assert all(len(line) < 80 for line in text.splitlines())
    assert call("service", "create", "--help") == 0
    assert "isolation" not in capsys.readouterr().out


def test_lazy_commands_are_imported_when_used(capsys: pytest.CaptureFixture[str]) -> None:
    lazy = LazyCommand("config", "no.such.module:config", aliases=("configs",))
    group = DockerGroup("swarmctl", lazy=[lazy], first_page="A cluster")
    assert run(group, ["--help"]) == 0
    assert run(group, ["configs", "ls"]) == 1
    assert "No module named 'swarm.cli.no'" in capsys.readouterr().err


def test_filters() -> None:
    assert flags.parse_filters(("name=web", "name=db", "mode=")) == {
        "name": ["web", "db"],
        "mode": [""],
    }
    with pytest.raises(CliError, match="bad format of filter") as caught:
        flags.parse_filters(("web",))
    assert caught.value.exit_code == 125


def test_a_closed_pipe_ends_quietly() -> None:
    program = (
        "import click, sys\n"
        "from swarm.cli.framework.command import DockerCommand\n"
        "from swarm.cli.framework.run import run\n"
        "@click.command(cls=DockerCommand)\n"
        "def many():\n"
        "    for _ in range(100000): print('line')\n"
        "sys.exit(run(many, []))\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdout.readline()
    process.stdout.close()
    assert process.stderr.read() == b""
    process.stderr.close()
    assert process.wait(WAIT_S) == 1


@pytest.mark.parametrize(
    ("redirection", "code", "said"),
    [
        (">&-", 0, ""),
        (">&- 2>&-", 0, ""),
        (">/dev/full", 1, "cannot write the output: the disk is full\n"),
        ("<&-", 0, ""),
    ],
)
def test_unwritable_stdout_is_handled(redirection: str, code: int, said: str) -> None:
    line = f"{sys.executable} -m swarm.cli --help {redirection}"
    done = subprocess.run(
        ["sh", "-c", line], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
    )
    assert (done.returncode, done.stderr.decode()) == (code, said)


@pytest.mark.parametrize(("reader", "seen"), [("cat", "found\nnot found\n"), ("true", "")])
def test_error_is_printed_after_earlier_output(reader: str, seen: str) -> None:
    program = (
        "import sys, time\n"
        "import click\n"
        "from swarm.cli.framework.errors import CliError\n"
        "from swarm.cli.framework.run import run\n"
        "@click.command()\n"
        "def one():\n"
        "    time.sleep(0.1)\n"
        "    sys.stdout.write('found\\n')\n"
        "    raise CliError('not found')\n"
        "sys.exit(run(one, []))\n"
    )
    line = f'{{ PYTHONUNBUFFERED= "$0" -c "$1" 2>&1; echo $? >&2; }} | {reader}'
    done = subprocess.run(
        ["sh", "-c", line, sys.executable, program], capture_output=True, text=True, check=False
    )
    assert (done.stdout, done.stderr) == (seen, "1\n")


def test_unencodable_characters_are_replaced() -> None:
    program = (
        "import sys, click, swarm.cli.framework.run as r; "
        "r.run(click.Command('x', callback=say), [])"
    )
    program = f"say = lambda: print('caf\\u00e9\\u2026')\n{program}"
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"PYTHONIOENCODING": "latin-1"},
        capture_output=True,
        check=False,
    )
    assert (done.stdout, done.stderr) == (b"caf\xe9?\n", b"")


def test_missing_stdin_reads_as_empty() -> None:
    line = f"{sys.executable} -m swarm.cli login localhost:1 -u me --password-stdin <&-"
    done = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("Cannot perform an interactive login from a non TTY device")


def test_ctrl_c_during_imports_exits_without_a_traceback() -> None:
    program = """
import signal, sys
from swarm.cli.__main__ import main
def interrupt(event, arguments):
    if event == "import" and arguments[0] == "click":
        signal.raise_signal(signal.SIGINT)
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(interrupt)
sys.exit(main(["--version"]))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, b"", b"")


def test_help_is_also_a_command(capsys: pytest.CaptureFixture[str]) -> None:
    from swarm.cli.main import main

    texts: list[str] = []
    for words in (["--help"], ["help"], ["node", "ls", "--help"], ["help", "node", "ls"]):
        assert main(words) == 0
        texts.append(capsys.readouterr().out)
    assert texts[0] == texts[1] != texts[2] == texts[3]
    assert main(["help", "nosuch"]) == 1
    assert "unknown command: swarmctl nosuch" in capsys.readouterr().err


def test_help_imports_nothing_heavy() -> None:
    program = (
        "import sys, swarm.cli.main\n"
        "print([m for m in ('grpc', 'rich', 'google.protobuf', 'asyncio') if m in sys.modules])\n"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert result.stdout == b"[]\n"
