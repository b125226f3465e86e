"""Vagrant accepts the Vagrantfile."""

import os
import subprocess
from pathlib import Path

from tests.support.needs import find_program
from tests.support.paths import ROOT


def test_the_vagrantfile_is_valid(tmp_path: Path) -> None:
    """Only the libvirt settings are validated, because the others need VirtualBox installed."""

    def validate(managers: str, *flags: str) -> subprocess.CompletedProcess[str]:
        home = {"VAGRANT_HOME": str(tmp_path), "VAGRANT_DOTFILE_PATH": f"{tmp_path}/.v"}
        variables = {"VAGRANT_CHECKPOINT_DISABLE": "1", "MANAGERS": managers, "WORKERS": "1"}
        command = [find_program("vagrant"), "validate", *flags]
        environment = os.environ | home | variables
        return subprocess.run(
            command, cwd=ROOT / "vagrant", env=environment, capture_output=True, text=True
        )

    assert "Vagrantfile validated successfully." in validate("2").stdout
    said = validate("2", "--ignore-provider").stdout
    machines = [line.split()[1].rstrip(":") for line in said.splitlines() if "==>" in line]
    assert machines == ["manager-1", "manager-2", "worker-1"]
    refused = validate("none")
    assert refused.returncode != 0
    assert "MANAGERS must be a number" in refused.stderr
