"""Measures the tasks of autoscaled services when the leader's core asks for it."""

from contextlib import aclosing

from swarm.manager.agents import Usages
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev


async def sample_load(usages: Usages, request: fx.MeasureLoad) -> ev.LoadMeasured:
    """Ask each node once. The tasks of a node that doesn't answer are left out."""
    tasks = [task for of_service in request.tasks_by_service.values() for task in of_service]
    async with aclosing(usages.follow(lambda: tasks)) as samples:
        return ev.LoadMeasured(request.tasks_by_service, await anext(samples))
