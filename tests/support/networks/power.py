"""Give a lab's nodes their own ext4 disks, so that a power cut loses what wasn't synced."""

from __future__ import annotations

import fcntl
import os
import shutil
import struct

from tests.support.linux.machines import NEW_BOOT_ID
from tests.support.needs import require
from tests.support.networks.lab import STATE, Lab, Node
from tests.support.waiting import until

_IMAGE, _FOLDER = f"{STATE}/disk.img", f"{STATE}/node"
_LOOP_MAJOR = 7
# These constants are from linux/ext4.h.
_EXT4_IOC_SHUTDOWN, _EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def boot_on_disk(node: Node, runtime: str, prefix: str = "") -> None:
    """Mount the node's disk, and start swarmd with a new boot id. The log isn't on that disk."""
    require("losetup", "mkfs.ext4", "mount")
    if not node.path(_IMAGE).exists():
        node.shell(f"mkdir {_FOLDER} && truncate -s 6G {_IMAGE} && mkfs.ext4 -q -m 0 {_IMAGE}")
    until(lambda: not node.shell(f"losetup -j {_IMAGE}"), saying="the last boot has freed the disk")
    node.shell(f"mount -o loop,noinit_itable {_IMAGE} {_FOLDER}")
    node.shell(NEW_BOOT_ID)
    node.start_swarmd(runtime, prefix)


def expose_identity(node: Node) -> None:
    """Let the machine find its containers' cgroups. It can't read the node's disk from outside."""
    shutil.copy(node.path(f"{_FOLDER}/node.json"), node.machine.state)


def cut_power(lab: Lab, node: Node) -> Node:
    """Drop the unsynced writes of a node that runs on its disk. Return it without swarmd."""
    # Nothing may be acknowledged after the disk has stopped.
    node.shell("kill -STOP -1")
    disk = os.open(node.path(_FOLDER), os.O_RDONLY)
    try:
        assert os.major(os.fstat(disk).st_dev) == _LOOP_MAJOR, "this would stop the real disk"
        fcntl.ioctl(disk, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))
    finally:
        os.close(disk)
    return lab.reboot(node)
