"""A minimal image for testing whether a runtime works. Its only program exits with 0."""

from __future__ import annotations

import asyncio
import platform
import struct
from pathlib import Path

from swarm import api
from swarm.model.networks.networks import HOST, NONE
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.driver import Images, Runtime, RuntimeFailed, TaskRun

PROBE_REFERENCE = "swarm/probe:latest"
LOAD_ADDRESS = 0x400000
HEADERS_BYTES = 64 + 56

# Maps each architecture to its ELF machine type and the machine code for exit(0).
PROGRAMS = {
    "x86_64": (62, bytes.fromhex("31ffb83c0000000f05")),
    "aarch64": (183, bytes.fromhex("000080d2a80b80d2010000d4")),
}


async def run_probe(runtime: Runtime, task_id: str, container: api.ContainerSpec) -> None:
    """Run a test task, and raise RuntimeRefused or RuntimeFailed unless it succeeds."""
    network = NONE if runtime.capabilities.runs_containers else HOST
    try:
        await runtime.prepare(TaskRun(task_id, task_id, container, predefined_network=network))
        await runtime.start(task_id)
        ended = await runtime.wait(task_id)
    finally:
        await runtime.remove(task_id)
    if ended.exit_code != 0:
        raise RuntimeFailed(
            f"a test task ended with exit code {ended.exit_code} {ended.message}".strip()
        )


async def ensure_probe_image(images: Images, scratch: Path) -> api.ContainerSpec:
    """Load the probe image if it is missing, and return a spec that runs it."""
    await asyncio.to_thread(scratch.mkdir, parents=True, exist_ok=True)
    program = PROGRAMS.get(platform.machine())
    if not await images.has(PROBE_REFERENCE):
        archive = scratch / "probe.tar"
        if program is None:
            await write_demo_image(archive, PROBE_REFERENCE)
        else:
            entry = Entry("true", build_elf(*program))
            write_archive(archive, PROBE_REFERENCE, [entry], {"Cmd": ["/true"]})
        await images.load(archive)
    return api.ContainerSpec(image=PROBE_REFERENCE, command=["/true" if program else "/bin/true"])


def build_elf(machine: int, code: bytes) -> bytes:
    """Wrap machine code in a static 64-bit ELF executable with one segment (see elf(5))."""
    size = HEADERS_BYTES + len(code)
    entry = LOAD_ADDRESS + HEADERS_BYTES
    header = struct.pack(
        "<4sBBBB8xHHIQQQIHHHHHH",
        b"\x7fELF", 2, 1, 1, 0, 2, machine, 1, entry, 64, 0, 0, 64, 56, 1, 0, 0, 0,
    )  # fmt: skip
    segment = struct.pack("<IIQQQQQQ", 1, 5, 0, LOAD_ADDRESS, LOAD_ADDRESS, size, size, 0x1000)
    return header + segment + code
