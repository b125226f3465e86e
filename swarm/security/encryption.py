"""Encryption at rest for the log, snapshots and backups.

AES-256-GCM breaks if a nonce is reused with the same key, and a manager encrypts millions of
records. Random 96-bit nonces are safe for only 2^32 messages (NIST SP 800-38D, 8.3). A counter
would have to survive crashes and cloned machines. Instead, we derive a subkey with HKDF from a
random 128-bit salt, at each start and after every 2^24 messages. The chance of a repeated nonce is
then 2^-49 per salt, and no state has to be stored.

A sealed message consists of version (1 byte), key id (4), salt (16), nonce (12), ciphertext and tag
(16). The header is authenticated too.
"""

import os
from collections.abc import Callable
from functools import lru_cache

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from swarm.security.errors import SecurityError, WrongKeyError

_VERSION = 1
KEY_BYTES = 32
_KEY_ID_BYTES = 4
_SALT_BYTES = 16
_NONCE_BYTES = 12
_TAG_BYTES = 16
_PREFIX_BYTES = 1 + _KEY_ID_BYTES + _SALT_BYTES
_HEADER_BYTES = _PREFIX_BYTES + _NONCE_BYTES
_SEALS_PER_SALT = 1 << 24


def generate_key() -> bytes:
    """Return a random 256-bit key."""
    return os.urandom(KEY_BYTES)


class Encrypter:
    """A thread-safe cipher that encrypts with the current key.

    It can decrypt data that was encrypted with any of its keys.
    """

    overhead = _HEADER_BYTES + _TAG_BYTES

    def __init__(
        self, key: bytes, *older: bytes, random_bytes: Callable[[int], bytes] = os.urandom
    ) -> None:
        self._key = key
        self._random_bytes = random_bytes
        self._keys = {key_id_of(each): each for each in (key, *older)}
        self._cipher_of = lru_cache(maxsize=64)(self._derive_cipher)
        self._renew_salt()

    def seal(self, plaintext: bytes, aad: bytes = b"") -> bytes:
        """Encrypt and authenticate the plaintext.

        `aad` isn't stored and must be passed to `open` again. Use it to bind the data to its
        location, so that an attacker can't move it.
        """
        # No lock is needed. A race only makes a subkey encrypt a few extra messages, which is safe.
        self._seals_left -= 1
        if self._seals_left <= 0:
            self._renew_salt()
        prefix, cipher = self._current
        nonce = self._random_bytes(_NONCE_BYTES)
        return b"".join((prefix, nonce, cipher.encrypt(nonce, plaintext, prefix + aad)))

    def open(self, sealed: bytes, aad: bytes = b"") -> bytes:
        """Decrypt and authenticate a sealed message.

        Raise WrongKeyError for an unknown key or format, and SecurityError if the data was
        modified, moved or truncated.
        """
        if len(sealed) < self.overhead:
            raise SecurityError("the encrypted data is incomplete")
        if sealed[0] != _VERSION:
            raise WrongKeyError(f"A newer swarmd has encrypted it (format {sealed[0]}).")
        prefix = bytes(sealed[:_PREFIX_BYTES])
        cipher = self._cipher_of(prefix)
        try:
            return cipher.decrypt(
                bytes(sealed[_PREFIX_BYTES:_HEADER_BYTES]),
                memoryview(sealed)[_HEADER_BYTES:],
                prefix + aad,
            )
        except InvalidTag:
            raise SecurityError("the encrypted data was changed or moved") from None

    def _renew_salt(self) -> None:
        prefix = bytes((_VERSION,)) + key_id_of(self._key) + self._random_bytes(_SALT_BYTES)
        self._current = (prefix, self._cipher_of(prefix))
        self._seals_left = _SEALS_PER_SALT

    def _derive_cipher(self, prefix: bytes) -> AESGCM:
        key_id = prefix[1 : 1 + _KEY_ID_BYTES]
        key = self._keys.get(key_id)
        if key is None:
            raise WrongKeyError(
                f"This was encrypted with the key {key_id.hex()}, but this manager has "
                f"{', '.join(sorted(each.hex() for each in self._keys))}. Restore the "
                "right key file."
            )
        return AESGCM(_derive_key(key, prefix[1 + _KEY_ID_BYTES :], b"swarm seal", KEY_BYTES))


def key_id_of(key: bytes) -> bytes:
    """Return a 4-byte id that identifies a key without revealing it."""
    if len(key) != KEY_BYTES:
        raise ValueError(f"an encryption key must have {KEY_BYTES} bytes, not {len(key)}")
    return _derive_key(key, None, b"swarm key id", _KEY_ID_BYTES)


def _derive_key(key: bytes, salt: bytes | None, info: bytes, length: int) -> bytes:
    return HKDF(hashes.SHA256(), length, salt, info).derive(key)
