"""Stand-ins for the images that the add-ons take from Docker Hub."""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from importlib.metadata import distributions
from pathlib import Path

from deploy.demo.images import UNUSED_PYTHON, write_image
from tests.support.needs import find_program
from tests.support.paths import ROOT

_CERTIFICATES = ROOT / "deploy/certificates"
# These are the packages' commands, and the thousands of files that only Route 53 needs.
_UNUSED = re.compile(r"\.\./|botocore/")


def load_images(load: Callable[[Path], object], root: str = "", *, is_bare: bool = False) -> None:
    """Call `load` with the archive of each image. Python trusts the PEM certificate `root`.

    The gate downloads nothing, so the Dockerfile's pip finds its packages installed. With
    `is_bare`, it installs them from wheels, which this function downloads.
    """
    with tempfile.TemporaryDirectory() as folder:
        archive = Path(folder, "image.tar")
        write_traefik_image(archive)
        load(archive)
        write_python_image(archive, root, is_bare=is_bare)
        load(archive)


def write_traefik_image(archive: Path, patch: str = "") -> None:
    """Write the image of Traefik. `patch` is a script for sed, which edits its settings."""
    traefik = find_program("traefik")
    script = f"#!/bin/sh\nbusybox sed -i '{patch}' /run/traefik/traefik.yml\nexec {traefik} \"$@\""
    scripts = {"patched/traefik": script} if patch else {}
    config = {"Env": [f"PATH=/patched:/bin:{traefik.parent}"]}
    write_image(archive, "traefik:v3.7", [traefik], scripts, config)


def write_keepalived_base(archive: Path) -> None:
    """Write the base image of the add-on floating-ip. It has the packages before `apt-get` runs."""
    programs = [*map(find_program, ("arping", "curl", "ip", "keepalived"))]
    programs += [Path("/usr/bin", name) for name in ("sh", "grep", "sed", "tail")]
    config = {"Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin"]}
    write_image(archive, "debian:trixie-slim", programs, {"usr/bin/apt-get": "#!/bin/sh"}, config)


def write_python_image(
    archive: Path, root: str, *, is_bare: bool, source: Path = _CERTIFICATES
) -> None:
    """Write the base image for the Dockerfile and the requirements.txt in the folder `source`."""
    requirements = source / "requirements.txt"
    (reference,) = re.findall(r"BASE=docker.io/library/(\S+)", (source / "Dockerfile").read_text())
    python, library = Path(sys.executable).resolve(), Path(sysconfig.get_path("stdlib")).resolve()
    files = [python, *(p for p in library.rglob("*") if not UNUSED_PYTHON.search(str(p)))]
    installed, wheels = ["pip"], archive.with_name("wheels")
    if is_bare:
        download = ["pip", "download", "-q", "--only-binary=:all:", "-r", requirements]
        subprocess.run([sys.executable, "-m", *download, "-d", wheels], check=True)
        # The image's tar format allows only short names, so each wheel keeps one platform tag.
        for wheel in list(wheels.iterdir()):
            wheel.rename(wheels / re.sub(r"\.manylinux\w+", "", wheel.name))
        files += [*wheels.iterdir(), *_list_wheel_libraries()]
    else:
        installed += re.findall(r"(?m)^([\w-]+)==", requirements.read_text())
    for package in (one for name in installed for one in distributions(name=name)):
        files += [Path(p.locate()) for p in package.files or () if not _UNUSED.match(str(p))]
    scripts = {
        "usr/local/bin/python3": f'#!/bin/sh\nexec {python} "$@"\n',
        "usr/local/bin/pip": '#!/bin/sh\nexec python3 -m pip "$@"\n',
        "root.crt": root,
    }
    variables = [
        "PATH=/usr/local/bin:/bin",
        f"PYTHONPATH={sysconfig.get_path('purelib')}",
        "REQUESTS_CA_BUNDLE=/root.crt",
        *("PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_NO_INDEX=1", f"PIP_FIND_LINKS={wheels}"),
    ]
    write_image(archive, reference, files, scripts, {"Env": variables})


def _list_wheel_libraries() -> list[Path]:
    """Return the libraries that wheels expect on every Linux, and that Python may not need."""
    folder = Path("/usr/lib", sysconfig.get_config_var("MULTIARCH"))
    names = ("libgcc_s.so.1", "libstdc++.so.6", "libpthread.so.0", "libdl.so.2", "librt.so.1")
    return [folder / name for name in names]
