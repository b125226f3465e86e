"""Base 36 encoding, which Docker uses for ids and join tokens."""

_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
# Each task needs an id, and two digits at a time halve that work.
_PAIRS = [high + low for high in _DIGITS for low in _DIGITS]


def encode(value: int | bytes, width: int) -> str:
    """Encode a number or its big-endian bytes, padded with zeros to `width` digits."""
    number = value if isinstance(value, int) else int.from_bytes(value)
    pairs: list[str] = []
    while number:
        number, pair = divmod(number, len(_PAIRS))
        pairs.append(_PAIRS[pair])
    return "".join(reversed(pairs)).lstrip("0").zfill(width)


def decode(text: str, size: int) -> bytes:
    """Decode base 36 into `size` bytes. Raise ValueError if it is invalid or too large."""
    if not text or not set(text) <= set(_DIGITS):
        raise ValueError("not base 36")
    try:
        return int(text, 36).to_bytes(size)
    except OverflowError as error:
        raise ValueError("too large") from error
