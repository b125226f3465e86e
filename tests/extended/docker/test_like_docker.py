"""Compares the containers of the runtime `oci` with those of Docker 28 or later.

Each difference must be in the table "Isolation" of docs/reference/differences.md.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.worker.runtime.driver import Runtime
from tests.support.agent.probe import PYTHON_MOUNTS, open_runtimes, probe, start
from tests.support.docker.engine import CLASSIC_STORE, run_engine
from tests.support.needs import DOCKER, needs
from tests.support.paths import ROOT

pytestmark = needs(*DOCKER, "python3-venv", "mount")

DIFFERENCES = ROOT / "docs" / "reference" / "differences.md"


@pytest.fixture(scope="module")
def current_engine() -> Iterator[Path]:
    with run_engine(CLASSIC_STORE) as socket:
        yield socket


@pytest.fixture
async def runtimes(current_engine: Path, tmp_path: Path) -> AsyncIterator[dict[str, Runtime]]:
    async with open_runtimes(current_engine, tmp_path) as opened:
        yield opened


def read_dockers_config(pid: int) -> dict[str, Any]:
    """Return a container's config.json from the folder in which containerd's shim runs."""
    (shim,) = re.findall(r"PPid:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return json.loads(Path(f"/proc/{shim}/cwd/config.json").read_text())


def list_facts(config: dict[str, Any]) -> Iterator[str]:
    """Yield each setting of a config.json as its kind, its name and its values."""
    process, linux = config["process"], config["linux"]
    for kind in ("maskedPaths", "readonlyPaths"):
        for path in linux[kind]:
            yield f"{kind} {re.sub(r'.*/(?=thermal_throttle)', '', path)}"
    for mount in config["mounts"]:
        yield f"mount {mount['destination']} {mount['type']}"
        # The option "rro" includes "ro".
        implied = ["ro"] if "rro" in mount["options"] else []
        for option in {*mount["options"], *implied} - {"rw"}:
            yield f"option {option.replace('67108864', '65536k')} {mount['destination']}"
    for kind, names in process["capabilities"].items():
        yield from (f"capability {kind} {name}" for name in names or ())
    yield from (f"namespace {namespace['type']}" for namespace in linux["namespaces"])
    yield from (f"device {device['path']}" for device in linux.get("devices") or ())
    yield from (f"sysctl {name} {value}" for name, value in linux.get("sysctl", {}).items())
    yield from (f"rlimit {limit['type']}" for limit in process.get("rlimits") or ())
    yield f"user {process['user']['uid']}:{process['user']['gid']}"
    yield from (f"group {gid}" for gid in process["user"].get("additionalGids") or ())
    for key in ("oomScoreAdj", "noNewPrivileges", "apparmorProfile"):
        yield from [f"process {process[key]} {key}"] if process.get(key) else []
    yield f"propagation {linux.get('rootfsPropagation') or 'default'}"
    yield f"pids {linux['resources'].get('pids', {}).get('limit')}"
    for rule in linux["resources"]["devices"]:
        # runc adds the rules for the standard character devices by itself.
        if rule.get("type") != "c":
            yield f"device-rule {rule['allow']} {rule.get('type')} {rule['access']}"
    yield from list_seccomp_facts(linux["seccomp"])


def list_seccomp_facts(profile: dict[str, Any]) -> Iterator[str]:
    yield f"seccomp {profile['defaultAction']} {profile.get('defaultErrnoRet', 1)}"
    yield from (f"seccomp {name}" for name in profile["architectures"])
    for rule in profile["syscalls"]:
        checks = [(each["index"], each["op"], each["value"]) for each in rule.get("args", ())]
        yield from (f"call {name} {rule['action']} {checks}" for name in rule["names"])


def is_documented(fact: str) -> bool:
    """Return True if the table has the fact's name in backticks. `*` stands for any text."""
    table = DIFFERENCES.read_text().partition("## Isolation")[2].partition("\n## ")[0]
    name = fact.split()[1]
    patterns = re.findall(r"`([^`]+)`", table)
    return any(re.fullmatch(re.escape(each).replace(r"\*", ".*"), name) for each in patterns)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"user": "1000:1001", "groups": ["7"]},
        {"capability_add": ["SYS_ADMIN", "SYS_PTRACE"]},
        {"user": "1000", "read_only": True, "privileges": api.Privileges(no_new_privileges=True)},
    ],
    ids=["root", "user", "admin", "hardened"],
)
async def test_each_difference_from_docker_is_documented(
    runtimes: dict[str, Runtime], tmp_path: Path, fields: dict[str, Any]
):
    facts: dict[str, set[str]] = {}
    for name, runtime in runtimes.items():
        pid = await start(runtime, "t", mounts=PYTHON_MOUNTS, **fields)
        own = tmp_path / "oci" / "tasks" / "t" / "config.json"
        config = json.loads(own.read_text()) if name == "oci" else read_dockers_config(pid)
        facts[name] = {*list_facts(config), *await probe(runtime, "t")}
    undocumented = [
        f"only {name}: {fact}"
        for name, other in (("oci", "docker"), ("docker", "oci"))
        for fact in sorted(facts[name] - facts[other])
        if not is_documented(fact)
    ]
    assert not undocumented, "\n".join(undocumented)
