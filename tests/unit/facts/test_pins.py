"""The pinned packages and images agree with each other, and Renovate watches all of them."""

import json
import re
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.support.needs import NEEDS
from tests.support.paths import ROOT

RENOVATE = json.loads((ROOT / ".github/renovate.json").read_text())
FILES = [
    *ROOT.glob("requirements*"),
    *(path for top in ("deploy", "tools") for path in (ROOT / top).glob("*/*") if path.is_file()),
    *ROOT.glob("deploy/*.yml"),
]
LOCK_FILES = [path for path in FILES if path.match("requirements*.txt")]


def is_watched(path: Path, manager: str) -> bool:
    patterns = RENOVATE[manager]["managerFilePatterns"]
    return any(re.search(one[1:-1], str(path.relative_to(ROOT))) for one in patterns)


def read_pins(name: str) -> set[str]:
    return set(re.findall(r"(?m)^(\w.*) \\$", (ROOT / name).read_text()))


def test_renovate_can_regenerate_each_lock_file() -> None:
    assert len(LOCK_FILES) == 6
    for path in LOCK_FILES:
        assert is_watched(path, "pip-compile")
        # Renovate skips a file whose command has any option that it doesn't know.
        assert re.fullmatch(
            r"#    uv pip compile --universal --python-version=\S+ --generate-hashes"
            rf"( --(extra|constraints)=\S+)* \w\S+ --output-file={path.relative_to(ROOT)}",
            path.read_text().splitlines()[1],
        )


def test_renovate_watches_each_image_of_an_addon() -> None:
    tagged = re.compile(r"(?m)^ +image: \S+:")
    stacks = [path for path in FILES if path.suffix == ".yml" and tagged.search(path.read_text())]
    assert ROOT / "deploy/traefik.yml" in stacks
    assert [path for path in stacks if not is_watched(path, "docker-compose")] == []


@pytest.mark.parametrize("name", ["requirements.txt", "deploy/certificates/requirements.txt"])
def test_users_get_the_packages_that_the_tests_use(name: str) -> None:
    shipped, tested = (
        {pin.split()[0] for pin in read_pins(one)} for one in (name, "requirements-dev.txt")
    )
    assert shipped <= tested


def test_users_get_the_traefik_that_the_tests_use() -> None:
    stack = (ROOT / "deploy/traefik.yml").read_text()
    [version] = re.findall(r"image: traefik:\$\{TRAEFIK_VERSION:-v(\S+)\}", stack)
    assert NEEDS["traefik"].conda.startswith(f"traefik={version}.")


@pytest.mark.parametrize(("system", "is_old"), [("darwin", True), ("linux", False)])
def test_only_intel_macs_get_an_old_cryptography(system: str, is_old: bool) -> None:
    machine = {"sys_platform": system, "platform_machine": "x86_64"}
    pins = [Requirement(pin) for pin in read_pins("requirements.txt") if "cryptography" in pin]
    [pin] = [one for one in pins if one.marker.evaluate(machine)]
    assert str(pin.specifier).startswith("==48.") == is_old
