"""Manage a cluster with Ansible's collection community.docker, through our Docker socket."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.support.clients.nodes import DOCKER_HOST, installed_nodes
from tests.support.clients.suites import DOCKER_PY, Package
from tests.support.linux.machines import Machine

pytestmark = pytest.mark.timeout(1200)

PLAYBOOKS = Path(__file__).parent / "playbooks"
COLLECTIONS = Package(
    "ansible", "15.1.0", "41746068bc0a87f9d574af37a2ad0666731e173ba6c92757643979db59c0f4d9"
)
# Our own environment has the other packages that Ansible needs.
WHEELS = [
    Package(
        "ansible-core",
        "2.22.1",
        "12faa3d9d61e4334bc8b38be6bb896196feafd240778c119f31e901329a79b59",
    ),
    Package(
        "jsondiff", "2.2.1", "b1f0f7e2421881848b1d556d541ac01a91680cfcc14f51a9b62cdf4da0e56722"
    ),
    DOCKER_PY,
]


def install_ansible(node: Machine) -> None:
    """Unpack Ansible into /root/ansible, without the 20,000 files of its other collections."""
    folder = node.path("/root/ansible")
    for package in WHEELS:
        with ZipFile(package.download(node.path("/root"))) as wheel:
            wheel.extractall(folder)
    with ZipFile(COLLECTIONS.download(node.path("/root"))) as wheel:
        wheel.extractall(folder, [name for name in wheel.namelist() if "community/docker/" in name])


def play(node: Machine, playbook: str) -> set[str]:
    """Run a playbook, and return the names of the tasks that reported a change."""
    output = node.shell(
        f"export {DOCKER_HOST} PYTHONPATH=/root/ansible LANG=C.UTF-8\n"
        f"ANSIBLE_CONFIG={PLAYBOOKS}/ansible.cfg "
        f"{sys.executable} -m ansible.cli.playbook {PLAYBOOKS / playbook}"
    )
    reports = re.findall(r"^TASK \[(.*)\] \*+\n((?:.+\n)*)", output, re.MULTILINE)
    return {task for task, report in reports if re.search("^changed: ", report, re.MULTILINE)}


def changing_tasks(playbook: str) -> set[str]:
    """Return the names of a playbook's tasks, except those that only read, check or wait."""
    text = (PLAYBOOKS / playbook).read_text()
    return set(re.findall("- name: (?!Read|Check|Wait)(.*)", text))


def test_second_run_of_a_playbook_changes_nothing() -> None:
    with installed_nodes("n1") as [node]:
        install_ansible(node)
        assert play(node, "deploy.yml") == changing_tasks("deploy.yml")
        assert play(node, "deploy.yml") == set()
        assert play(node, "remove.yml") == changing_tasks("remove.yml")
