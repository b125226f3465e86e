"""The key sequence that detaches a user from a container, as in `--detach-keys`."""

from __future__ import annotations

from swarm.model.docker.json_values import ApiError

DETACH_KEYS = "ctrl-p,ctrl-q"
# Each character's index is its control code. For example, Ctrl-A sends byte 1.
_CONTROL = "@abcdefghijklmnopqrstuvwxyz[\\]^_"


class DetachKeys:
    """Detects the detach key sequence in typed input and withholds it from the container."""

    def __init__(self, text: str) -> None:
        """Parse a key sequence such as "ctrl-p,ctrl-q". Raise ApiError if it is invalid."""
        self._keys = bytes(_parse_key(name, text) for name in text.split(",")) if text else b""
        self._matched = b""

    def feed(self, typed: bytes) -> tuple[bytes, bool]:
        """Return the bytes to forward to the container, and whether the user detached."""
        if not self._keys:
            return typed, False
        passed, found, _ = (self._matched + typed).partition(self._keys)
        self._matched = b"" if found else self._keys
        while not passed.endswith(self._matched):
            self._matched = self._matched[:-1]
        return passed.removesuffix(self._matched), bool(found)


def _parse_key(name: str, text: str) -> int:
    if len(name) == 1 and name.isascii():
        return ord(name)
    control = name.removeprefix("ctrl-")
    if name.startswith("ctrl-") and len(control) == 1 and control in _CONTROL:
        return _CONTROL.index(control)
    raise ApiError(
        f"invalid detach keys ({text}) provided: write letters and ctrl-LETTER with commas between"
    )
