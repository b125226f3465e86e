"""Looks up the host devices that a container requests, and builds their OCI config entries.

GPUs are described by the Container Device Interface (CDI). A vendor's tool writes a file that lists
each GPU's device files, libraries and hooks.

Source: SPEC.md in github.com/cncf-tags/container-device-interface.
"""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarm import api
from swarm.model.containers.devices import ALL_DEVICES, is_cdi_name
from swarm.worker.runtime.driver import RuntimeRefused

# If two files describe the same device, the file in the later folder wins.
CDI_FOLDERS = (Path("/etc/cdi"), Path("/var/run/cdi"))
_GPU_KINDS = {"nvidia": "nvidia.com/gpu", "amd": "amd.com/gpu"}
# These /dev entries are specific to each container, so they are never passed in from the host.
_PRIVATE = ("pts", "shm", "fd", "mqueue", "console", "ptmx")

Json = dict[str, Any]


@dataclass(slots=True)
class DeviceEdits:
    """The additions to a container's OCI configuration that give it its devices."""

    node_by_path: dict[str, Json] = field(default_factory=dict[str, Json])
    cgroup_rules: list[Json] = field(default_factory=list[Json])
    mounts: list[Json] = field(default_factory=list[Json])
    hooks: dict[str, list[Json]] = field(default_factory=dict[str, "list[Json]"])
    env: list[str] = field(default_factory=list[str])
    groups: list[int] = field(default_factory=list[int])

    def add_node(self, source: str, target: str, permissions: str) -> None:
        """Expose the host's device file `source` at `target` in the container.

        Raise OSError if `source` doesn't exist, and ValueError if it isn't a device file.
        """
        found = Path(source).stat()
        if not _is_device(found.st_mode):
            raise ValueError(f"{source} is not a device")
        number = {
            "type": "c" if stat.S_ISCHR(found.st_mode) else "b",
            "major": os.major(found.st_rdev),
            "minor": os.minor(found.st_rdev),
        }
        owner = {"fileMode": stat.S_IMODE(found.st_mode), "uid": found.st_uid, "gid": found.st_gid}
        self.node_by_path[target] = {"path": target, **number, **owner}
        self.cgroup_rules.append({"allow": True, **number, "access": permissions or "rwm"})

    def add_folder(self, source: str, target: str, permissions: str) -> None:
        """Add all device files below a folder."""
        for path in _find_device_files(Path(source)):
            self.add_node(str(path), posixpath.join(target, path.relative_to(source)), permissions)

    def add_cdi_edits(self, edits: Json) -> None:
        """Add the `containerEdits` of a CDI file or of one of its devices."""
        for node in edits.get("deviceNodes") or ():
            source = node.get("hostPath") or node["path"]
            self.add_node(source, node["path"], node.get("permissions", ""))
        for mount in edits.get("mounts") or ():
            place = {"source": mount["hostPath"], "destination": mount["containerPath"]}
            kind: Json = {
                "type": mount.get("type") or "bind",
                "options": mount.get("options") or [],
            }
            self.mounts.append(place | kind)
        for hook in edits.get("hooks") or ():
            self.hooks.setdefault(hook.pop("hookName"), []).append(hook)
        self.env += edits.get("env") or ()
        self.groups += edits.get("additionalGids") or ()


def find_devices(container: api.ContainerSpec) -> DeviceEdits:
    """Return the OCI config additions for the devices that the container requests.

    Raise RuntimeRefused if a device isn't available on this machine or a CDI file is invalid.
    """
    edits = DeviceEdits()
    try:
        if container.privileged:
            edits.add_folder("/dev", "/dev", "rwm")
            edits.cgroup_rules = [{"allow": True, "access": "rwm"}]
        for device in container.devices:
            if not is_cdi_name(device.source):
                add = edits.add_folder if Path(device.source).is_dir() else edits.add_node
                add(device.source, device.target or device.source, device.permissions)
        _add_cdi_devices(edits, container)
    except OSError as error:
        raise RuntimeRefused(f"device {error.filename}: {error.strerror}", "devices") from None
    except ValueError as error:
        raise RuntimeRefused(str(error), "devices") from None
    except (KeyError, TypeError, AttributeError) as error:
        raise RuntimeRefused(f"A CDI file on this node is invalid: {error!r}", "devices") from None
    return edits


def _is_device(mode: int) -> bool:
    return stat.S_ISCHR(mode) or stat.S_ISBLK(mode)


def _find_device_files(folder: Path) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        if path.is_symlink() or (folder == Path("/dev") and path.name in _PRIVATE):
            continue
        if path.is_dir():
            yield from _find_device_files(path)
        elif path.is_char_device() or path.is_block_device():
            yield path


def _add_cdi_devices(edits: DeviceEdits, container: api.ContainerSpec) -> None:
    names = [device.source for device in container.devices if is_cdi_name(device.source)]
    if not names and not container.device_requests:
        return
    known = _read_cdi_devices()
    for request in container.device_requests:
        names += _name_devices(request, {name.partition("=")[0] for name in known})
    for name in dict.fromkeys(names):
        if name not in known:
            raise ValueError(
                f"This node has no device {name} in /etc/cdi. For NVIDIA's GPUs, run "
                "`nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml` on it."
            )
        cdi_file, device = known[name]
        # Pop the CDI file's top-level edits, so they apply only once if several devices share them.
        edits.add_cdi_edits(cdi_file.pop("containerEdits", None) or {})
        edits.add_cdi_edits(device.get("containerEdits") or {})


def _name_devices(request: api.DeviceRequest, known_kinds: set[str]) -> list[str]:
    """Return the CDI names of the devices that a request asks for."""
    if request.driver == "cdi":
        return list(request.device_ids)
    if request.driver:
        kind = _GPU_KINDS.get(request.driver)
    else:
        kind = next((k for k in _GPU_KINDS.values() if k in known_kinds), _GPU_KINDS["nvidia"])
    if kind is None:
        raise ValueError(f'The device driver "{request.driver}" needs the docker runtime.')
    if request.count == ALL_DEVICES:
        return [f"{kind}=all"]
    return [f"{kind}={name}" for name in request.device_ids or range(request.count)]


def _read_cdi_devices() -> dict[str, tuple[Json, Json]]:
    """Map the name of each CDI device on this machine to its file and its entry in that file."""
    # Import lazily, because most nodes have no GPU and never need the YAML parser.
    import yaml

    known: dict[str, tuple[Json, Json]] = {}
    for folder in CDI_FOLDERS:
        for path in sorted([*folder.glob("*.json"), *folder.glob("*.yaml")]):
            try:
                content: Json = yaml.load(path.read_bytes(), yaml.CSafeLoader)
            except yaml.YAMLError:
                raise ValueError(f"{path} is neither JSON nor YAML") from None
            for device in content["devices"]:
                known[f"{content['kind']}={device['name']}"] = content, device
    return known
