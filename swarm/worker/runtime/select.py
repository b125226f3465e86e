"""Selects the configured runtime driver, or automatically finds one that works."""

from __future__ import annotations

import pkgutil
from dataclasses import dataclass

from swarm.images.room import is_disk_full_error
from swarm.model.reference import DEMO_NAME
from swarm.model.runtimes import AUTOMATIC_DRIVERS, DRIVERS, RUNTIMES
from swarm.worker.runtime.port import Runtime, RuntimeConfig, RuntimeFailed


@dataclass(frozen=True, slots=True)
class Choice:
    """The selected runtime, with one entry in `reasons` for each runtime that was skipped.

    `stays` is True if no other runtime was tried because this one already has tasks.
    """

    runtime: Runtime
    reasons: list[str]
    version: str = ""
    stays: bool = False


def explain_choice(choice: Choice) -> str:
    """Explain why preferred runtimes were skipped, or return "" if none was.

    An example is "Docker isn't running, so runc runs the containers".
    """
    if not choice.reasons:
        return ""
    why = " and ".join(reason.partition(": ")[2].rstrip(".") for reason in choice.reasons)
    if not choice.runtime.capabilities.runs_containers:
        return f"{why}, so only the built-in image {DEMO_NAME} can run"
    program = choice.version.partition(" ")[0] or choice.runtime.name
    return f"{why}, so {program} runs the containers"


async def choose_runtime(name: str, config: RuntimeConfig, with_tasks: str = "") -> Choice:
    """Return the named runtime, or for "auto" the first one that works.

    `with_tasks` names the runtime that already has tasks on this node. "auto" then tries only that
    one, because any other would report the running tasks as lost. Raise RuntimeFailed if no runtime
    works.
    """
    if name not in RUNTIMES:
        raise RuntimeFailed(f'Unknown runtime "{name}". Use one of {", ".join(RUNTIMES)}.')
    reasons: list[str] = []
    stays = name == "auto" and with_tasks in DRIVERS
    if stays and with_tasks not in AUTOMATIC_DRIVERS:
        raise RuntimeFailed(
            f"This node still has tasks in the {with_tasks} runtime. Start it with `--runtime "
            f"{with_tasks}`, and drain it before you change its runtime."
        )
    for candidate in (with_tasks,) if stays else AUTOMATIC_DRIVERS if name == "auto" else (name,):
        runtime = driver_class(candidate).from_config(config)
        try:
            return Choice(runtime, reasons, await runtime.probe(), stays)
        except RuntimeFailed as error:
            if candidate == with_tasks and is_disk_full_error(str(error)):
                # Only a running agent can remove the task that has filled the disk.
                return Choice(runtime, reasons, stays=stays)
            reasons.append(f"{candidate}: {error}")
        await runtime.close()
    if stays:
        raise RuntimeFailed(
            f"{reasons[0]}. This node still has tasks in it, so repair it, or choose another "
            "runtime with --runtime."
        )
    raise RuntimeFailed("no runtime works on this node: " + "; ".join(reasons))


def driver_class(name: str) -> type[Runtime]:
    return pkgutil.resolve_name(DRIVERS[name])
