"""Finds out whether the system has replaced the Python that this build was made for."""

import sys
from pathlib import Path


def is_python_replaced(build: Path = Path(sys.prefix)) -> bool:
    """Compare the links of deploy/environment.py. Only a build of install.sh has them."""
    default, original = build / "python" / "default", build / "python" / "original"
    try:
        return not default.samefile(original)
    except OSError:
        return original.is_symlink()
