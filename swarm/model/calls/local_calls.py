"""The calls of the control API that a worker answers for its own containers.

See docs/design/containers.md.
"""

# A client sends this gRPC header if it accepts an answer that covers only one node.
ACCEPTS_LOCAL = "swarm-accepts-local"
# The agent serves these methods on this socket in its state folder.
CONTROL_SOCKET = "control.sock"
LOCAL_METHODS = (
    "GetTask", "ListTasks", "GetService", "ListServices", "GetNode", "ListNodes", "GetImage",
    "ListImages", "GetNetwork", "ListNetworks", "ListVolumes", "ServiceLogs", "Stats",
    "ListProcesses", "Attach",
)  # fmt: skip
