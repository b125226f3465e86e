"""Tests that a node's key and certificates on disk always match each other."""

import errno
import os
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from swarm.host.disk import Disk, FatalDiskError, NoSpaceError
from swarm.security import certificates
from swarm.security.certificates import Role
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle, NodeKeys, derive_wireguard_key
from tests.support.bundles import issue_bundle

NOW = datetime(2026, 11, 23, tzinfo=UTC)


def bundle(root: certificates.KeyPair, request: certificates.Request | None = None) -> NodeBundle:
    return issue_bundle(root, Role.MANAGER, "c1", "n1", request, NOW)


def test_new_folder_has_no_keys(tmp_path: Path) -> None:
    keys = NodeKeys(tmp_path)
    assert not keys.exists()
    with pytest.raises(SecurityError, match="This node has no certificate in"):
        keys.load()
    keys.remove()


def test_saved_keys_are_loaded_and_replaced(tmp_path: Path, root: certificates.KeyPair) -> None:
    keys = NodeKeys(tmp_path / "state")
    for _ in range(3):
        saved = bundle(root)
        keys.save(saved, now=NOW)
        assert keys.exists()
        assert NodeKeys(tmp_path / "state").load() == saved
    assert saved.identity.node_id == "n1"
    folder = tmp_path / "state" / "certificates"
    # Users and other programs rely on these file names.
    assert (folder / "node.key").read_bytes() == saved.key_pem
    assert (folder / "node.crt").read_bytes() == saved.certificate_pem
    assert (folder / "root.crt").read_bytes() == root.certificate_pem
    assert (folder / "node.key").stat().st_mode & 0o777 == 0o600
    assert folder.stat().st_mode & 0o777 == 0o700
    # The old key has been deleted.
    assert len(list(folder.rglob("*.key"))) == 2
    keys.remove()
    assert not keys.exists()
    assert not folder.exists()


def test_pending_request_keeps_its_key_until_saved(
    tmp_path: Path, root: certificates.KeyPair
) -> None:
    first = NodeKeys(tmp_path).pending_request()
    again = NodeKeys(tmp_path).pending_request()
    assert again.key_pem == first.key_pem
    assert certificates.key_id_of_request(again.csr_pem) == certificates.key_id_of_request(
        first.csr_pem
    )
    pending = tmp_path / "certificates" / "pending.key"
    assert pending.stat().st_mode & 0o777 == 0o600
    assert not NodeKeys(tmp_path).exists()
    NodeKeys(tmp_path).save(bundle(root, again), now=NOW)
    assert not pending.exists()
    assert NodeKeys(tmp_path).pending_request().key_pem != first.key_pem


def test_mismatched_bundle_is_not_saved(tmp_path: Path, root: certificates.KeyPair) -> None:
    keys = NodeKeys(tmp_path)
    good = bundle(root)
    keys.save(good, now=NOW)
    other_root = certificates.create_root("c1", now=NOW).certificate_pem
    other_key = certificates.create_request().key_pem
    with pytest.raises(SecurityError, match="the private key doesn't belong to the certificate"):
        keys.save(NodeBundle(other_key, good.certificate_pem, good.root_pem), now=NOW)
    with pytest.raises(SecurityError, match="doesn't belong to this cluster"):
        keys.save(NodeBundle(good.key_pem, good.certificate_pem, other_root), now=NOW)
    with pytest.raises(SecurityError, match="expired"):
        keys.save(good, now=NOW + timedelta(days=91))
    assert keys.load() == good


def test_crash_at_any_step_leaves_a_complete_key_set(
    tmp_path: Path, root: certificates.KeyPair
) -> None:
    """Fail the disk at each system call in turn, and then load the keys again."""
    old = bundle(root)
    outcomes: list[bool] = []
    for calls in range(40):
        folder = tmp_path / str(calls)
        NodeKeys(folder).save(old, now=NOW)
        new = bundle(root)
        disk = Disk(fsync=_stops_after(calls, os.fsync))
        try:
            NodeKeys(folder, disk).save(new, now=NOW)
            outcomes.append(True)
        except FatalDiskError:
            outcomes.append(False)
        found = NodeKeys(folder).load()
        assert found in (old, new)
        # The next renewal must succeed too.
        NodeKeys(folder).save(new, now=NOW)
        assert NodeKeys(folder).load() == new
        if outcomes[-1]:
            break
    assert outcomes.count(False) >= 6
    assert outcomes[-1]


def _stops_after(calls: int, call: Callable[[int], None]) -> Callable[[int], None]:
    left = calls

    def stopping(fd: int) -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        call(fd)

    return stopping


def test_full_disk_keeps_the_previous_key_set(tmp_path: Path, root: certificates.KeyPair) -> None:
    old = bundle(root)
    NodeKeys(tmp_path).save(old, now=NOW)

    def pwrite(fd: int, data: bytes, offset: int) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with pytest.raises(NoSpaceError, match="The disk is too full to write"):
        NodeKeys(tmp_path, Disk(pwrite=pwrite)).save(bundle(root), now=NOW)
    assert NodeKeys(tmp_path).load() == old
    assert not (tmp_path / "certificates" / "000002").exists()
    NodeKeys(tmp_path).save(bundle(root), now=NOW)


def test_a_lost_file_is_named(tmp_path: Path, root: certificates.KeyPair) -> None:
    NodeKeys(tmp_path).save(bundle(root), now=NOW)
    (tmp_path / "certificates" / "current" / "node.crt").unlink()
    with pytest.raises(SecurityError, match=r"node\.crt: No such file"):
        NodeKeys(tmp_path).load()


def test_keys_are_hidden_in_repr(root: certificates.KeyPair) -> None:
    assert "PRIVATE" not in repr(bundle(root))


def test_wireguard_key_depends_on_only_tls_key_and_address() -> None:
    one, other = (certificates.create_request().key_pem for _ in range(2))
    renewed = certificates.create_request(one).key_pem
    key = derive_wireguard_key(one, "192.0.2.1")
    assert len(key) == 32
    assert derive_wireguard_key(renewed, "192.0.2.1") == key
    assert derive_wireguard_key(one, "192.0.2.2") != key != derive_wireguard_key(other, "192.0.2.1")
