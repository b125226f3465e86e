"""The table of runtime drivers, and the selection of one for a node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from swarm.worker.images.layout import Layout
from swarm.worker.runtime.fake import FakeRuntime
from swarm.worker.runtime.oci.runtime import OciRuntime
from swarm.worker.runtime.port import Identity, Runtime, RuntimeFailed
from swarm.worker.runtime.process import ProcessRuntime

AUTO = ("docker", "oci", "process")


@dataclass(frozen=True, slots=True)
class RuntimeConfig:
    """Where the drivers keep their files and find their engines.

    `docker_host` is a path or URL of the engine's socket, "" for $DOCKER_HOST or the usual one.
    `oci_runtime` is the program ("" for runc or crun, whichever works). With `nat`, containers of
    the oci runtime reach beyond this machine. `layout` is where the node has its images.
    """

    state_dir: Path
    identity: Identity
    docker_host: str = ""
    oci_runtime: str = ""
    nat: bool = True
    layout: Layout | None = None


@dataclass(frozen=True, slots=True)
class Choice:
    """`reasons` holds a line for each runtime that was passed over. `stays`: this node has tasks on
    it, so no other was looked at."""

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
    if choice.runtime.name == "process":
        return f"{why}, so tasks run as plain processes, without isolation"
    program = choice.version.partition(" ")[0] or choice.runtime.name
    return f"{why}, so {program} runs the containers"


async def choose_runtime(name: str, config: RuntimeConfig, with_tasks: str = "") -> Choice:
    """Return the named runtime, or for "auto" the first one that works.

    `with_tasks` names the runtime that already has tasks on this node. "auto" then tries only that
    one, because any other would report the running tasks as lost. Raise RuntimeFailed if no runtime
    works.
    """
    makers: dict[str, Callable[[], Runtime]] = {
        "docker": lambda: _docker(config),
        "oci": lambda: OciRuntime(
            config.identity,
            config.state_dir / "oci",
            config.oci_runtime,
            nat=config.nat,
            layout=config.layout,
        ),
        "process": lambda: ProcessRuntime(config.state_dir / "process"),
        "fake": FakeRuntime,
    }
    if name != "auto" and name not in makers:
        names = ", ".join(["auto", *makers])
        raise RuntimeFailed(f'Unknown runtime "{name}". Use one of {names}.')
    reasons: list[str] = []
    stays = name == "auto" and with_tasks in AUTO
    for candidate in (with_tasks,) if stays else AUTO if name == "auto" else (name,):
        runtime = makers[candidate]()
        probe = await runtime.probe()
        if probe.works:
            return Choice(runtime, reasons, probe.version, stays)
        await runtime.close()
        reasons.append(f"{candidate}: {probe.reason}")
    if stays:
        raise RuntimeFailed(
            f"{reasons[0]}. This node still has tasks in it, so repair it, or choose another "
            "runtime with --runtime."
        )
    raise RuntimeFailed("no runtime works on this node: " + "; ".join(reasons))


def _docker(config: RuntimeConfig) -> Runtime:
    # Loading its HTTP client takes as long as all the rest of an agent.
    from swarm.worker.runtime.docker.runtime import DockerRuntime

    return DockerRuntime(config.identity, config.docker_host, config.state_dir / "docker")
