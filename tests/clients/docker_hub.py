"""A stand-in for Docker Hub on a test machine, with the images that other projects' tests pull."""

from __future__ import annotations

import asyncio
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from tests.hosts import Host

# Go and Python both read their trusted certificates from this variable.
TRUST = "SSL_CERT_FILE=/root/hub/cert.pem"
_BUSYBOX_IMAGES = ("alpine:3.10", "alpine:latest", "busybox:latest")
_PYTHON_IMAGES = ("python:3.13-alpine",)
_START = f"""
cd /root/hub
echo 127.0.0.1 docker.io registry-1.docker.io >>/etc/hosts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
  -subj /CN=hub -addext subjectAltName=DNS:docker.io,DNS:registry-1.docker.io
echo '{{version: 0.1, storage: {{filesystem: {{rootdirectory: /root/hub/data}}}},
  http: {{addr: "127.0.0.1:443", tls: {{certificate: cert.pem, key: key.pem}}}}}}' >config.yml
docker-registry serve config.yml >log 2>&1 &
export {TRUST}
curl -fsS --retry 20 --retry-delay 1 --retry-all-errors https://docker.io/v2/
"""


def start_docker_hub(host: Host) -> None:
    """Make `host` its own Docker Hub. Programs on it need TRUST in their environment."""
    folder = host.path("/root/hub")
    folder.mkdir()
    asyncio.run(write_demo_image(folder / "busybox.tar"))
    write_archive(folder / "python.tar", "python:latest", list(_python_files()), {})
    pushes = [
        f"skopeo copy --quiet docker-archive:{archive}.tar docker://docker.io/library/{image}"
        for archive, images in (("busybox", _BUSYBOX_IMAGES), ("python", _PYTHON_IMAGES))
        for image in images
    ]
    host.shell("\n".join([_START, *pushes]))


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
