"""A stand-in for Docker Hub on a test machine, with the images that other projects' tests pull."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from tests.support.linux.machines import Machine

_NAMES = ("docker.io", "registry-1.docker.io")
_CERTIFICATE = "/root/hub/cert.pem"
# Go and Python both read their trusted certificates from this variable.
TRUST = f"SSL_CERT_FILE={_CERTIFICATE}"
# Maps each archive that we build to the names under which it is pushed.
_IMAGES = {
    "alpine": ("alpine", "alpine:3.10"),
    "busybox": ("busybox", "redis:7.4.0", "redis:7.4.1"),
    "nginx": ("nginx",),
    "python": ("python:3.13-alpine",),
}
_START = f"""
cd /root/hub
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
  -subj /CN=hub -addext subjectAltName=DNS:{",DNS:".join(_NAMES)}
echo '{{version: 0.1, storage: {{filesystem: {{rootdirectory: /root/hub/data}}}},
  http: {{addr: ":443", tls: {{certificate: cert.pem, key: key.pem}}}}}}' >config.yml
docker-registry serve config.yml >log 2>&1 &
export {TRUST}
curl -fsS --retry 20 --retry-delay 1 --retry-all-errors https://docker.io/v2/
"""
# This server answers every query for an IPv4 address with the address of the first host.
_DNS_SERVER = r"""
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("10.77.0.1", 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 0000003c 0004 0a4d0001") * (question[-3] == 1)
    counts = bytes([0, 1, 0, bool(record), 0, 0, 0, 0])
    server.sendto(query[:2] + b"\x81\x80" + counts + question + record, client)
"""


def start_docker_hub(machines: Sequence[Machine]) -> None:
    """Make the first host the Docker Hub of all. Programs need TRUST in their environment."""
    hub, *others = machines
    for machine in machines:
        machine.shell(f"mkdir /root/hub; echo {hub.address} {' '.join(_NAMES)} >>/etc/hosts")
    _write_archives(hub.path("/root/hub"))
    pushes = [
        f"skopeo copy --quiet docker-archive:{archive}.tar docker://docker.io/library/{name}"
        for archive, names in _IMAGES.items()
        for name in names
    ]
    hub.shell("\n".join([_START, *pushes]))
    for machine in others:
        shutil.copy(hub.path(_CERTIFICATE), machine.path(_CERTIFICATE))


def start_dns_server(machines: Sequence[Machine]) -> None:
    """Make every name lead to the first host, because Docker's manual pings docker.com."""
    machines[0].path("/root/dns.py").write_text(_DNS_SERVER)
    machines[0].shell("python3 /root/dns.py >/dev/null 2>&1 &")
    for machine in machines:
        machine.shell(f"echo nameserver {machines[0].address} >/etc/resolv.conf")


def _write_archives(folder: Path) -> None:
    asyncio.run(write_demo_image(folder / "busybox.tar"))
    _write_alpine(folder / "busybox.tar", folder / "alpine.tar")
    write_archive(folder / "python.tar", "python:latest", list(_python_files()), {})
    web_server = [
        Entry("httpd", Path("/bin/busybox").read_bytes()),
        Entry("index.html", b"Welcome to nginx!"),
    ]
    write_archive(folder / "nginx.tar", "nginx:latest", web_server, {"Cmd": ["/httpd", "-f"]})


def _write_alpine(busybox: Path, archive: Path) -> None:
    """Write the demo's files with the user and the folder of Alpine that docker-py's tests need."""
    with tarfile.open(busybox) as outer:
        [layer] = [member for member in outer if member.name.endswith("layer.tar")]
        with tarfile.open(fileobj=outer.extractfile(layer)) as files:
            entries = [
                Entry(
                    m.name, files.extractfile(m).read() if m.isfile() else None, m.linkname, m.mode
                )
                for m in files
                if m.name != "etc/passwd"
            ]
    users = b"root:x:0:0::/root:/bin/sh\npostgres:x:70:70::/:/bin/sh\n"
    entries += [Entry("etc/passwd", users, mode=0o644), Entry("var/opt")]
    write_archive(archive, "alpine:latest", entries, {"Cmd": ["/bin/demo"]})


def _python_files() -> Iterator[Entry]:
    """Yield the smallest part of this machine's Python that can run `python -c 'print(1)'`."""
    program = Path("/usr/bin/python3").resolve()
    library = Path("/usr/lib") / program.name
    linked = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
    modules = ("os", "encodings/__init__", "encodings/aliases", "encodings/utf_8")
    files = [program, *map(Path, re.findall(r"/\S+", linked))]
    files += [library / f"{module}.py" for module in modules]
    for folder in sorted({parent for file in files for parent in file.parents[:-1]}):
        yield Entry(str(folder)[1:])
    for file in files:
        yield Entry(str(file)[1:], file.read_bytes())
    yield Entry(f"{str(library)[1:]}/lib-dynload")
    yield Entry("usr/bin/python", link=program.name)
