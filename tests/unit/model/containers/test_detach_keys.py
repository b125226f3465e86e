"""The key sequence that detaches a user never reaches the container."""

import pytest

from swarm.model.containers.detach_keys import DETACH_KEYS, DetachKeys
from swarm.model.docker.json_values import ApiError


def test_only_detach_keys_are_filtered_from_input() -> None:
    keys = DetachKeys(DETACH_KEYS)
    assert keys.feed(b"ab\x11") == (b"ab\x11", False)
    assert keys.feed(b"\x10") == (b"", False)
    assert keys.feed(b"\x10c") == (b"\x10\x10c", False)
    assert keys.feed(b"d\x10") == (b"d", False)
    assert keys.feed(b"\x11rest") == (b"", True)


def test_keys_are_found_after_a_false_start() -> None:
    keys = DetachKeys("a,a,b")
    assert keys.feed(b"xaaa") == (b"xa", False)
    assert keys.feed(b"ab") == (b"a", True)


def test_other_keys_and_none() -> None:
    assert DetachKeys("a,ctrl-a").feed(b"xa\x01") == (b"x", True)
    assert DetachKeys("ctrl-@").feed(b"\0") == (b"", True)
    assert DetachKeys("").feed(b"\x10\x11") == (b"\x10\x11", False)
    for wrong in ("ctrl-", "ctrl-ab", "ctrl-P", "ab", "ctrl-p,"):
        with pytest.raises(ApiError, match="invalid detach keys"):
            DetachKeys(wrong)
