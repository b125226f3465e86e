"""Performs each step on both sides, and fails at the first difference that isn't accepted."""

from __future__ import annotations

import os
import secrets
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from tests.support.differential.project import Project
from tests.support.docker.registry import DockerRegistry
from tests.support.loopback.cluster import UP_TIMEOUT_S, Cluster
from tests.support.needs import find_program
from tests.support.waiting import until

# Maps a service and an aspect, such as ("web", "image"), to what was seen.
Sight = dict[tuple[str, str], str]


class Difference(NamedTuple):
    words: list[str]
    service: str
    aspect: str
    docker: Sight
    ours: Sight

    def has(self, aspect: str, ours: str) -> bool:
        return self.ours.get((self.service, aspect)) == ours


def _is_edit_on_its_way(one: Difference) -> bool:
    """Only a crash and `--no-recreate` start a container without sending its files."""
    may_lag = one.has("started", "same") and not (one.words[0] == "up" and _is_selected(one))
    return one.aspect == "files" and (may_lag or bool({"crash", "--no-recreate"} & {*one.words}))


def _is_selected(one: Difference) -> bool:
    return one.words[-1].startswith("-") or one.words[-1] == one.service


def _recreates_dependency(words: list[str], docker: Sight, ours: Sight) -> bool:
    starts = docker.get(("db", "started")), ours.get(("db", "started"))
    return words[0] == "run" and starts == ("new", "same")


# Maps the first cell of a row in docs/reference/differences.md to the differences that it explains.
ACCEPTED: dict[str, Callable[[Difference], bool]] = {
    "You edit a mounted file": _is_edit_on_its_way,
    "`up` after you edit a mounted file": lambda one: (
        one.words[0] == "up" and one.aspect == "started" and one.has("has new files", "True")
    ),
    "The hostname of a recreated container": lambda one: (
        one.aspect == "hostname" and one.has("hostname", "same")
    ),
    "Anonymous volumes after `down` or `rm`": lambda one: (
        one.aspect == "anonymous"
        and one.has("was removed", "True")
        and not one.docker[one.service, "anonymous"]
    ),
    "`up -V SERVICE` recreates a changed dependency": lambda one: (
        one.words[-2:-1] == ["-V"]
        and one.words[-1] != one.service
        and one.aspect == "anonymous"
        and not one.docker[one.service, "anonymous"]
    ),
    "`run` after you change a running dependency": lambda one: (
        _recreates_dependency(one.words, one.docker, one.ours) and one.service == "db"
    ),
}
# These aspects only help to judge the others.
_NOT_COMPARED = ("has new files", "was removed")


@dataclass
class Side:
    """One of the two programs, with its copy of the project."""

    command: Sequence[str]
    environment: dict[str, str]
    folder: Path
    # Maps a service to the last output of its /look.
    last_looks: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    # The services that were removed after their last look, but not with their volumes.
    removed: set[str] = field(default_factory=set[str])

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.command, *words],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=UP_TIMEOUT_S,
            check=False,
        )

    def perform(self, words: list[str], mark: str) -> Sight:
        """Perform a step, and return what the containers see afterwards."""
        sight: Sight = {}
        if words[0] == "crash":
            self._crash(words[1])
        else:
            done = self.run(*words)
            print(f"{self.folder.name}: {done.stdout}{done.stderr}")
            sight["command", "succeeds"] = str(done.returncode == 0)
            if words[0] == "run":
                seen = _parse_look(done.stdout)
                sight |= {("run", key): seen.get(key, "") for key in ("image", "settings", "files")}
        rows = self.run("-p", "shop", "ps", "--all", "--format", "{{.Service}} {{.State}}").stdout
        states = [line.split() for line in rows.splitlines()]
        existing = {service for service, _ in states}
        running = Counter(service for service, state in states if state == "running")
        self.removed |= self.last_looks.keys() - existing
        for service in existing:
            sight[service, "running"] = str(running[service])
        for service in running:
            sight |= {(service, key): value for key, value in self._observe(service, mark).items()}
        return sight

    def _observe(self, service: str, mark: str) -> dict[str, str]:
        now, last = self._look(service, mark), self.last_looks.get(service, {})
        assert now, f"{self.folder.name} can't look into {service}"
        self.last_looks[service] = now
        seen = now | {
            k: "same" if now[k] == last.get(k) else "new" for k in ("started", "hostname")
        }
        seen["has new files"] = str(now["files"] != last.get("files"))
        seen["was removed"] = str(service in self.removed)
        self.removed.discard(service)
        return seen

    def _look(self, service: str, mark: str = "") -> dict[str, str]:
        return _parse_look(self.run("-p", "shop", "exec", "-T", service, "/look", mark).stdout)

    def _crash(self, service: str) -> None:
        if before := self._look(service).get("started"):
            self.run("-p", "shop", "exec", "-T", service, "kill", "-USR1", "1")
            until(lambda: self._look(service).get("started", before) != before, saying="a restart")


def _parse_look(output: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in output.splitlines() if "=" in line)


def compare(steps: Sequence[str], cluster: Cluster, dockerd: Path, folder: Path) -> None:
    """Perform the steps with Docker Compose and on the cluster. Assert that both behave alike."""
    engine = {**os.environ, "DOCKER_HOST": f"unix://{dockerd}", "DOCKER_CONFIG": str(folder)}
    docker = Side([str(find_program("docker-compose"))], engine, folder / "docker")
    swarmctl = [sys.executable, "-m", "swarm.cli", "compose"]
    sides = docker, Side(swarmctl, cluster.environment(), folder / "ours")
    registry = DockerRegistry(folder / "registry")
    with ExitStack() as ending, ThreadPoolExecutor() as pool:
        registry.start()
        ending.callback(registry.stop)
        image = f"{registry.address}/app-{secrets.token_hex(4)}"
        project = Project([side.folder for side in sides], image)
        ending.callback(docker.run, "down", "--volumes", "--remove-orphans", "--timeout", "0")

        def perform(words: list[str], mark: str) -> list[Sight]:
            jobs = [pool.submit(side.perform, words, mark) for side in sides]
            return [job.result() for job in jobs]

        for number, step in enumerate(steps, 1):
            print(f"--- step {number}: {step}")
            if step == "push":
                project.push()
            elif step.startswith("edit "):
                project.edit(step.removeprefix("edit "))
            else:
                words = step.split()
                sights = perform(words, str(number))
                found = [*_describe_differences(words, *sights)]
                assert not found, "\n".join([f"after {'; '.join(steps[:number])}", *found])
                if _recreates_dependency(words, *sights):  # Both sides must be alike again.
                    perform(["up", "-d", "--no-deps", "--force-recreate", "db"], str(number))


def _describe_differences(words: list[str], docker: Sight, ours: Sight) -> Iterator[str]:
    for key in sorted(docker.keys() | ours.keys()):
        if docker.get(key) != ours.get(key) and key[1] not in _NOT_COMPARED:
            one = Difference(words, *key, docker, ours)
            if not any(explains(one) for explains in ACCEPTED.values()):
                yield f"{' '.join(key)}: Docker has {docker.get(key)!r}, we have {ours.get(key)!r}"
