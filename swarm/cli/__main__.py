"""The entry point of `swarmctl` and `python -m swarm.cli`.

If the user presses Ctrl-C while modules are still loading, the process exits without a traceback.
"""

from __future__ import annotations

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


def main(argv: Sequence[str] | None = None) -> int:
    from swarm.cli.main import main as swarmctl

    signal.signal(signal.SIGINT, _CAUGHT)
    return swarmctl(argv)


if __name__ == "__main__":
    sys.exit(main())
