"""Defers the import of modules that are imported eagerly although most commands never use them.

Only `import pathlib` is deferred. `from pathlib import Path` loads the real module immediately.

`importlib.util.LazyLoader` doesn't help, because an `import` statement for a lazy module is enough
to load it.
"""

from __future__ import annotations

import importlib
import os
import sys
import threading
from types import ModuleType

_RARELY_USED = (
    # protobuf imports its pure Python implementation even if it uses the compiled one. This takes
    # 8 ms. `inspect` takes 5 ms, and each of the others takes up to 2 ms.
    "google.protobuf.internal.python_message",
    "google.protobuf.descriptor_database", "google.protobuf.text_encoding",
    "ast", "base64", "binascii", "calendar", "csv", "difflib", "gettext", "inspect", "ipaddress",
    "json", "pathlib", "platform", "shlex", "textwrap", "tokenize",
)  # fmt: skip


def _clean_doc(text: str) -> str:
    """Return the same as `inspect.cleandoc`, without importing `inspect` if `text` is clean."""
    if all(line and line[0] != " " and line.isprintable() for line in text.split("\n")):
        return text
    return _import_real("inspect").cleandoc(text)


def _translate(text: str) -> str:
    return text  # swarmctl has no translations


def _translate_plural(singular: str, plural: str, count: int) -> str:
    return singular if count == 1 else plural


# click calls these functions in every command, which would import their modules after all. So
# `_StandIn` offers these small replacements. `platform.system` is called when click imports `uuid`.
_SHORTCUTS: dict[str, dict[str, object]] = {
    "gettext": {"gettext": _translate, "ngettext": _translate_plural},
    "inspect": {"cleandoc": _clean_doc},
    "platform": {"system": lambda: os.uname().sysname},
}
_lock = threading.RLock()


def defer_imports() -> None:
    """Register a lazy proxy in `sys.modules` for each rarely used module not yet imported."""
    for name in _RARELY_USED:
        if name not in sys.modules:
            sys.modules[name] = _StandIn(name)
            vars(sys.modules[name]).update(_SHORTCUTS.get(name, {}))


class _StandIn(ModuleType):
    """A proxy that imports the real module on first attribute access and delegates to it."""

    def __getattr__(self, attribute: str) -> object:
        # `from gettext import gettext` looks for `__path__`, to see if the module is a package.
        if attribute == "__path__" and self.__name__ in _SHORTCUTS:
            raise AttributeError(attribute)
        return getattr(_import_real(self.__name__), attribute)


def _import_real(name: str) -> ModuleType:
    with _lock:
        if isinstance(sys.modules.get(name), _StandIn):
            del sys.modules[name]
    return importlib.import_module(name)
