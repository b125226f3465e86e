"""Parse and format sizes and CPU shares, with the notation and the errors of Docker's client."""

import re

NANO_CPUS = 1_000_000_000
"""The number of nano-CPUs in one CPU."""

INT64_MAX = 2**63 - 1
LONGEST_NUMBER = 64
_SIZE = r"([0-9]+(?:\.[0-9]+)?) ?(?:([kmgtp])(?:i?b)?|b)?"
_SIZE_PREFIXES = "kmgtp"
_BINARY_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB", "ZiB", "YiB")
_DECIMAL_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB", "ZB", "YB")
_RATIONAL = r"[+-]?([0-9]+/[0-9]+|([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,4})?)"


def parse_bytes(text: str) -> int:
    """Parse a size in binary units, such as "512m" or "64KiB" (go-units RAMInBytes)."""
    from fractions import Fraction  # This is slow to import, and most commands don't need it.

    match = re.fullmatch(_SIZE, text, re.IGNORECASE | re.ASCII)
    if match is None or len(text) > LONGEST_NUMBER:
        raise ValueError(f"invalid size: '{text}'")
    number, prefix = match[1], (match[2] or "").lower()
    scale = 1024 ** (_SIZE_PREFIXES.index(prefix) + 1) if prefix else 1
    exact = Fraction(number) * scale
    if 0 < exact < 1:
        # It would become 0, which often means "no limit".
        raise ValueError(f"invalid size: '{text}' is less than a byte. Add a unit, as in 0.5g")
    size = int(exact)
    if size > INT64_MAX:
        raise ValueError(f"invalid size: '{text}'")
    return size


def bytes_size(size: float) -> str:
    """Format a size in binary units, such as "1.5GiB" (go-units BytesSize)."""
    return _format_size(size, 1024, _BINARY_UNITS)


def human_size(size: float, digits: int = 4) -> str:
    """Format a size in decimal units, such as "1.5GB" (go-units HumanSizeWithPrecision)."""
    return _format_size(size, 1000, _DECIMAL_UNITS, digits)


def quota_to_nano_cpus(quota_us: int, period_us: int) -> int:
    """Convert a CPU quota. A quota of 0 or -1 means no limit, and a period of 0 means 100 ms."""
    return max(quota_us * NANO_CPUS // (period_us or 100_000), 1) if quota_us > 0 else 0


def parse_cpus(text: str) -> int:
    """Parse a CPU count such as "0.5" or "1/4" into nano-CPUs (docker/cli opts.ParseCPUs)."""
    from fractions import Fraction  # This is slow to import, and most commands don't need it.

    if len(text) > LONGEST_NUMBER or not re.fullmatch(_RATIONAL, text):
        raise ValueError(f"failed to parse {text} as a rational number")
    try:
        nano = Fraction(text) * NANO_CPUS
    except ZeroDivisionError as error:
        raise ValueError(f"failed to parse {text} as a rational number") from error
    if nano.denominator != 1:
        raise ValueError("value is too precise")
    if abs(nano.numerator) > INT64_MAX:
        raise ValueError(f"failed to parse {text}: value out of range")
    return nano.numerator


def format_cpus(nano_cpus: int) -> str:
    """Format nano-CPUs as a CPU count without trailing zeros, such as "0.5"."""
    sign, nano = ("-", -nano_cpus) if nano_cpus < 0 else ("", nano_cpus)
    return f"{sign}{with_fraction(nano, NANO_CPUS)}"


def with_fraction(value: int, scale: int) -> str:
    """Format `value / scale` exactly and without trailing zeros. `scale` is a power of ten."""
    whole, fraction = divmod(value, scale)
    if not fraction:
        return str(whole)
    digits = len(str(scale)) - 1
    return f"{whole}.{fraction:0{digits}d}".rstrip("0")


def _format_size(size: float, base: int, units: tuple[str, ...], digits: int = 4) -> str:
    exponent = 0
    while size >= base and exponent < len(units) - 1:
        size /= base
        exponent += 1
    return f"{size:.{digits}g}{units[exponent]}"
