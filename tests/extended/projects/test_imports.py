"""Imports that overlap, and imports for a one-off container."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.client import SwarmError
from swarm.client.operations.stacks.deployments import DeployOptions, Observer, deploy_stack
from swarm.client.operations.stacks.stacks import load_stack
from tests.support.networks.lab import start_lab
from tests.support.volumes.transfers import find_folder, needs_copy_programs

pytestmark = [needs_copy_programs, pytest.mark.timeout(300)]


def test_replaced_import_spares_the_volume_of_its_successor(tmp_path: Path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/rows").write_text("rows")
    file = tmp_path / "compose.yaml"
    file.write_text("services: {db: {image: swarm/demo, volumes: ['./data:/data']}}")
    with start_lab("oci", managers=1, workers=0) as lab:
        stack, options = load_stack("shop", str(file)), DeployOptions(imports=["./data"])

        class Rival(Observer):
            def on_step(self, text: str) -> None:
                if text.startswith("Importing"):
                    deploy_stack(lab.client, stack, options)

        with pytest.raises(SwarmError):
            deploy_stack(lab.client, stack, options, Rival())
        assert (find_folder(lab, "shop_data") / "rows").read_text() == "rows"


def test_relative_path_of_compose_run_follows_the_rule(tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("dump.sql").write_text("rows")
    Path("compose.yaml").write_text("{name: shop, services: {db: {image: swarm/demo}}}")
    with start_lab("oci", managers=1, workers=0) as lab:
        command = "compose run --rm -T --import dump.sql -v ./dump.sql:/dump --entrypoint cat db"
        assert lab.swarmctl(f"{command} /dump").endswith("rows")
