"""Planted bugs in what the managers make of a node's condition."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import stub
from swarm.manager.core.scheduler import nodes
from swarm.model.nodes.conditions import is_blocked

# This planted bug makes the scheduler place tasks on a node whose disk is full.
stub("full-node-gets-tasks", is_blocked, returns=False, only_in=nodes)
