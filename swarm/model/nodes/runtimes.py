"""The drivers available for `--runtime`. See docs/contributing/add-a-runtime-driver.md."""

DEMO_RUNTIME = "demo"
PROCESS_RUNTIME = "process"

# Driver classes keyed by name. They are imported lazily, because Docker's HTTP client alone would
# double the agent's import time.
DRIVERS = {
    "docker": "swarm.worker.drivers.docker.runtime:DockerRuntime",
    "oci": "swarm.worker.drivers.oci.runtime:OciRuntime",
    DEMO_RUNTIME: "swarm.worker.drivers.process.demo:DemoRuntime",
    PROCESS_RUNTIME: "swarm.worker.drivers.process.runtime:ProcessRuntime",
}
# `--runtime auto` tries these in order. The process runtime runs commands directly on the machine,
# so users have to ask for it.
AUTOMATIC_DRIVERS = tuple(name for name in DRIVERS if name != PROCESS_RUNTIME)
# A cluster keeps its runtime, so restarting its nodes doesn't help.
CONTAINERS_HINT = (
    "Start Docker or use sudo, and create the cluster again, for example with `deploy/quickstart`."
)

RUNTIMES = ("auto", *DRIVERS)
_QUOTED = [f'"{name}"' for name in RUNTIMES]
RUNTIME_HELP = f"Run tasks with {', '.join(_QUOTED[:-1])} or {_QUOTED[-1]}"


def needs_containers_message(action: str) -> str:
    """Return the error of a node on the demo runtime that is asked to do `action`."""
    return f"This node can't {action}, because it has no container runtime. {CONTAINERS_HINT}"
