"""The entry point of `swarmctl` and `python -m swarm.cli`.

If the user presses Ctrl-C while modules are still loading, the process exits without a traceback.
Most commands spend nearly all their time starting and exiting, so this module shortens both.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Sequence

from swarm.cli.framework.lazy_imports import enable_lazy_imports

# gRPC reads these settings when it is imported.
# Hide its log lines about failed handshakes.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
# We fork only to start programs, and gRPC's fork handlers can abort the child during a call.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"


# Importing modules leaves no garbage, so this threshold is high enough that the garbage collector
# doesn't run during imports.
_ALLOCATIONS_PER_COLLECTION = 100_000
# The module that has swarmctl's other exit codes may not be loaded yet when Ctrl-C arrives.
_EXIT_INTERRUPTED = 130


def main(argv: Sequence[str] | None = None) -> int:
    if sys.platform == "win32":
        sys.exit("On Windows, install and run swarmctl in WSL, which `wsl --install` sets up.")
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
    enable_lazy_imports()
    try:
        from swarm.cli.main import main as swarmctl

        exit_code = swarmctl(argv)
    except KeyboardInterrupt:
        return _EXIT_INTERRUPTED
    gc.freeze()  # Freezing avoids several full garbage collections when the interpreter exits.
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
