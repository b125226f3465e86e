"""Tests for sizes and CPU shares in Docker's notation."""

from __future__ import annotations

import pytest

from swarm.model.quantities import (
    bytes_size,
    format_cpus,
    human_size,
    parse_bytes,
    parse_cpus,
    quota_to_nano_cpus,
)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("512m", 512 << 20),
        ("1.5g", 3 << 29),
        ("64KiB", 64 << 10),
        ("64 kb", 64 << 10),
        ("100", 100),
        ("100B", 100),
        ("1T", 1 << 40),
        ("0", 0),
    ],
)
def test_sizes(text: str, size: int) -> None:
    assert parse_bytes(text) == size


@pytest.mark.parametrize(
    "text", ["", "x", "1ib", "1.2.3m", "-1m", "1m2", "m", "9" * 90, "9999999p"]
)
def test_bad_sizes(text: str) -> None:
    with pytest.raises(ValueError) as caught:
        parse_bytes(text)
    assert str(caught.value) == f"invalid size: '{text}'"


def test_sizes_in_words() -> None:
    assert bytes_size(3 << 29) == "1.5GiB"
    assert bytes_size(1023) == "1023B"
    assert human_size(2_746_000) == "2.746MB"
    assert human_size(0) == "0B"


@pytest.mark.parametrize(
    ("text", "nano", "formatted"),
    [
        ("0.5", 500_000_000, "0.5"),
        ("2", 2_000_000_000, "2"),
        ("1/4", 250_000_000, "0.25"),
        ("1e-3", 1_000_000, "0.001"),
        ("-1", -1_000_000_000, "-1"),
    ],
)
def test_cpus(text: str, nano: int, formatted: str) -> None:
    assert parse_cpus(text) == nano
    assert format_cpus(nano) == formatted


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("abc", "failed to parse abc as a rational number"),
        ("1/0", "failed to parse 1/0 as a rational number"),
        ("0.0000000001", "value is too precise"),
        ("10000000000", "failed to parse 10000000000: value out of range"),
    ],
)
def test_bad_cpus(text: str, message: str) -> None:
    with pytest.raises(ValueError) as caught:
        parse_cpus(text)
    assert str(caught.value) == message


def test_tiny_limit_never_becomes_no_limit() -> None:
    with pytest.raises(ValueError, match="less than a byte"):
        parse_bytes("0.5")
    assert parse_bytes("0.0g") == 0
    assert [quota_to_nano_cpus(quota, 10**10) for quota in (1, 0, -1)] == [1, 0, 0]
