"""The file that holds the key of a manager's log and snapshots."""

from pathlib import Path

from swarm.host.disk import make_folder, write_durably
from swarm.security.encryption import KEY_BYTES, Encrypter, generate_key
from swarm.security.errors import SecurityError
from swarm.security.key_lock import KeyLock

_KEY_FILE = "key"
_KEY_FILE_LINE = "swarm-key-1 "
_KEY_OF_LOG = b"raft/key"


def open_encrypter(raft_folder: Path, lock: KeyLock | None = None) -> Encrypter:
    """Return an encrypter with the key in `raft_folder`, creating the key on first use.

    Raise SecurityError if the key file is damaged, or is missing although a log exists.
    """
    path = raft_folder / _KEY_FILE
    if path.exists():
        return Encrypter(*_read_keys(path, lock))
    if any(path for name in ("wal", "snapshots") for path in (raft_folder / name).glob("*")):
        raise SecurityError(
            f"The key file {path} is missing. Restore it, or {_lost_key_hint(raft_folder)}."
        )
    make_folder(raft_folder)
    key = generate_key()
    content = f"{_KEY_FILE_LINE}{key.hex()}\n".encode()
    write_durably(path, lock.protect(content, _KEY_OF_LOG) if lock else content, 0o600)
    return Encrypter(key)


def rewrite_key(raft_folder: Path, lock: KeyLock) -> None:
    """Rewrite the log's key file, if there is one, after autolock was turned on or off."""
    path = raft_folder / _KEY_FILE
    if path.exists():
        content = lock.reveal(path.read_bytes(), _KEY_OF_LOG)
        write_durably(path, lock.protect(content, _KEY_OF_LOG), 0o600)


def _lost_key_hint(raft_folder: Path) -> str:
    """Return recovery advice for when the Raft log's encryption key is lost."""
    return (
        f"move {raft_folder} away, start swarmd again, and run `swarmctl node demote` and "
        "`swarmctl node promote` for this node on another manager"
    )


def _read_keys(path: Path, lock: KeyLock | None) -> list[bytes]:
    """Read a key file, which has one key per line with the current key first."""
    keys: list[bytes] = []
    content = path.read_bytes()
    if lock is not None:
        content = lock.reveal(content, _KEY_OF_LOG)
    for line in content.decode("ascii", errors="replace").splitlines():
        try:
            key = bytes.fromhex(line.removeprefix(_KEY_FILE_LINE))
        except ValueError:
            key = b""
        if not line.startswith(_KEY_FILE_LINE) or len(key) != KEY_BYTES:
            raise SecurityError(
                f"The key file {path} is damaged. Restore it, or {_lost_key_hint(path.parent)}."
            )
        keys.append(key)
    if not keys:
        raise SecurityError(
            f"The key file {path} is empty. Restore it, or {_lost_key_hint(path.parent)}."
        )
    return keys
