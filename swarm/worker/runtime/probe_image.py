"""A minimal image, whose only program exits with 0, for testing whether a runtime works."""

from __future__ import annotations

import asyncio
import platform
import struct
from pathlib import Path

from swarm import api
from swarm.worker.runtime.demo import write_demo_image
from swarm.worker.runtime.image_archive import Entry, write_archive
from swarm.worker.runtime.port import Images, Runtime, RuntimeFailed, TaskRun

PROBE_REFERENCE = "swarm/probe:latest"
LOAD_ADDRESS = 0x400000
HEADERS_BYTES = 64 + 56

# Maps each architecture to its ELF machine type and the machine code for exit(0).
PROGRAMS = {
    "x86_64": (62, bytes.fromhex("31ffb83c0000000f05")),
    "aarch64": (183, bytes.fromhex("000080d2a80b80d2010000d4")),
}


async def run_probe(runtime: Runtime, task_id: str, scratch: Path) -> None:
    """Run a test container, and raise RuntimeRefused or RuntimeFailed unless it succeeds."""
    await asyncio.to_thread(scratch.mkdir, parents=True, exist_ok=True)
    image, command = await _ensure_image(runtime.images, scratch)
    try:
        await runtime.prepare(
            TaskRun(task_id, task_id, api.ContainerSpec(image=image, command=command))
        )
        await runtime.start(task_id)
        ended = await runtime.wait(task_id)
    finally:
        await runtime.remove(task_id)
    if ended.exit_code != 0:
        raise RuntimeFailed(
            f"a test container ended with exit code {ended.exit_code} {ended.message}".strip()
        )


async def _ensure_image(images: Images, scratch: Path) -> tuple[str, tuple[str, ...]]:
    """Load the probe image if it is missing, and return its reference and command."""
    program = PROGRAMS.get(platform.machine())
    if not await images.has(PROBE_REFERENCE):
        archive = scratch / "probe.tar"
        if program is None:
            await write_demo_image(archive, PROBE_REFERENCE)
        else:
            entry = Entry("true", build_elf(*program))
            write_archive(archive, PROBE_REFERENCE, [entry], {"Cmd": ["/true"]})
        await images.load(archive)
    return PROBE_REFERENCE, ("/true",) if program else ("/bin/true",)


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
