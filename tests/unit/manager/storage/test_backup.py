"""Tests that a backup is either restored completely or rejected with a clear error."""

import io
import random
import re
from collections.abc import Iterable

import pytest

from swarm import api
from swarm.manager.core.store import Store
from swarm.manager.core.store.kinds import TABLES
from swarm.manager.core.store.objects import wrap
from swarm.manager.core.store.snapshot import FORMAT
from swarm.manager.storage import backup
from swarm.manager.storage.backup import BackupError, BackupReader, BackupWriter, check_passphrase
from swarm.model.cluster.features import FEATURE_LEVEL_MIN

PASSPHRASE = "correct horse battery"


def write_backup(pieces: Iterable[bytes], passphrase: str) -> list[bytes]:
    writer = BackupWriter(passphrase)
    return [writer.header, *writer.seal_store(pieces), writer.seal_end()]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use cheap scrypt parameters to keep the tests fast."""
    monkeypatch.setattr(backup, "_SCRYPT", (4, 1, 1))


@pytest.fixture(scope="module")
def store() -> Store:
    secrets = api.ClusterSecrets(root_key_pem=b"-----BEGIN PRIVATE KEY", worker_token="SWMTKN-1-x")
    store = Store()
    # A few large rows fill several frames, and are quicker to restore than many small ones.
    nodes = (api.Node(id=f"n{i:06}", description={"hostname": "h" * 1_000}) for i in range(500))
    rows = [api.Cluster(id="c", secrets=secrets), *nodes]
    changes = [api.Change(create=wrap(row)) for row in rows]
    store.apply(
        7, 2, api.LogPayload(transactions=[api.Transaction(request_id="r", changes=changes)])
    )
    return store


def written(store: Store) -> bytes:
    image = store.snapshot(7, 2, api.ConfState(voters=[1]))
    return b"".join(write_backup(image.serialised(), PASSPHRASE))


def read(data: bytes, passphrase: str = PASSPHRASE, portion: int = 1 << 16) -> backup.Backup:
    reader = BackupReader(passphrase, io.BytesIO())
    for start in range(0, len(data), portion):
        reader.feed(data[start : start + portion])
    return reader.finish()


def test_backup_round_trips_with_any_chunk_size(store: Store) -> None:
    data = written(store)
    for portion in (len(data), 65_536, 1_000):
        found = read(data, portion=portion)
        assert [found.store.digest(t) for t in TABLES] == [store.digest(t) for t in TABLES]
        assert found.store.request_result("r") == store.request_result("r")
        assert (found.header.index, found.header.term) == (7, 2)
        assert found.header.store_version == store.store_version


def test_backup_opens_if_its_passphrase_began_with_a_bom(store: Store) -> None:
    image = store.snapshot(7, 2, api.ConfState(voters=[1]))
    data = b"".join(write_backup(image.serialised(), f"\ufeff{PASSPHRASE}"))
    assert read(data).header.index == 7


def test_backup_is_unreadable_without_the_passphrase(store: Store) -> None:
    data = written(store)
    assert b"PRIVATE KEY" not in data
    assert b"SWMTKN" not in data
    with pytest.raises(BackupError, match="The password is wrong"):
        read(data, PASSPHRASE + " ")


def test_two_backups_share_no_key(store: Store) -> None:
    assert written(store)[:48] != written(store)[:48]


def test_each_wrong_byte_is_found(store: Store) -> None:
    data = written(store)
    rng = random.Random(5)
    # Test only a few positions, because each one derives the key again.
    anywhere = (rng.randrange(len(data)) for _ in range(15))
    places = {*range(20), *range(20, 60, 5), len(data) - 1, *anywhere}
    for place in places:
        changed = bytearray(data)
        changed[place] ^= 1 << rng.randrange(8)
        with pytest.raises(BackupError) as caught:
            read(bytes(changed))
        said = str(caught.value)
        assert "\n" not in said
        assert re.search(r"damaged at byte \d+|not a backup|newer swarmd", said), said


def test_any_truncation_is_detected(store: Store) -> None:
    data = written(store)
    for end in (0, 7, 20, 48, 60, len(data) // 2, len(data) - 1):
        with pytest.raises(BackupError, match="incomplete"):
            read(data[:end])
    with pytest.raises(BackupError, match="after its end"):
        read(data + b"\0")


def test_dropped_or_swapped_frames_are_detected(store: Store) -> None:
    image = store.snapshot(7, 2, api.ConfState())
    header, *frames = write_backup(image.serialised(), PASSPHRASE)
    assert len(frames) > 3
    for wrong in (
        [frames[0], *frames[2:]],
        [frames[0], frames[2], frames[1], *frames[3:]],
        [*frames[:-2], frames[-1]],
    ):
        with pytest.raises(BackupError, match="changed or moved"):
            read(header + b"".join(wrong))


def test_newer_format_error_has_a_hint(store: Store) -> None:
    data = bytearray(written(store))
    data[8] = 2
    with pytest.raises(BackupError, match="newer swarmd"):
        read(bytes(data))
    later = [api.SnapshotPiece(header=api.SnapshotHeader(format=9)).SerializeToString()]
    with pytest.raises(BackupError, match="A newer swarmd has written this snapshot"):
        read(b"".join(write_backup(later, PASSPHRASE)))


def test_backup_of_an_older_release_names_the_page() -> None:
    header = api.SnapshotHeader(format=FORMAT, feature_level=FEATURE_LEVEL_MIN - 1)
    older = [api.SnapshotPiece(header=header).SerializeToString()]
    with pytest.raises(BackupError, match="from-an-older-release"):
        read(b"".join(write_backup(older, PASSPHRASE)))


def test_a_header_that_asks_for_all_memory_is_refused(store: Store) -> None:
    import struct
    import zlib

    data = bytearray(written(store))
    data[9] = 40
    data[32:36] = struct.pack("<I", zlib.crc32(data[:32]))
    with pytest.raises(BackupError, match="its header is not valid"):
        read(bytes(data))


def test_a_short_passphrase_is_refused() -> None:
    check_passphrase("x" * 12)
    with pytest.raises(BackupError, match="The password is too short"):
        check_passphrase("x" * 11)
