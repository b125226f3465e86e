"""A manager's keys at rest under lock, as `swarm update --autolock` has it.

Its TLS key and the key of its log are sealed with a key of the machine's own. That one is in
DIR/autolock, sealed with the swarm's unlock key, which is on no manager's disk in the clear: who
starts a manager gives it, and until then the manager is out. So another unlock key is one file
renamed, and no crash leaves files that need two of them.
"""

import base64
import binascii
import os
from collections.abc import Callable
from pathlib import Path

from swarm.daemon.disk import REAL_DISK, Disk, fsync_folder, write_durably
from swarm.security.encryption import Encrypter, generate_key
from swarm.security.errors import SecurityError

_UNLOCK_KEY_PREFIX = "SWMKEY-1-"
_UNLOCK_KEY_BYTES = 32
_SEALED = b"swarm-locked-1 "
_OWN_KEY = b"autolock"


def generate_unlock_key() -> str:
    """As Docker Swarm writes them: SWMKEY-1- and 256 random bits in base 64."""
    return _UNLOCK_KEY_PREFIX + base64.b64encode(os.urandom(_UNLOCK_KEY_BYTES)).decode().rstrip("=")


class KeyLock:
    """Of the state folder `folder`. Without a lock, `protect` and `reveal` change nothing."""

    def __init__(self, folder: Path, disk: Disk = REAL_DISK) -> None:
        self._path = folder / "autolock"
        self._disk = disk
        # Known once it is unlocked: the machine's own key, and what seals with it.
        self._own_key = b""
        self._sealer: Encrypter | None = None
        self._unlock_key = ""
        # Whether all that `protect` is for was written since there is a lock.
        self._all_sealed = False

    @property
    def is_locked(self) -> bool:
        """Somebody has to give the unlock key before anything here can be read."""
        return not self._own_key and self._path.exists()

    def uses_key(self, unlock_key: str) -> bool:
        """Whether all is as `change` to that key would make it."""
        return unlock_key == self._unlock_key and (self._all_sealed or not unlock_key)

    def unlock(self, unlock_key: str) -> None:
        """SecurityError: it is not the key."""
        try:
            own_key = _encrypter_of(unlock_key).open(self._path.read_bytes(), _OWN_KEY)
        except SecurityError:
            raise SecurityError("swarm could not be unlocked: invalid key provided") from None
        self._own_key, self._sealer = own_key, Encrypter(own_key)
        self._unlock_key, self._all_sealed = unlock_key.strip(), True

    def lock(self) -> None:
        """As after a start."""
        self._own_key, self._sealer = b"", None
        self._unlock_key, self._all_sealed = "", False

    def change_key(self, unlock_key: str, rewrite: Callable[[], None]) -> None:
        """It opens with this key from now on; "": there is no lock any more. `rewrite` writes anew
        what `protect` is for. After a disk error: ask again."""
        if not unlock_key:
            self._sealer, self._all_sealed = None, False
            rewrite()
            self.remove_lock()
            return
        own_key = self._own_key or generate_key()
        sealed = _encrypter_of(unlock_key).seal(own_key, _OWN_KEY)
        write_durably(self._path, sealed, 0o600, self._disk)
        self._own_key, self._sealer = own_key, Encrypter(own_key)
        if not self._all_sealed:
            rewrite()
            self._all_sealed = True
        self._unlock_key = unlock_key

    def remove_lock(self) -> None:
        """There is no lock any more."""
        if self._path.exists():
            self._path.unlink()
            fsync_folder(self._path.parent, self._disk)
        self.lock()

    def protect(self, content: bytes, what: bytes) -> bytes:
        """As it is to be written; `what` it is has to be said again to `reveal` it."""
        if self._sealer is None:
            return content
        return _SEALED + base64.b64encode(self._sealer.seal(content, what)) + b"\n"

    def reveal(self, content: bytes, what: bytes) -> bytes:
        """What was written, under lock or not. SecurityError."""
        if not content.startswith(_SEALED):
            # Putting the lock on was cut off.
            self._all_sealed = False
            return content
        if not self._own_key:
            raise SecurityError("It is locked. Unlock it with `swarmctl swarm unlock`.")
        try:
            sealed = base64.b64decode(content.removeprefix(_SEALED))
        except binascii.Error:
            raise SecurityError("its encrypted text is damaged") from None
        return Encrypter(self._own_key).open(sealed, what)


def _encrypter_of(unlock_key: str) -> Encrypter:
    text = unlock_key.strip().removeprefix(_UNLOCK_KEY_PREFIX)
    try:
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except (binascii.Error, ValueError):
        key = b""
    if len(key) != _UNLOCK_KEY_BYTES:
        raise SecurityError("this is not an unlock key")
    return Encrypter(key)
