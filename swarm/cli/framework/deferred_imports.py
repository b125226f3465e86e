"""Defers the import of modules that our dependencies import eagerly but most commands never use.

`importlib.util.LazyLoader` doesn't help, because an `import` statement for a lazy module is enough
to load it.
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
    """Register a lazy proxy in `sys.modules` for each rarely used module not yet imported."""
    for name in _RARELY_USED:
        if name not in sys.modules:
            sys.modules[name] = _StandIn(name)


class _StandIn(ModuleType):
    """A proxy that imports the real module on first attribute access and delegates to it."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._lock = threading.Lock()

    def __getattr__(self, attribute: str) -> object:
        with self._lock:
            if sys.modules.get(self.__name__) is self:
                del sys.modules[self.__name__]
        return getattr(importlib.import_module(self.__name__), attribute)
