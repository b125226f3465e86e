"""Hourly snapshots, a failover and a full disk, with PostgreSQL on three machines."""

import re
import time
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.support.needs import POOL, needs
from tests.support.networks.lab import IMAGE, STATE, WITH_USUAL_POOL, Node, start_lab
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.volumes.failovers import await_standby, note, show, without_power
from tests.support.volumes.notes import Notes, with_notes
from tests.support.waiting import until

pytestmark = [needs(*POOL, "python3-psycopg2"), pytest.mark.timeout(900)]
SHORT_HOURS = "import swarm.model.snapshots as s; s.SNAPSHOT_PERIOD_NS = 8 * 10**9"


def boot_with_short_hours(node: Node, runtime: str) -> None:
    node.shell(f"mkdir -p {STATE}/site && echo '{SHORT_HOURS}' >{STATE}/site/sitecustomize.py")
    boot_on_disk(node, runtime, f"env PYTHONPATH={STATE}/site")


def await_snapshot(lab) -> str:
    """Return a time after the next snapshot, as `--at` takes it."""
    since_ns = time.time_ns() + 10**9

    def is_on_both() -> bool:
        snapshots = lab.client.backups.list("shop", with_snapshots=True).snapshots
        return any(one.taken_at_ns > since_ns and len(one.node_ids) == 2 for one in snapshots)

    until(is_on_both, saying="both nodes have a new snapshot")
    time.sleep(1)
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


def read_copy(node: Node, at: str, name: str) -> list[str]:
    node.swarmctl(f"backup restore --at {at} --as {name} shop 2>&1")
    query = "psql -h /tmp -U shop -Atc 'select body from notes order by name'"
    rows = node.swarmctl(f"exec {name}_db {query}").splitlines()
    node.swarmctl(f"compose -p {name} down --volumes")
    return rows


def test_deleted_row_and_bad_release_return_after_a_failover() -> None:
    with start_lab("oci", workers=0, start_node=boot_with_short_hours) as lab:
        for node in lab.nodes:
            expose_identity(node)
        notes = Notes(lab)
        # Without a writer, PostgreSQL would leave the data unchanged.
        ticker = "sh -c 'trap exit TERM; while :; do busybox date >/d/now; busybox sleep 1; done'"
        services = notes.project["services"]
        services["ticker"] = {"image": IMAGE, "command": ticker, "volumes": ["ticks:/d"]}
        notes.project["volumes"]["ticks"] = {}
        notes.deploy(1)
        for name in ("anna", "ben"):
            notes.ask(f"POST /{name}")
        at = await_snapshot(lab)
        notes.ask("DELETE /anna")
        await_snapshot(lab)
        old, new = await_standby(lab)
        assert read_copy(new, at, "before") == ["body of anna", "body of ben"]
        assert new.swarmctl(f"backup cp --at {at} shop:uploads/anna - | tar xO") == "anna"
        assert "SNAPSHOTS" in show(new, "system df")
        notes.deploy(2)
        await_snapshot(lab)

        with without_power(lab, old):
            until(lambda: "volume move shop" in show(new, "explain cluster"), saying="data waits")
            assert "is down" in show(new, "stack rollback --with-data --force shop")
            new.swarmctl("volume move --force shop 2>&1")
            assert notes.ask(node=new) == {"schema": 2, "rows": ["ben"], "files": []}
            assert read_copy(new, at, "after") == ["body of anna", "body of ben"]
            new.swarmctl("stack rollback --with-data --force shop 2>&1")
            assert notes.ask(node=new) == with_notes("ben")
            new.swarmctl(f"backup restore --force --at {at} shop 2>&1")
            assert notes.ask(node=new) == with_notes("anna", "ben")


def test_writer_gets_the_space_of_the_snapshots() -> None:
    boot = partial(boot_on_disk, prefix=WITH_USUAL_POOL)
    with start_lab("oci", managers=1, workers=0, start_node=boot) as lab:
        (node,) = lab.nodes
        file = lab.outside.path(f"{STATE}/compose.yaml")

        def deploy(version: int) -> str:
            file.write_text(
                f"{{volumes: {{d: {{}}}}, services: {{app: {{image: '{IMAGE}', volumes: ['d:/d'], "
                f"command: /bin/busybox sleep {9000 + version}, stop_signal: SIGKILL, "
                "deploy: {labels: {swarm.snapshots: 'true'}}}}}"
            )
            return lab.swarmctl(f"stack deploy -c {file} shop 2>&1")

        def write(name: str, count_mb: int) -> int:
            """Write without a pause until that fails. Return the megabytes, and delete them."""
            dd = f"busybox dd if=/dev/zero of=/d/{name} bs=1M count={count_mb} conv=fsync"
            output = node.swarmctl(f"exec shop_app /bin/sh -c '{dd} 2>&1; true'")
            return int(re.findall(r"(\d+)\+\d+ records out", output)[0])

        def delete(name: str) -> None:
            node.swarmctl(f"exec shop_app /bin/sh -c 'busybox rm /d/{name}; busybox sync'")

        deploy(0)
        without_mb = write("all", 9000)
        delete("all")
        until(lambda: not lab.client.nodes.list()[0].node.description.data.lacks_snapshot_room)
        for version in range(1, 7):
            assert write("old", 500) == 500
            assert "gets no snapshot" not in deploy(version)
            delete("old")
        assert len(lab.client.backups.list("shop", with_snapshots=True).snapshots) == 6
        with_mb = write("all", 9000)
        note(f"The writer got {without_mb} MB without snapshots, and {with_mb} MB with them")
        assert with_mb >= 0.97 * without_mb
        until(lambda: "before release 7 of shop is gone" in show(node, "explain cluster"))
        delete("all")
