"""Packs the software that this process runs, so that nodes need no download site of ours.

The installed files become a wheel again.
Source: packaging.python.org, "Binary distribution format".
"""

from __future__ import annotations

import base64
import hashlib
import io
import runpy
import tarfile
import tomllib
import zipfile
from functools import cache
from importlib.metadata import distribution
from pathlib import Path

from swarm.version import VERSION

# This is site-packages, or a checkout.
_ROOT = Path(__file__).parents[3]
_CHECKOUT_VERSION = _ROOT / "tools" / "wheel" / "version.py"
_SCRIPTS = "extra_metadata/"
_BUILT_METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses/", _SCRIPTS)


@cache
def find_version() -> str:
    """Return the version that nodes get. It ends in ".dirty" if a checkout has changes."""
    if _CHECKOUT_VERSION.exists():
        return runpy.run_path(str(_CHECKOUT_VERSION))["describe_source"]()
    return VERSION


def read_script(name: str) -> str:
    """Return the text of an install script, such as "deploy/python"."""
    return _read_metadata()[_SCRIPTS + name].decode()


def read_shipped_files(path: str) -> dict[str, bytes]:
    """Return a file or a folder's files from swarm/ or deploy/, by their paths in a checkout."""
    if path.startswith("swarm/"):
        return _read_files(path)
    files = {name.removeprefix(_SCRIPTS): content for name, content in _read_metadata().items()}
    return {name: content for name, content in files.items() if Path(name).is_relative_to(path)}


@cache
def pack_release() -> bytes:
    """Return a tar.gz with the wheel, its SHA256SUMS, requirements.txt and deploy/."""
    name, wheel = f"swarm_cluster-{find_version()}-py3-none-any.whl", _pack_wheel()
    files = {name: wheel, "SHA256SUMS": f"{hashlib.sha256(wheel).hexdigest()}  {name}\n".encode()}
    for path, content in _read_metadata().items():
        if path.startswith(_SCRIPTS):
            files[path.removeprefix(_SCRIPTS)] = content
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for path, content in files.items():
            member = tarfile.TarInfo(path)
            member.size, member.mode = len(content), 0o755 if content[:2] == b"#!" else 0o644
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def _pack_wheel() -> bytes:
    """Return the wheel. The same files give the same bytes, so a node installs them only once."""
    info = f"swarm_cluster-{find_version()}.dist-info"
    files = _read_files("swarm")
    files["swarm/version.py"] = f'VERSION = "{find_version()}"\n'.encode()
    files |= {f"{info}/{path}": content for path, content in _read_metadata().items()}
    packed, record = io.BytesIO(), ""
    with zipfile.ZipFile(packed, "w") as wheel:
        for path, content in sorted(files.items()):
            wheel.writestr(zipfile.ZipInfo(path), content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
            record += f"{path},sha256={digest.decode()},{len(content)}\n"
        wheel.writestr(zipfile.ZipInfo(f"{info}/RECORD"), f"{record}{info}/RECORD,,\n")
    return packed.getvalue()


@cache
def _read_metadata() -> dict[str, bytes]:
    """Return the files of the wheel's dist-info folder, without those that pip has added."""
    installed = distribution("swarm-cluster")
    files: dict[str, bytes] = {}
    for path in installed.files or ():
        name = str(path).partition(".dist-info/")[2]
        if name.startswith(_BUILT_METADATA) and path.suffix != ".pyc":
            files[name] = path.read_binary()
    if _CHECKOUT_VERSION.exists():
        # The checkout may have changed since it was installed.
        old, new = (f"\nVersion: {one}\n".encode() for one in (installed.version, find_version()))
        files["METADATA"] = files["METADATA"].replace(old, new, 1)
        hatch = tomllib.loads((_ROOT / "pyproject.toml").read_text())["tool"]["hatch"]
        for name in hatch["build"]["targets"]["wheel"]["extra-metadata"]:
            files |= {_SCRIPTS + path: content for path, content in _read_files(name).items()}
    return files


def _read_files(name: str) -> dict[str, bytes]:
    """Read a file or a folder's files. Leave out caches and hidden files, which may be private."""
    paths = [_ROOT / name, *(_ROOT / name).rglob("[!.]*")]
    files = [path for path in paths if path.is_file() and path.suffix != ".pyc"]
    return {str(path.relative_to(_ROOT)): path.read_bytes() for path in files}
