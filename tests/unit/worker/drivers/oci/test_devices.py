"""Tests for the devices, GPUs and seccomp profiles of the oci runtime."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarm import api
from swarm.model.containers.devices import parse_gpus
from swarm.worker.drivers.oci import devices, seccomp
from swarm.worker.runtime.driver import RuntimeRefused

CDI_FILE = """
cdiVersion: 0.5.0
kind: nvidia.com/gpu
containerEdits:
  env: [COMMON=1]
  hooks: [{hookName: createContainer, path: /bin/true}]
devices:
  - {name: "0", containerEdits: {deviceNodes: [{path: /dev/gpu0, hostPath: /dev/null}]}}
  - {name: "1", containerEdits: {deviceNodes: [{path: /dev/gpu1, hostPath: /dev/zero}]}}
  - {name: all, containerEdits: {deviceNodes: [{path: /dev/full}]}}
"""


@pytest.fixture(autouse=True)
def cdi_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "nvidia.yaml").write_text(CDI_FILE)
    monkeypatch.setattr(devices, "CDI_FOLDERS", (tmp_path,))


@pytest.mark.parametrize(
    ("gpus", "paths"),
    [("all", ["/dev/full"]), ("2", ["/dev/gpu0", "/dev/gpu1"]), ("device=1", ["/dev/gpu1"])],
)
def test_gpus_are_found_in_cdi_files(gpus: str, paths: list[str]) -> None:
    edits = devices.find_devices(api.ContainerSpec(device_requests=[parse_gpus(gpus)]))
    assert list(edits.node_by_path) == paths
    assert (edits.env, edits.hooks) == (["COMMON=1"], {"createContainer": [{"path": "/bin/true"}]})


@pytest.mark.parametrize(
    ("container", "message"),
    [
        (api.ContainerSpec(device_requests=[parse_gpus("3")]), "no device nvidia.com/gpu=2"),
        (api.ContainerSpec(devices=[api.Device(source="/dev/gone")]), "/dev/gone: No such file"),
        (api.ContainerSpec(devices=[api.Device(source="/etc/passwd")]), "is not a device"),
    ],
)
def test_missing_device_is_refused(container: api.ContainerSpec, message: str) -> None:
    with pytest.raises(RuntimeRefused, match=message):
        devices.find_devices(container)


def test_seccomp_rules_follow_dockers_conditions() -> None:
    rules = [
        {"name": "old_form"},
        {"names": ["held"], "includes": {"caps": ["CAP_BPF"]}},
        {"names": ["not_held"], "includes": {"caps": ["CAP_SYS_ADMIN"]}},
        {"names": ["excluded"], "excludes": {"caps": ["CAP_BPF"]}},
        {"names": ["other_machine"], "includes": {"arches": ["vax"]}},
    ]
    profile = seccomp.convert_profile(json.dumps({"syscalls": rules}).encode(), ["CAP_BPF"])
    assert [rule["names"] for rule in profile["syscalls"]] == [["old_form"], ["held"]]
    with pytest.raises(RuntimeRefused, match="seccomp profile is invalid"):
        seccomp.convert_profile(b"[]", [])
