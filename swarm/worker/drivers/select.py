"""Selects the configured runtime driver, or automatically finds one that works."""

from __future__ import annotations

import asyncio
import pkgutil
from dataclasses import dataclass
from pathlib import Path

from swarm.images.layout import replace_file
from swarm.images.room import is_disk_full_error
from swarm.model.images.reference import DEMO_NAME
from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.nodes.runtimes import AUTOMATIC_DRIVERS, DRIVERS, RUNTIMES
from swarm.worker.runtime.driver import Runtime, RuntimeConfig, RuntimeFailed

_CHOSEN_FILE = "chosen"
_OCI_VOLUMES = "oci/volumes"
_REMEDY = "Repair this runtime, or choose another one with --runtime."


@dataclass(frozen=True, slots=True)
class Choice:
    """The selected runtime, with the reason for each runtime that was skipped.

    `stays` is True if no other runtime was tried because the node has used this one before.
    """

    runtime: Runtime
    reason_by_skipped: dict[str, str]
    version: str = ""
    stays: bool = False


class ProbeFailed(RuntimeFailed):
    """`reason` is for a reader who knows which runtime was asked for."""

    def __init__(self, message: str, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


def explain_choice(choice: Choice) -> str:
    """Explain why preferred runtimes were skipped, or return "" if none was.

    An example is "Docker isn't running, so runc runs the containers".
    """
    if not choice.reason_by_skipped:
        return ""
    why = " and ".join(reason.rstrip(".") for reason in choice.reason_by_skipped.values())
    if not choice.runtime.capabilities.runs_containers:
        return f"{why}, so only the built-in image {DEMO_NAME} can run"
    program = choice.version.partition(" ")[0] or choice.runtime.name
    return f"{why}, so {program} runs the containers"


async def choose_runtime(name: str, config: RuntimeConfig, kept: str = "") -> Choice:
    """Return the named runtime, or for "auto" the first one that works.

    If `kept` names a runtime, "auto" tries only that one. Any other would find neither the node's
    tasks nor its volumes outside generations. Raise RuntimeFailed if no runtime works.
    """
    if name not in RUNTIMES:
        raise RuntimeFailed(f'Unknown runtime "{name}". Use one of {", ".join(RUNTIMES)}.')
    reasons: dict[str, str] = {}
    stays = name == "auto" and kept in DRIVERS
    if stays and kept not in AUTOMATIC_DRIVERS:
        raise RuntimeFailed(
            f"This node still has tasks in the {kept} runtime. Start it with `--runtime "
            f"{kept}`, and drain it before you change its runtime."
        )
    for candidate in (kept,) if stays else AUTOMATIC_DRIVERS if name == "auto" else (name,):
        runtime = driver_class(candidate).from_config(config)
        try:
            async with asyncio.timeout(HANG_TIMEOUT_S):
                return Choice(runtime, reasons, await runtime.probe(), stays)
        except TimeoutError:
            # The node keeps its choice, so it must not skip a runtime that is only slow.
            await runtime.close()
            reason = f"no test task has run within {HANG_TIMEOUT_S:g} s. {_REMEDY}"
            raise ProbeFailed(f"{candidate}: {reason}", reason) from None
        except RuntimeFailed as error:
            if candidate == kept and is_disk_full_error(error):
                # Only a running agent can remove the task that has filled the disk.
                return Choice(runtime, reasons, stays=stays)
            reasons[candidate] = str(error)
        await runtime.close()
    if stays:
        raise RuntimeFailed(f"{kept}: {reasons[kept]}. This node keeps its tasks there. {_REMEDY}")
    listed = "; ".join(f"{key}: {reason}" for key, reason in reasons.items())
    raise ProbeFailed(f"no runtime works on this node: {listed}", reasons.get(name, listed))


def find_kept_runtime(folder: Path, *, has_tasks: bool = False) -> str:
    """Return the runtime that the node must keep, or "". `folder` holds the runtimes' state.

    A runtime without containers has no volumes, so it is kept only for its tasks.
    """
    name = _read_chosen(folder)
    if name in DRIVERS and (has_tasks or driver_class(name).capabilities.runs_containers):
        return name
    # A node that has left its cluster has only its volumes.
    return "oci" if _has_oci_volumes(folder) else ""


def remember_runtime(folder: Path, name: str) -> None:
    """Save the runtime's name atomically. An unchanged name needs no room on the disk."""
    if _read_chosen(folder) != name:
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(folder / _CHOSEN_FILE, name.encode())


def describe_unseen_volumes(folder: Path, name: str, previous: str) -> str:
    """Say where the volumes are that the runtime `name` doesn't see, or return ""."""
    if name != "oci" and _has_oci_volumes(folder):
        owner, volumes = "oci", f"the volumes in {folder / _OCI_VOLUMES}"
    elif name != "docker" and previous == "docker":
        owner, volumes = "docker", "Docker's volumes, which `docker volume ls` lists"
    else:
        return ""
    return (
        f"This node now uses the runtime {name}. It keeps its generations, but doesn't see "
        f"{volumes}. To use these again, start swarmd with `--runtime {owner}`."
    )


def _read_chosen(folder: Path) -> str:
    chosen = folder / _CHOSEN_FILE
    return chosen.read_text() if chosen.exists() else ""


def _has_oci_volumes(folder: Path) -> bool:
    return any(path.is_dir() for path in folder.glob(f"{_OCI_VOLUMES}/[!.]*"))


def driver_class(name: str) -> type[Runtime]:
    return pkgutil.resolve_name(DRIVERS[name])
