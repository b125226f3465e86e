"""Base 36 encoding, which Docker uses for ids and join tokens."""

_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"


def encode(data: bytes, width: int) -> str:
    """Encode bytes as a big-endian number in base 36, padded with zeros to `width` digits."""
    number = int.from_bytes(data)
    digits: list[str] = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    return "".join(reversed(digits)).rjust(width, "0")


def decode(text: str, size: int) -> bytes:
    """Decode base 36 into `size` bytes. Raise ValueError if it is invalid or too large."""
    if not text or not set(text) <= set(_DIGITS):
        raise ValueError("not base 36")
    try:
        return int(text, 36).to_bytes(size)
    except OverflowError as error:
        raise ValueError("too large") from error
