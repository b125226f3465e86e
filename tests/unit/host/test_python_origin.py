"""A build notices that its system has another Python."""

from pathlib import Path

from swarm.host.python_origin import is_python_replaced


def test_python_is_replaced_once_it_is_not_the_default(tmp_path: Path) -> None:
    assert not is_python_replaced(tmp_path)
    (tmp_path / "python").mkdir()
    old, new, default = (tmp_path / name for name in ("python3.11", "python3.13", "python3"))
    (tmp_path / "python/default").symlink_to(default)
    (tmp_path / "python/original").symlink_to(old)
    old.touch()
    default.symlink_to(old)
    assert not is_python_replaced(tmp_path)

    new.touch()
    default.unlink()
    default.symlink_to(new)
    assert is_python_replaced(tmp_path)
    old.unlink()
    assert is_python_replaced(tmp_path)
