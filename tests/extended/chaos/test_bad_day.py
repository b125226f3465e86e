"""A stack takes uploads during releases, drains, backups, power cuts and broken cables.

The seed chooses the commands, the faults and their pauses. Some outages last until a failover.
"""

from __future__ import annotations

import itertools
import json
import random
import re
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import pytest

from swarm import api
from swarm.model.failover import WAIT_MIN_S
from tests.support.networks.lab import AGENT, IMAGE, Lab, Node, start_lab
from tests.support.networks.power import boot_on_disk, cut_power, expose_identity
from tests.support.volumes.s3 import S3, serve_s3, target_command
from tests.support.volumes.transfers import check_logs, find_folder, needs_copy_programs
from tests.support.waiting import until

pytestmark = [needs_copy_programs, pytest.mark.timeout(2400)]

DAY_S = 300
_LONG_SHARE = 0.5
# A drain whose moves keep failing late tries again only after 15 minutes.
DRAIN_TIMEOUT_S = 1000
# A failed backup is a problem until the next minute's backup has succeeded.
REST_TIMEOUT_S = 180
FILES, ROWS = "shop_files.d", "shop_rows"
PORT_BY_VOLUME = {ROWS: 8001, FILES: 8002}
# A power cut may leave half a line, so each key begins a new one.
_APPEND = r"""#!/bin/sh
printf '\n%s\n' "$QUERY_STRING" >>/d/log && busybox sync /d/log /d &&
    printf 'Content-Type: text/plain\r\n\r\nstored by %s.' "$CONTAINER"
"""
# A replica keeps its hostname, so each container draws a name.
_SERVE = """read -r CONTAINER </proc/sys/kernel/random/uuid; export CONTAINER
trap exit TERM; busybox httpd -f -h /www & wait"""


class Ack(NamedTuple):
    key: str
    container: str
    # The Unix time of the answer. All nodes have the same clock.
    at: float


class Uploads:
    """Stores a file and then its row, as an application does. A row without a file is negative."""

    def __init__(self, lab: Lab) -> None:
        self.acks_by_volume: dict[str, list[Ack]] = {ROWS: [], FILES: []}
        self._outside, self._addresses = lab.outside, [node.address for node in lab.nodes]

    @contextmanager
    def running(self) -> Generator[None]:
        over = threading.Event()

        def upload() -> None:
            for number, address in enumerate(itertools.cycle(self._addresses), 1):
                has_file = self._append(address, FILES, str(number))
                self._append(address, ROWS, str(number if has_file else -number))
                if over.wait(0.15):
                    return

        thread = threading.Thread(target=upload)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def _append(self, address: str, volume: str, key: str) -> bool:
        connecting = self._outside.connect(address, PORT_BY_VOLUME[volume], timeout_s=1.5)
        with suppress(OSError), connecting as connection, connection.makefile() as answer:
            connection.sendall(f"GET /cgi-bin/append?{key} HTTP/1.0\r\n\r\n".encode())
            if (container := answer.read().partition("stored by ")[2]).endswith("."):
                self.acks_by_volume[volume].append(Ack(key, container, time.time()))
                return True
        return False

    def await_acks(self) -> None:
        since = time.time()
        until(
            lambda: all(acks and acks[-1].at > since for acks in self.acks_by_volume.values()),
            saying="both services store uploads",
        )


class Day:
    """The commands of a user who waits for no result, and the faults."""

    def __init__(self, lab: Lab, folder: Path, seed: int) -> None:
        self._lab, self._folder, self._random = lab, folder, random.Random(seed)
        self._releases = itertools.count()
        (folder / "www/cgi-bin").mkdir(parents=True)
        (folder / "www/cgi-bin/append").write_text(_APPEND)
        (folder / "www/cgi-bin/append").chmod(0o755)

    def write_release(self) -> str:
        """Write the project's next release, and return the command that deploys it."""
        release = str(next(self._releases))
        (self._folder / "www/index.html").write_text(release)
        command = ["sh", "-c", _SERVE]
        app = {"image": IMAGE, "command": command, "environment": {"RELEASE": release}}
        www = "./www:/www:ro"
        services = {
            "db": app | {"ports": [f"{PORT_BY_VOLUME[ROWS]}:80"], "volumes": [www, "rows:/d"]},
            "files": app | {"ports": [f"{PORT_BY_VOLUME[FILES]}:80"], "volumes": [www, "/d"]},
            "web": app | {"ports": ["8003:80"], "volumes": [www], "deploy": {"replicas": 2}},
        }
        file = self._folder / "compose.yaml"
        file.write_text(json.dumps({"services": services, "volumes": {"rows": {}}}))
        return f"stack deploy -c {file} shop"

    def run(self) -> None:
        end = time.monotonic() + DAY_S
        while time.monotonic() < end:
            self._act()
            time.sleep(self._random.uniform(0, 4))
            self._inflict_fault(self._random.choice(self._lab.nodes))
            time.sleep(self._random.uniform(6, 18))

    def _act(self, victim: str = "") -> None:
        via = self._random.choice([node for node in self._lab.nodes if node.name != victim])
        match self._random.choices(["deploy", "rollback", "drain"], [2, 1, 3])[0]:
            case "deploy":
                self._order(via, f"{self.write_release()} --detach")
            case "rollback":
                self._order(via, "stack rollback -d shop")
            case _:
                listed = self._order(via, "volume ls --format '{{.Node}}'").splitlines()
                for full in (node.name for node in self._lab.nodes if node.name in listed):
                    for other in (node.name for node in self._lab.nodes if node.name != full):
                        self._order(via, f"node update --availability active {other}")
                    self._order(via, f"node update -d --availability drain --move-volumes {full}")

    def _order(self, via: Node, arguments: str) -> str:
        """Run a command that may fail, and return its output."""
        output = via.swarmctl(f"{arguments} 2>&1 || echo That has failed.")
        _note(f"{via.name}$ {arguments}: {' '.join(output.split())[-200:]}")
        return output

    def _inflict_fault(self, victim: Node) -> None:
        lab, outage_s = self._lab, self._random.uniform(2, 14)
        if self._random.random() < _LONG_SHARE:
            # Some of these outages end just before the takeover, and the others after it.
            outage_s = WAIT_MIN_S + self._random.uniform(2, 16)
            holders = self._order(victim, "volume ls --format '{{.Node}}'").split()
            victim = next((node for node in lab.nodes if node.name in holders), victim)
        weight_by_fault = {"power": 4, "cable": 3, "swarmd": 1, "agent": 1, "all power": 1}
        (fault,) = self._random.choices([*weight_by_fault], [*weight_by_fault.values()])
        _note(f"{victim.name} loses: {fault}")
        match fault:
            case "power":
                victim = cut_power(lab, victim)
                time.sleep(outage_s)
                self._act(victim.name)
                boot_on_disk(victim, lab.runtime)
            case "cable":
                with victim.cut_off(*(node for node in lab.nodes if node is not victim)):
                    time.sleep(outage_s)
                    self._act(victim.name)
            case "swarmd":
                victim.restart_swarmd(lab.runtime)
            case "agent":
                victim.signal_processes(AGENT)
            case _:
                for node in [cut_power(lab, node) for node in list(lab.nodes)]:
                    boot_on_disk(node, lab.runtime)


def _note(text: str) -> None:
    print(time.strftime("%T"), text)


def await_rest(lab: Lab, *expected: str) -> None:
    """Wait until the drain has ended, the stack runs, and only these kinds of problems remain."""

    def is_drained() -> bool:
        nodes = (view.node for view in lab.client.nodes.list())
        drained = {n.id for n in nodes if n.spec.availability == api.NODE_AVAILABILITY_DRAIN}
        return drained.isdisjoint(one.node_id for one in lab.client.volumes.list().volumes)

    def list_problems() -> list[str]:
        problems = next(lab.client.cluster.watch_problems()).problems
        return [problem.text for problem in problems if not problem.id.startswith(expected)]

    until(is_drained, DRAIN_TIMEOUT_S, "the drained node has no volume")
    for service, count in (("shop_db", 1), ("shop_files", 1), ("shop_web", 2)):
        lab.wait_for_tasks(service, count)
    with suppress(AssertionError):
        until(lambda: not list_problems(), REST_TIMEOUT_S)
    assert list_problems() == []


def read_failovers(lab: Lab, volume: str) -> list[tuple[float, set[str]]]:
    """Return the time that each failover has reported, and the keys in its old generation."""
    found: list[tuple[float, set[str]]] = []
    for row in (view.transfer for view in lab.client.transfers.list()):
        if row.kind == api.TRANSFER_KIND_FAILOVER and not row.error:
            (time_text,) = re.findall(r" as of (.{19}) UTC", row.warning)
            copy = f"lost{len(found)}_{volume}"
            lab.swarmctl(f"volume create --from {row.generation_id}/{volume} {copy}")
            keys = set((find_folder(lab, copy) / "log").read_text().split())
            found.append((datetime.fromisoformat(f"{time_text}Z").timestamp(), keys))
    return found


def check_acks(lab: Lab, volume: str, acks: list[Ack]) -> None:
    stored = set((find_folder(lab, volume) / "log").read_text().split())
    failovers, lost = read_failovers(lab, volume), [ack for ack in acks if ack.key not in stored]
    turns = [container for container, _ in itertools.groupby(ack.container for ack in acks)]
    gap_s = max(later.at - earlier.at for earlier, later in itertools.pairwise(acks))
    _note(f"{volume}: {len(acks)} writes, {len(turns)} containers, longest gap {gap_s:.0f} s")
    _note(f"{volume}: {len(failovers)} failovers have lost {len(lost)} writes")
    for ack in lost:
        assert any(ack.at > at and ack.key in keys for at, keys in failovers), ack
    assert len(turns) > 1, "the releases have replaced the container"
    assert len(turns) == len(set(turns)), "two containers took turns"


def check_backups(lab: Lab, s3: S3) -> None:
    backup_ids = lab.swarmctl("backup ls -q -f type=backup shop").split()
    _note(f"{len(backup_ids)} backups")
    assert backup_ids
    for backup_id in backup_ids:
        with s3.restored("shop", backup_id) as folder:
            rows, files = ((folder / name / "log").read_text().split() for name in (ROWS, FILES))
        assert {row for row in rows if not row.startswith("-")} <= set(files), backup_id


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_bad_day_loses_only_the_writes_that_it_reports(tmp_path: Path, seed: int) -> None:
    project, bucket = tmp_path / "shop", tmp_path / "s3"
    project.mkdir()
    bucket.mkdir()
    starting = start_lab(managers=3, workers=0, start_node=boot_on_disk, shared=[project])
    with starting as lab, serve_s3(lab, bucket) as s3:
        for node in lab.nodes:
            expose_identity(node)
        lab.swarmctl("swarm update --failover 40s")
        day, uploads = Day(lab, project, seed), Uploads(lab)
        lab.swarmctl(day.write_release())
        with uploads.running():
            uploads.await_acks()
            add_target = target_command(lab, "offsite", s3.location)
            lab.swarmctl(f"{add_target} --schedule '* * * * *' --keep all")
            day.run()
            _note("The faults are over.")
            lab.wait_for_nodes()
            uploads.await_acks()
            # A release during an outage has no snapshot, which is a problem until the next release.
            await_rest(lab, "failed-over", "snapshot")
            lab.swarmctl(day.write_release())
            await_rest(lab, "failed-over")
            uploads.await_acks()
        lab.swarmctl("backup target update --schedule manual offsite")
        until(
            lambda: all(view.transfer.ended_at_ns for view in lab.client.transfers.list()),
            saying="the last backup ends",
        )
        assert [group for node in lab.nodes for group in node.machine.list_paused()] == []
        for volume, acks in uploads.acks_by_volume.items():
            check_acks(lab, volume, acks)
        check_backups(lab, s3)
        check_logs(lab)
