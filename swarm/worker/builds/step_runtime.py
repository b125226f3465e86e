"""Turns the container that BuildKit wants for a RUN step into one that is confined like a task.

Usage: `python -I -S step_runtime.py RUNC ARGUMENT...`, in a mount namespace of its own.

Only the command, the user and the mounts are taken from BuildKit. All other settings come from a
template. This script runs in the builder's sandbox, so it imports only the standard library.
"""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

_TEMPLATE = Path("/sandbox/step.json")
# BuildKit keeps contexts, caches, secrets and stages here.
_MOUNTABLE = "/storage/"
_PINNED = Path("/tmp")  # noqa: S108
_SHARED_MEMORY = "/dev/shm"  # noqa: S108
_SCRIPTS = "/dev/pipes"  # BuildKit mounts a here-document with `#!` here.
_CGROUP_COVERS = 2
_MS_BIND = 0x1000
_MNT_DETACH = 2
_libc = ctypes.CDLL(None, use_errno=True)


def confine_step(wanted: dict[str, Any], template: dict[str, Any], bundle: Path) -> dict[str, Any]:
    """Return the step's config.json. Raise PermissionError if it mounts a foreign folder."""
    process = {key: wanted["process"][key] for key in ("user", "args", "env", "cwd")}
    user = process["user"]
    # Docker 20.10 leaves out the primary group (CVE-2022-36109).
    user["additionalGids"] = sorted({user["gid"], *user.get("additionalGids", ())})
    # As for a task, the mounts of /dev come last, so that no link can lead another mount over them.
    mounts = [mount for mount in template["mounts"] if not _is_in_dev(mount)]
    of_dev = {mount["destination"]: mount for mount in template["mounts"] if _is_in_dev(mount)}
    standard = {mount["destination"] for mount in template["mounts"]}
    for mount in wanted["mounts"]:
        if mount["destination"] == _SHARED_MEMORY and mount["type"] == "tmpfs":
            of_dev[_SHARED_MEMORY] = mount  # The step may have chosen another size.
        elif mount["destination"] in standard:
            continue
        elif not _is_in_dev(mount):
            mounts.append(mount if mount["type"] == "tmpfs" else _pin_bind(mount))
        elif os.path.normpath(mount["destination"]) == _SCRIPTS:
            of_dev[_SCRIPTS] = _pin_bind(mount) | {"destination": _SCRIPTS}
        else:
            raise PermissionError(f"A step can't have a mount at {mount['destination']}.")
    [check_dev] = template["hooks"]["createContainer"]
    check_dev["args"][-1] = str(bundle / wanted["root"]["path"])
    linux = template["linux"]
    linux["cgroupsPath"] += f"/{bundle.name}"
    if any(namespace["type"] == "network" for namespace in wanted["linux"]["namespaces"]):
        linux["namespaces"].append({"type": "network"})  # The step has `--network=none`.
    return template | {
        "process": template["process"] | process,
        "root": wanted["root"],
        "mounts": [*mounts, *of_dev.values()],
    }


def _is_in_dev(mount: dict[str, Any]) -> bool:
    # This file runs alone in the sandbox, so it can't import `runtime.mounts.is_in_dev`.
    return os.path.normpath(f"/{mount['destination']}").strip("/").split("/")[0] == "dev"


def _pin_bind(mount: dict[str, Any]) -> dict[str, Any]:
    """Check a mount's source, and give it a path that no other step can change.

    A parallel step could otherwise replace a folder of a shared cache with a link (CVE-2024-23651).
    BuildKit has resolved all links, so a new one is an attack, even if it stays in the storage.
    """
    opened = Path(f"/proc/self/fd/{os.open(mount['source'], os.O_PATH)}")
    found = opened.readlink()
    if found != Path(mount["source"]) or not found.is_relative_to(_MOUNTABLE):
        raise PermissionError(
            f"The source of the mount at {mount['destination']} is outside the build."
        )
    pinned = _PINNED / opened.name
    if opened.is_dir():
        pinned.mkdir()
    else:
        pinned.touch()
    _check(_libc.mount(bytes(opened), bytes(pinned), None, ctypes.c_ulong(_MS_BIND), None))
    access = "ro" if "ro" in mount["options"] else "rw"
    return mount | {"source": str(pinned), "type": "bind", "options": ["bind", "private", access]}


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def _enter_root(root: Path) -> Generator[None]:
    """Resolve paths as the step does, so that its links can't lead to the builder's files."""
    outside = os.open("/", os.O_RDONLY)
    sys.meta_path.clear()  # An import would run the image's code.
    os.chroot(root)
    try:
        yield
    finally:
        os.fchdir(outside)
        os.chroot(".")


@contextmanager
def _remove_mount_points(root: Path, mounts: list[dict[str, Any]]) -> Generator[None]:
    """Remove the empty files and folders that runc creates for mounts. Docker 20.10 leaves some."""
    targets = [Path("/", mount["destination"]) for mount in mounts if not _is_in_dev(mount)]
    with _enter_root(root):
        created = {
            path for one in targets for path in (one, *one.parents) if not os.path.lexists(path)
        }
    yield
    with _enter_root(root):
        for path in sorted(created, reverse=True):
            with suppress(OSError):
                if path.is_dir():
                    path.rmdir()
                elif not path.stat().st_size:
                    path.unlink()


def run_step(command: list[str]) -> int:
    _check(_libc.mount(b"tmpfs", bytes(_PINNED), b"tmpfs", ctypes.c_ulong(0), None))
    config = Path(command[command.index("--bundle") + 1], "config.json")
    wanted, template = json.loads(config.read_bytes()), json.loads(_TEMPLATE.read_bytes())
    confined = confine_step(wanted, template, config.parent)
    config.write_text(json.dumps(confined))
    own_mounts = [mount for mount in confined["mounts"] if mount not in template["mounts"]]
    with _remove_mount_points(config.parent / confined["root"]["path"], own_mounts):
        return subprocess.call(command, cwd=config.parent)


def main() -> None:
    command = sys.argv[1:]
    try:
        for _ in range(_CGROUP_COVERS):
            _check(_libc.umount2(b"/sys/fs/cgroup", _MNT_DETACH))
        sys.exit(run_step(command) if "--bundle" in command else subprocess.call(command))
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
