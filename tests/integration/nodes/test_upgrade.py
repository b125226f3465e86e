"""This version starts from the state folders of every release, and restores its backup.

tests/support/upgrades/write.py shows what the kept clusters contain. Never change a release's data
to make these tests pass, because users' disks have the same files.
"""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.linux.leftovers import check_new_logs
from tests.support.linux.machines import Machine
from tests.support.needs import TRANSFERS, needs
from tests.support.pages import installed_machines
from tests.support.upgrades.kept import (
    KEPT,
    LOG,
    VERSIONS,
    describe_protos,
    is_reserved,
    read_rows,
    run_script,
    start_swarmd,
    unpack,
)
from tests.support.waiting import until

pytestmark = [
    needs(*TRANSFERS),
    # The worker has the same id in all tests, and so the same cgroups.
    pytest.mark.xdist_group("upgrade"),
]


@pytest.fixture(params=VERSIONS)
def kept(request: pytest.FixtureRequest) -> Path:
    return KEPT / request.param


def test_protos_keep_or_reserve_every_field_and_call(kept: Path) -> None:
    released = (kept / "messages.txt").read_text().splitlines()
    removed = set(released) - set(describe_protos())
    assert [line for line in removed if not is_reserved(line)] == []


def test_every_stored_object_is_read_unchanged(kept: Path, tmp_path: Path) -> None:
    unpack(kept, tmp_path)
    assert read_rows(tmp_path) == json.loads((tmp_path / "rows.json").read_text())


@pytest.fixture
def manager(kept: Path) -> Iterator[Machine]:
    """Yield the machine n1 with the kept files in /root. The worker n2 runs on its kept state."""
    with closing(installed_machines(["n1", "n2"])) as machines:
        n1, n2 = machines.all.values()
        unpack(kept, n1.path("/root"))
        subprocess.run(["cp", "-a", f"{n1.path('/root/n2')}/.", n2.state], check=True)
        with check_new_logs({one.name: one.path(LOG) for one in (n1, n2)}):
            start_swarmd(n2)
            yield n1


def test_nodes_start_from_their_state_folders(manager: Machine) -> None:
    run_script(manager, "cp -a n1/. /var/lib/swarm")
    start_swarmd(manager)
    run_script(manager, "swarmctl swarm unlock <unlock-key")
    check_shop(manager)
    assert "after-backup" in run_script(manager, "swarmctl config ls")


def test_backups_restore_the_cluster_and_its_volume(manager: Machine) -> None:
    start_swarmd(manager)
    restore = "swarmctl cluster restore --advertise-addr eth0 --password-file passphrase"
    run_script(manager, f"{restore} --volumes swarm.backup")
    check_shop(manager)


def check_shop(manager: Machine) -> None:
    """Check that the stack runs with its files and its data, and that it can be changed."""
    fetch = "curl --silent --max-time 1 10.77.0.1:8080/{,password,motd} || true"
    until(lambda: run_script(manager, fetch) == "the shop\nhunter2\nwelcome\n")
    as_anna = "SWARM_TOKEN=$(cat token) swarmctl"
    orders = f"{as_anna} exec shop_web.1 busybox wget -qO- db/orders || true"
    until(lambda: run_script(manager, orders) == "three books\n")
    run_script(manager, "swarmctl service run --replace shop_report; swarmctl stack rollback shop")
    assert run_script(manager, f"{as_anna} exec shop_web.1 sh -c 'echo $RELEASE'") == "1\n"
