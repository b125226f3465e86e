"""Run a whole cluster on one machine, with one daemon per node, for `swarmctl local`."""

import os

# Starting a process with its own group ID uses fork. gRPC's fork handlers abort the child if
# another thread is in a call, and they aren't needed before an exec. This setting disables them and
# must be made before gRPC is imported.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"
