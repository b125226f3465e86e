"""Stores a node's private key, certificate and root certificate.

A crash must never leave a new key with an old certificate. Each set is therefore written to its own
folder and activated by renaming a symlink, as in Kubernetes' AtomicWriter:

    DIR/certificates/000002/{node.key, node.crt, root.crt, former-roots.crt}
    DIR/certificates/current -> 000002
    DIR/certificates/node.key -> current/node.key, and so on, for people and other programs
"""

import shutil
from dataclasses import astuple, dataclass, field
from datetime import datetime
from functools import cached_property
from pathlib import Path

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from swarm.host.disk import (
    REAL_DISK,
    Disk,
    NoSpaceError,
    fsync_folder,
    make_folder,
    write_durably,
    write_synced,
)
from swarm.model.cluster.ca import root_id_of, split_pem
from swarm.security import certificates
from swarm.security.certificates import Identity, Request
from swarm.security.errors import SecurityError
from swarm.security.key_lock import KeyLock

_FILES = {"node.key": 0o600, "node.crt": 0o644, "root.crt": 0o644, "former-roots.crt": 0o644}
_TEXTS = ("key", "certificate", "root", "former_roots")
_CURRENT = "current"
_PENDING = "pending.key"
_KEY_OF_NODE = b"node.key"


@dataclass(frozen=True)
class NodeBundle:
    """A node's private key and certificates, in PEM format.

    `certificate_pem` ends with the cross certificates. `root_pem` has the roots by which the node
    verifies a server, newest first. A caller's certificate may also be from `former_roots_pem`.
    """

    key_pem: bytes = field(repr=False)
    certificate_pem: bytes
    root_pem: bytes
    former_roots_pem: bytes = b""

    def to_texts(self) -> dict[str, str]:
        """Return the key and certificates as strings, for sending to the agent as JSON."""
        return {name: pem.decode() for name, pem in zip(_TEXTS, astuple(self), strict=True)}

    @classmethod
    def from_texts(cls, texts: dict[str, str]) -> "NodeBundle":
        return cls(*(texts[name].encode() for name in _TEXTS))

    @property
    def root_ids(self) -> list[str]:
        return list(map(root_id_of, split_pem(self.root_pem)))

    @cached_property
    def identity(self) -> Identity:
        return certificates.identity_of(self.certificate_pem)


def derive_wireguard_key(key_pem: bytes, address: str) -> bytes:
    """Return the private WireGuard key of the node with this TLS key and data path address.

    It is the same after a reboot, so the node needs no manager to reach its peers. A clone at
    another address gets another key. With the same key, it would take the original's packets.
    """
    secret = certificates.load_key(key_pem).private_numbers().private_value.to_bytes(32)
    return HKDF(SHA256(), 32, salt=None, info=f"swarm wireguard {address}".encode()).derive(secret)


class NodeKeys:
    """The key files in a node's state folder. Only one process may write them at a time."""

    def __init__(self, folder: Path, disk: Disk = REAL_DISK, lock: KeyLock | None = None) -> None:
        self._folder = folder / "certificates"
        self._lock = lock or KeyLock(folder)
        self._disk = disk

    def exists(self) -> bool:
        """Return True if this node has a certificate."""
        return (self._folder / _CURRENT).is_symlink()

    def load(self) -> NodeBundle:
        """Read the current key and certificates. Raise SecurityError if that fails."""
        if not self.exists():
            raise SecurityError(
                f"This node has no certificate in {self._folder}. Run `swarmctl swarm init` "
                "or `swarmctl swarm join`."
            )
        try:
            # Resolve the link only once, so that a concurrent renewal can't mix old and new files.
            current = (self._folder / _CURRENT).resolve(strict=True)
            key, *others = ((current / name).read_bytes() for name in _FILES)
        except OSError as error:
            raise SecurityError(f"Can't read {error.filename}: {error.strerror}") from error
        return NodeBundle(self._lock.reveal(key, _KEY_OF_NODE), *others)

    def pending_request(self) -> Request:
        """Return a certificate signing request, reusing its key until a certificate is saved.

        The node id is derived from the key, so retrying a join after a crash gives the same id.
        """
        make_folder(self._folder, self._disk)
        pending = self._folder / _PENDING
        if pending.exists():
            return certificates.create_request(pending.read_bytes())
        request = certificates.create_request()
        write_durably(pending, request.key_pem, 0o600, self._disk)
        return request

    def save(self, bundle: NodeBundle, *, now: datetime) -> None:
        """Atomically replace the node's key and certificates.

        Raise SecurityError if they don't match, NoSpaceError if the disk is full, and
        FatalDiskError if a write fails.
        """
        certificates.check_pair(bundle.certificate_pem, bundle.key_pem)
        certificates.verify_chain(bundle.certificate_pem, bundle.root_pem, now=now)
        make_folder(self._folder, self._disk)
        generation = self._write_generation(bundle)
        self._switch_to(generation)
        self._remove_all_but(generation)

    def remove_outdated(self) -> None:
        """Delete old key folders left by a crash, since they may hold an unencrypted key."""
        current = self._folder / (self._folder / _CURRENT).readlink()
        if self._list_generations() != [current]:
            self._remove_all_but(current)

    def remove(self) -> None:
        if self._folder.exists():
            shutil.rmtree(self._folder)
            fsync_folder(self._folder.parent, self._disk)

    def _write_generation(self, bundle: NodeBundle) -> Path:
        generation = self._folder / f"{self._newest_generation() + 1:06d}"
        generation.mkdir(mode=0o700)
        key = self._lock.protect(bundle.key_pem, _KEY_OF_NODE)
        contents = (key, bundle.certificate_pem, bundle.root_pem, bundle.former_roots_pem)
        try:
            for (name, mode), content in zip(_FILES.items(), contents, strict=True):
                write_synced(generation / name, content, mode, self._disk)
        except NoSpaceError:
            # Remove the partly written folder, so that repeated attempts don't fill up the disk.
            shutil.rmtree(generation, ignore_errors=True)
            raise
        fsync_folder(generation, self._disk)
        fsync_folder(self._folder, self._disk)
        return generation

    def _switch_to(self, generation: Path) -> None:
        for name in _FILES:
            self._set_link(name, f"{_CURRENT}/{name}")
        self._set_link(_CURRENT, generation.name)
        fsync_folder(self._folder, self._disk)

    def _set_link(self, name: str, target: str) -> None:
        link = self._folder / name
        if link.is_symlink() and str(link.readlink()) == target:
            return
        beside = self._folder / f".{name}.tmp"
        beside.unlink(missing_ok=True)
        beside.symlink_to(target)
        beside.replace(link)

    def _remove_all_but(self, generation: Path) -> None:
        (self._folder / _PENDING).unlink(missing_ok=True)
        for old in self._list_generations():
            if old != generation:
                shutil.rmtree(old)
        fsync_folder(self._folder, self._disk)

    def _newest_generation(self) -> int:
        return max((int(path.name) for path in self._list_generations()), default=0)

    def _list_generations(self) -> list[Path]:
        return [path for path in self._folder.iterdir() if path.name.isdecimal()]
