"""Planted bugs that leave a container's start, stop or kill half done, or lose its files."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import containers as transitions
from swarm.manager.core.validate import containers as requests
from swarm.model.containers import Container, is_container
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core import task as agent_task

# With this planted bug, a stop only sends the signal, so the restart policy starts the container.
stub("stop-only-signals", transitions.scale_to_zero, returns=None, only_in=requests)

# With this planted bug, a container that can't start keeps trying and keeps its ports.
stub("failed-start-stays", transitions._start_error, returns="")

# This planted bug takes the port from a running container when another one starts.
stub("start-takes-used-port", vars(Container)["stays_stopped"], returns=True)


@mutant(requests.kill)
def killed_container_restarts(real: Real, *args: Any) -> api.Transaction:
    """Plant a bug that sends the stop signal, but doesn't record it in the service."""
    transaction: api.Transaction = real(*args)
    for change in transaction.changes:
        if change.replace.service.transition:
            change.replace.service.ClearField("transition")
    return transaction


# With this planted bug, a full disk costs a stopped container its files.
stub("cleanup-takes-containers", is_container, returns=False, only_in=agent_task)
