"""The software that swarmctl sends to machines."""

import os
import subprocess
import sys
from pathlib import Path

from swarm.client.machines.software import pack_release
from swarm.client.operations.addons.known import ADDON_BY_NAME


def unpack(release: bytes, folder: Path) -> dict[Path, bytes]:
    folder.mkdir()
    subprocess.run(["tar", "-xzmf", "-", "-C", folder], input=release, check=True)
    return {p.relative_to(folder): p.read_bytes() for p in folder.rglob("*") if p.is_file()}


def test_installed_wheel_packs_the_same_files_again(tmp_path: Path) -> None:
    first = unpack(pack_release(), tmp_path / "first")
    [wheel] = tmp_path.glob("first/*.whl")
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-index", "--no-compile"]
    subprocess.run([*pip, "--target", tmp_path / "site", wheel], check=True)
    code = (
        "import sys, swarm.client.machines.software as s; sys.stdout.buffer.write(s.pack_release())"
    )
    again = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path / "site")
    assert unpack(again, tmp_path / "second") == first
    assert os.access(tmp_path / "second/deploy/install.sh", os.X_OK)
    for name, addon in ADDON_BY_NAME.items():
        export = [sys.executable, "-m", "swarm.cli", "addon", "export", name, tmp_path / name]
        subprocess.run(export, cwd=tmp_path / "site", check=True)
        assert all((tmp_path / name / path).exists() for path in addon.paths)
