"""The entry point of `swarmctl` and `python -m swarm.cli`.

If the user presses Ctrl-C while modules are still loading, the process exits without a traceback.
Most commands spend nearly all their time starting and exiting, so this module shortens both.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Sequence

_CAUGHT = signal.getsignal(signal.SIGINT)
# Shells start background jobs with SIGINT ignored, so only replace Python's default handler.
if _CAUGHT is signal.default_int_handler:
    signal.signal(signal.SIGINT, signal.SIG_DFL)


# Hide gRPC's log lines about failed handshakes. This must be set before gRPC is imported.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")


# Importing modules leaves no garbage, so this threshold is high enough that the garbage collector
# doesn't run during imports.
_ALLOCATIONS_PER_COLLECTION = 100_000


def main(argv: Sequence[str] | None = None) -> int:
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
    from swarm.cli.framework.deferred_imports import defer_imports

    defer_imports()
    from swarm.cli.main import main as swarmctl

    signal.signal(signal.SIGINT, _CAUGHT)
    exit_code = swarmctl(argv)
    gc.freeze()  # Freezing avoids several full garbage collections when the interpreter exits.
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
