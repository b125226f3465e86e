"""Planted bugs in the ingress table, which routes published ports to tasks."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant
from swarm import api
from swarm.manager.core.dispatcher.routes import RouteTable
from swarm.model.services.tasks import runs_as_desired


@mutant(RouteTable._describe_task)
def stopping_task_keeps_hostname(real: Real, self: RouteTable, task: api.Task) -> object:
    """Plant a bug in which agents don't learn that a starting task was told to stop."""
    row: api.IngressBackend | None = real(self, task)
    if row is not None and task.status.state < api.TASK_STATE_RUNNING:
        row.desired_state = min(row.desired_state, api.TASK_STATE_RUNNING)
    return row


@mutant(RouteTable._is_ready)
def unhealthy_task_gets_connections(real: Real, self: RouteTable, task: api.Task) -> bool:
    """Plant a bug that balances among all running tasks, although only some are healthy."""
    return runs_as_desired(task)
