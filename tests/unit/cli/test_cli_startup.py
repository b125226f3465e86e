"""Keeps swarmctl's daily commands quick by checking what they import, which needs no clock.

If a test fails, import the module inside the function that needs it. `python -X importtime -m
swarm.cli ...` shows who imports it, and `python -m benchmarks.suite` what it costs.
"""

import subprocess
import sys

# Each of these takes between 3 and 150 ms to import. gRPC itself imports asyncio and ssl.
SLOW_MODULES = {
    "aiodocker", "aiohttp", "cryptography", "email", "fractions", "hashlib",
    "importlib.metadata", "jsonschema_rs", "rich", "tarfile", "tempfile", "yaml",
}  # fmt: skip
# `service ls` doesn't use these, although its files import them. Python 3.15 can leave them out.
UNUSED_MODULES = {
    "_colorize", "difflib", "google.protobuf.text_format", "grpc.aio._call",
    "swarm.model.gotemplate", "swarm.model.services.settings", "swarm.model.volumes",
}  # fmt: skip
PROGRAM = """
import sys
before = set(sys.modules)
from swarm.cli.__main__ import main
for command in sys.argv[1:]:
    assert main(command.split()) == 0, command
    print("imported by", command, ":", *set(sys.modules) - before, file=sys.stderr)
"""
DAILY_COMMANDS = (
    "service ls",
    "service create --name web --replicas 2 -p 80:80 -e A=b nginx",
    "service ps web",
    "service inspect web",
    "service inspect --format {{.ID}} web",
    "service update --image nginx:2 web",
    "service scale web=3",
    "service logs web",
    "node ls",
    "node ps alpha",
    "node inspect alpha",
    "network ls",
    "stack ls",
    "ps",
    "logs web",
    "service rm web",
)


def run_python(program: str, *words: str) -> str:
    command = [sys.executable, "-c", program, *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_daily_commands_import_no_slow_or_unused_module(manager) -> None:
    lines = run_python(PROGRAM, *DAILY_COMMANDS).splitlines()
    reports = [line.split(" : ") for line in lines if line.startswith("imported by")]
    assert len(reports) == len(DAILY_COMMANDS)
    for command, modules in reports:
        assert not SLOW_MODULES.intersection(modules.split()), command
    if sys.version_info >= (3, 15):
        assert not UNUSED_MODULES.intersection(reports[0][1].split())
