"""Postpones imports that libraries make at once, but that most commands never use.

Python's own LazyLoader can't do this, because an `import` statement already loads its modules.
"""

from __future__ import annotations

import importlib
import sys
import threading
from types import ModuleType

_RARELY_USED = (
    # protobuf imports its pure Python implementation even if it uses the compiled one. This takes
    # 8 ms, and each of the others takes 1 to 2 ms.
    "google.protobuf.internal.python_message",
    "ast", "csv", "difflib", "ipaddress", "json", "shlex", "textwrap", "tokenize",
)  # fmt: skip


def defer_imports() -> None:
    """Make `import` return stand-ins for the rarely used modules that aren't imported yet."""
    for name in _RARELY_USED:
        if name not in sys.modules:
            sys.modules[name] = _StandIn(name)


class _StandIn(ModuleType):
    """Imports the real module when an attribute is read, and passes on its attributes."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._lock = threading.Lock()

    def __getattr__(self, attribute: str) -> object:
        with self._lock:
            if sys.modules.get(self.__name__) is self:
                del sys.modules[self.__name__]
        return getattr(importlib.import_module(self.__name__), attribute)
