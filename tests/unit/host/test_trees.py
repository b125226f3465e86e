"""Tests for measuring folders."""

from pathlib import Path

from swarm.host.trees import tree_bytes


def test_file_with_hard_links_counts_once(tmp_path: Path) -> None:
    """An image of busybox has hundreds of links to one program."""
    (tmp_path / "busybox").write_bytes(b"x" * 100_000)
    size_bytes = tree_bytes(tmp_path)
    (tmp_path / "sh").hardlink_to(tmp_path / "busybox")
    assert tree_bytes(tmp_path) == size_bytes
    assert tree_bytes(tmp_path, count_links=True) == 2 * size_bytes
