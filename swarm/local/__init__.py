"""Run a whole cluster on one machine, with one daemon per node, for `swarmctl local`."""

import os

# Disable gRPC's fork handlers before gRPC is imported. We fork to start daemons, and the handlers
# would abort the child if another thread were in a gRPC call.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"
