"""Tests for encryption at rest."""

import pytest

from swarm.security import encryption
from swarm.security.encryption import Encrypter, generate_key
from swarm.security.errors import SecurityError, WrongKeyError


def test_sealed_data_can_be_opened() -> None:
    encrypter = Encrypter(generate_key())
    for plaintext in (b"", b"x", b"y" * 100_000):
        sealed = encrypter.seal(plaintext, b"place")
        assert len(sealed) == len(plaintext) + Encrypter.overhead
        assert encrypter.open(sealed, b"place") == plaintext


def test_another_process_with_the_key_can_decrypt() -> None:
    key = generate_key()
    sealed = Encrypter(key).seal(b"text", b"place")
    assert Encrypter(key).open(sealed, b"place") == b"text"


def test_every_bit_and_the_place_are_authenticated() -> None:
    encrypter = Encrypter(generate_key())
    sealed = encrypter.seal(b"text", b"place")
    for position in range(len(sealed)):
        changed = bytearray(sealed)
        changed[position] ^= 0x10
        with pytest.raises(SecurityError):
            encrypter.open(bytes(changed), b"place")
    with pytest.raises(SecurityError, match="changed or moved"):
        encrypter.open(sealed, b"elsewhere")
    for length in range(len(sealed)):
        with pytest.raises(SecurityError):
            encrypter.open(sealed[:length], b"place")


def test_wrong_key_is_distinguished_from_damage() -> None:
    sealed = Encrypter(generate_key()).seal(b"text")
    with pytest.raises(WrongKeyError, match="This was encrypted with the key"):
        Encrypter(generate_key()).open(sealed)
    with pytest.raises(WrongKeyError, match="A newer swarmd has encrypted it"):
        Encrypter(generate_key()).open(b"\x02" + sealed[1:])


def test_an_older_key_still_opens() -> None:
    old, new = generate_key(), generate_key()
    sealed = Encrypter(old).seal(b"text")
    both = Encrypter(new, old)
    assert both.open(sealed) == b"text"
    assert Encrypter(new).open(both.seal(b"next")) == b"next"


def test_no_salt_and_nonce_are_used_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_SEALS_PER_SALT", 10)
    key = generate_key()
    sealed = [Encrypter(key).seal(b"text") for _ in range(20)]
    encrypter = Encrypter(key)
    sealed += [encrypter.seal(b"text") for _ in range(95)]
    prefixes = [text[:33] for text in sealed]
    assert len(set(prefixes)) == len(prefixes)
    # A long-running process must change its salt regularly.
    assert len({text[:21] for text in sealed}) == 20 + 10
    assert all(encrypter.open(text) == b"text" for text in sealed)
