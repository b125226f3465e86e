"""Loads a module when a command first uses it, on Python 3.15 and later (PEP 810).

See docs/design/containers.md. The file that imports a module must not rely on its side effects.
"""

import sys

# Every daily command uses a small part of these packages. Other libraries keep their usual order.
# The standard library has lazy imports of its own, which a filter without it would make eager.
_LAZY_IMPORTERS = {"swarm", "click", "google", "grpc", *sys.stdlib_module_names}


def enable_lazy_imports() -> None:
    """Defer the top-level imports of all modules that are loaded from now on."""
    if sys.version_info >= (3, 15):
        sys.set_lazy_imports_filter(_may_defer)
        sys.set_lazy_imports("all")


def _may_defer(importer: str | None, _imported: str, _names: object) -> bool:
    # Generated messages import other files only to register them with protobuf.
    if importer is None or importer.endswith("_pb2"):
        return False
    return importer.partition(".")[0] in _LAZY_IMPORTERS
