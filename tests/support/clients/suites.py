"""Runs test files of other projects against a node on a test machine.

The files aren't edited, but the plugins in `plugins/` change what some of them do.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from tests.support.clients.docker_hub import TRUST
from tests.support.clients.nodes import DOCKER_HOST
from tests.support.linux.machines import Machine

# Many of their tests sleep or poll for a fixed time, which a busy machine can exceed.
_ATTEMPTS = 3
_RUN_TIMEOUT_S = 900
_NEW_CLUSTER = """
swarmctl swarm leave --force || true
swarmctl swarm init --advertise-addr eth0
swarmctl image pull alpine:3.10
swarmctl image pull alpine
"""


@dataclass(frozen=True)
class Package:
    """A file on the package index. `sha256` pins its content."""

    name: str
    version: str
    sha256: str

    def download(self, folder: Path, *, as_source: bool = False) -> Path:
        """Download the wheel or the source package into `folder`, and return its path."""
        with tempfile.TemporaryDirectory() as scratch:
            pin = Path(scratch) / "pin.txt"
            pin.write_text(f"{self.name}=={self.version} --hash=sha256:{self.sha256}\n")
            form = f"--no-binary={self.name}" if as_source else "--only-binary=:all:"
            pip = (sys.executable, "-m", "pip", "download", "--quiet", "--no-deps")
            subprocess.run([*pip, form, "--requirement", pin, "--dest", scratch], check=True)
            [file] = set(Path(scratch).iterdir()) - {pin}
            return Path(shutil.copy(file, folder))


DOCKER_PY = Package(
    "docker", "7.2.0", "a3f45fdeb9165e2d25d9a1d02ddf3bc70fb572cf5ebbf9b58558c22caf29b71f"
)


@dataclass(frozen=True)
class Suite:
    """Some test files of a source package, and the tests in them that can't pass by design.

    `wheels` are put on the module path of `python`. `known_failures` maps a test's id, as pytest
    prints it but without its folder, to the reason. At least `passes_min` tests must pass.
    """

    source: Package
    folder: str
    files: Sequence[str]
    passes_min: int
    known_failures: Mapping[str, str] = field(default_factory=dict[str, str])
    python: str = sys.executable
    wheels: Sequence[Package] = ()
    options: Sequence[str] = ()


@dataclass(frozen=True)
class Results:
    """The ids of the tests that passed, and the output of those that failed, by id."""

    passed: set[str]
    failures: dict[str, str]


def run_suite(suite: Suite, machine: Machine) -> Results:
    """Run the suite on `host`, and repeat the tests that fail unexpectedly."""
    folder = machine.path("/root")
    source = suite.source.download(folder, as_source=True)
    machine.shell(
        f"cd /root; tar -xf {source.name} --wildcards --no-wildcards-match-slash '*/tests'"
    )
    wheels = [f"/root/{wheel.download(folder).name}" for wheel in suite.wheels]
    results, selected = Results(set(), {}), suite.files
    for _ in range(_ATTEMPTS):
        machine.shell(_NEW_CLUSTER)
        latest = _run_pytest(suite, machine, wheels, selected)
        results = Results(results.passed | latest.passed, results.failures | latest.failures)
        selected = sorted(latest.failures.keys() - suite.known_failures.keys())
        if not selected:
            break
    failures = {test: text for test, text in results.failures.items() if test not in results.passed}
    return Results(results.passed, failures)


def _run_pytest(
    suite: Suite, machine: Machine, wheels: Sequence[str], tests: Sequence[str]
) -> Results:
    module_path = ":".join([*wheels, str(Path(__file__).parent / "plugins")])
    words = [
        *("timeout", str(_RUN_TIMEOUT_S), "env", DOCKER_HOST, TRUST),
        *(f"PYTHONPATH={module_path}", suite.python, "-m", "pytest", "--tb=short"),
        *("--junitxml=/root/report.xml", "-o", "junit_family=xunit1", "--rootdir=."),
        *suite.options,
        *(f"{suite.folder}/{test}" for test in tests),
    ]
    # Exit code 1 means that tests have failed. Higher codes mean that they didn't run.
    machine.shell(
        f"cd /root/{suite.source.name}-{suite.source.version}; {shlex.join(words)} || [ $? = 1 ]"
    )
    return _read_report(machine.path("/root/report.xml"))


def _read_report(report: Path) -> Results:
    results = Results(set(), {})
    for case in ElementTree.parse(report).iter("testcase"):
        file = Path(case.attrib["file"])
        classes = case.attrib["classname"].partition(file.stem)[2].split(".")[1:]
        test = "::".join([file.name, *classes, case.attrib["name"]])
        problems = [part.text or "" for part in case if part.tag in ("failure", "error")]
        if problems:
            results.failures[test] = "\n".join(problems)
        elif case.find("skipped") is None:
            results.passed.add(test)
    return Results(results.passed - results.failures.keys(), results.failures)
