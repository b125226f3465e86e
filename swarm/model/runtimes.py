"""The drivers available for `--runtime`. See docs/contributing/add-a-runtime-driver.md."""

# Driver classes keyed by name, in the order that `--runtime auto` tries them. They are imported
# lazily, because Docker's HTTP client alone would double the agent's import time.
DRIVERS = {
    "docker": "swarm.worker.runtime.docker.runtime:DockerRuntime",
    "oci": "swarm.worker.runtime.oci.runtime:OciRuntime",
    "process": "swarm.worker.runtime.process.runtime:ProcessRuntime",
}

RUNTIMES = ("auto", *DRIVERS)
_QUOTED = [f'"{name}"' for name in RUNTIMES]
RUNTIME_HELP = f"Run containers with {', '.join(_QUOTED[:-1])} or {_QUOTED[-1]}"
