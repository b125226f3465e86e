"""The demo image, `swarm/demo:latest`, which is built locally and needs no registry.

It contains a static busybox and a script that serves HTTP on `$PORT` (default 8000). `/` returns
the task's identity and environment, and `/healthz` returns "ok". The server exits immediately on
SIGTERM.
"""

from __future__ import annotations

import asyncio
import struct
import sys
import tempfile
from pathlib import Path

from swarm.model.images.reference import DEMO_NAME
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.driver import Images, RuntimeFailed

DEMO_REFERENCE = "swarm/demo:latest"
# The quickstart puts a busybox into the virtual environment if it may not install packages.
BUSYBOX_PATHS = (
    "/bin/busybox",
    "/usr/bin/busybox",
    "/sbin/busybox",
    f"{sys.prefix}/libexec/busybox",
)
ELF_INTERPRETER = 3  # A program with a PT_INTERP header is dynamically linked.

# Start httpd in the background, and wait for its port to open before printing the startup message.
SERVER = b"""#!/bin/sh
port="${PORT:-8000}"
httpd -f -p "$port" -h /www &
server=$!
trap 'kill $server; exit 0' TERM INT
listening=$(printf ':%04X 0*:0000 0A' "$port")
tries=0
until grep -q "$listening" /proc/net/tcp /proc/net/tcp6 2>/dev/null || [ $tries -ge 100 ]; do
  tries=$((tries + 1))
  usleep 10000
done
echo "demo listens on port $port"
wait $server
"""

# The demo page reads PID 1's environment to avoid showing httpd's CGI variables. It is sent in a
# single write, because a client can't detect a truncated response without a Content-Length.
PAGE = b"""#!/bin/sh
value() { tr '\\000' '\\n' < /proc/1/environ | sed -n "s/^$1=//p"; }
page="service: $(value SWARM_SERVICE)
slot: $(value SWARM_SLOT)
node: $(value SWARM_NODE)
task: $(value SWARM_TASK_ID)
hostname: $(hostname)

$(tr '\\000' '\\n' < /proc/1/environ)"
printf 'Content-Type: text/plain\\n\\n%s\\n' "$page"
"""


async def write_demo_image(archive: Path, reference: str = DEMO_REFERENCE) -> None:
    """Write the demo image as an archive that `Images.load` accepts.

    Raise RuntimeFailed if this machine has no static busybox.
    """
    busybox = await asyncio.to_thread(_find_busybox)
    if busybox is None:
        raise RuntimeFailed(
            "The demo image needs a static busybox on this machine. Install the package "
            "busybox-static."
        )
    listing = await asyncio.create_subprocess_exec(
        busybox, "--list", stdout=asyncio.subprocess.PIPE
    )
    applets, _ = await listing.communicate()
    program = await asyncio.to_thread(busybox.read_bytes)
    entries = _image_entries(program, applets.decode().split())
    config: dict[str, object] = {
        "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        "Cmd": ["/bin/demo"],
        "WorkingDir": "/",
        "ExposedPorts": {"8000/tcp": {}},
    }
    await asyncio.to_thread(write_archive, archive, reference, entries, config)


async def ensure_demo_image(images: Images, reference: str, scratch: Path) -> str:
    """Build and load the demo image if it is missing, and return its name without a digest.

    Raise RuntimeFailed if this machine has no static busybox.
    """
    name = reference.partition("@")[0].removeprefix("docker.io/")
    name = DEMO_REFERENCE if name == DEMO_NAME else name
    if not await images.has(name):
        await asyncio.to_thread(scratch.mkdir, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=scratch) as directory:
            archive = Path(directory) / "demo.tar"
            await write_demo_image(archive, name)
            await images.load(archive)
    return name


def has_static_busybox() -> bool:
    return _find_busybox() is not None


def _find_busybox() -> Path | None:
    paths = map(Path, BUSYBOX_PATHS)
    return next((path for path in paths if path.is_file() and is_static(path)), None)


def is_static(path: Path) -> bool:
    """Return True if the file is a statically linked, 64-bit little-endian ELF program."""
    with path.open("rb") as file:
        head = file.read(4096)
    if head[:6] != b"\x7fELF\x02\x01":
        return False
    (offset,) = struct.unpack_from("<Q", head, 32)
    size, count = struct.unpack_from("<HH", head, 54)
    kinds = [
        struct.unpack_from("<I", head, offset + index * size)[0]
        for index in range(count)
        if offset + (index + 1) * size <= len(head)
    ]
    return ELF_INTERPRETER not in kinds


def _image_entries(busybox: bytes, applets: list[str]) -> list[Entry]:
    directories = ("bin", "etc", "proc", "sys", "dev", "root", "run", "var", "www", "www/cgi-bin")
    return [
        *(Entry(path) for path in directories),
        Entry("tmp", mode=0o1777),
        Entry("bin/busybox", busybox),
        *(Entry(f"bin/{name}", link="busybox") for name in applets if name != "busybox"),
        Entry("etc/passwd", b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n"),
        Entry("etc/group", b"root:x:0:\nnogroup:x:65534:\n"),
        Entry("bin/demo", SERVER),
        Entry("www/cgi-bin/index.cgi", PAGE),
        Entry("www/healthz", b"ok\n", mode=0o644),
    ]
