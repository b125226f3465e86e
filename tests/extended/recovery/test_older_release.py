"""The page for users of 0.3.0 brings that release's shop into a new cluster, in both ways."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.images.debian import write_shop_images
from tests.support.linux.machines import Machine, Machines
from tests.support.loopback.shop import PORT, copy_shop
from tests.support.needs import TRANSFERS, needs
from tests.support.pages import OLDER_RELEASE_PAGE, blocks_of
from tests.support.paths import ROOT

RELEASE_0_3_0 = "12703d1a1579413ffcba929436ae35452a5d9580"
# The target on n2 can only hold the data of another node.
ON_MANAGER = "services: {db: {deploy: {placement: {constraints: [node.role == manager]}}}}"
ORDER = f"curl -fsS --retry 9 --retry-all-errors -X POST http://n1:{PORT}/order/1"
USE_OLD_SHOP = f"""
swarmctl stack deploy -q --detach=false -c compose.yaml -c on-manager.yaml shop
{ORDER}
swarmctl backup-target add --password-file ~/backup-password spare node:n2
swarmctl stack backup shop
{ORDER}
"""


def unpack_old_release(folder: Path) -> None:
    """Put the release's files into the folder, with their Python packages in .venv."""
    archive = subprocess.check_output(["git", "archive", RELEASE_0_3_0], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    # That release needs `os.pidfd_open`, which the standalone builds of Python lack.
    subprocess.run(["/usr/bin/python3", folder / "deploy/environment.py"], check=True)


def create_cluster(n1: Machine, n2: Machine, checkout: Path, venv: Path | str) -> None:
    """Install a version on both machines, and load the shop's images."""
    install = f"{checkout}/deploy/install.sh --without-systemd --venv {venv}"
    n1.shell(f"{install} --init --advertise-addr eth0")
    n2.shell(f"{install} --join {n1.shell('swarmctl join-token -q worker').strip()} n1")
    n1.shell("for image in /root/*.image; do swarmctl image load -i $image; done")


def count_sold(machine: Machine) -> int:
    page = machine.shell(f"curl -fsS http://n1:{PORT}/")
    return sum(map(int, re.findall(r"(\d+) sold", page)))


@pytest.mark.timeout(900)
@needs("dockerd", "postgresql", "python3-psycopg2", *TRANSFERS)
def test_orders_come_from_the_folder_and_from_the_backup(tmp_path: Path) -> None:
    blocks = blocks_of(OLDER_RELEASE_PAGE)
    stop, uninstall, from_folder, restore, from_backup = (block.text for block in blocks)
    unpack_old_release(tmp_path)
    with closing(Machines(["n1", "n2"], shared=[tmp_path])) as machines:
        n1, n2 = machines.all.values()
        write_shop_images(n1.path("/root"))
        (copy_shop(n1.path("/root/shop")) / "on-manager.yaml").write_text(ON_MANAGER)
        for machine in (n1, n2):
            machine.path("/root/backup-password").write_text("correct horse battery\n")

        create_cluster(n1, n2, tmp_path, tmp_path / ".venv")
        assert "0.3.0" in n1.shell("swarmctl version")
        n1.shell(f"cd ~/shop\n{USE_OLD_SHOP}\n{stop}")
        for machine in (n2, n1):
            machine.shell(uninstall)

        create_cluster(n1, n2, ROOT, sys.prefix)
        n1.shell(f"cd ~/shop\n{from_folder}")
        assert count_sold(n1) == 2

        n1.shell("cd ~/shop; swarmctl compose down --volumes")
        n2.shell(restore)
        n1.shell(f"cd ~/shop\n{from_backup}")
        assert count_sold(n1) == 1
