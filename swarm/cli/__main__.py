"""The entry point of `swarmctl` and `python -m swarm.cli`.

If the user presses Ctrl-C while modules are still loading, the process exits without a traceback.
Most commands spend nearly all their time starting and exiting, so this module shortens both.
"""

from __future__ import annotations

import gc
import importlib
import os
import signal
import sys
from collections.abc import Sequence
from types import ModuleType

_CAUGHT = signal.getsignal(signal.SIGINT)
# Shells start background jobs with SIGINT ignored, so only replace Python's default handler.
if _CAUGHT is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)


# Hide gRPC's log lines about failed handshakes. This must be set before gRPC is imported.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")


_ALLOCATIONS_PER_COLLECTION = 100_000  # more than a command's imports, which leave no garbage
# protobuf imports its pure Python implementation even if it uses the compiled one.
_RARELY_USED = "google.protobuf.internal.python_message"


def main(argv: Sequence[str] | None = None) -> int:
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
    _defer_import(_RARELY_USED)
    from swarm.cli.main import main as swarmctl

    signal.signal(signal.SIGINT, _CAUGHT)
    exit_code = swarmctl(argv)
    gc.freeze()  # Otherwise Python would search all objects for garbage several times at exit.
    return exit_code


def _defer_import(name: str) -> None:
    """Put a stand-in for a module into `sys.modules`. Using it imports the real module."""

    class StandIn(ModuleType):
        def __getattr__(self, attribute: str) -> object:
            if attribute.startswith("__"):  # The import statement itself asks for some of these.
                raise AttributeError(attribute)
            if sys.modules[name] is self:
                del sys.modules[name]
            return getattr(importlib.import_module(name), attribute)

    sys.modules.setdefault(name, StandIn(name))


if __name__ == "__main__":
    sys.exit(main())
