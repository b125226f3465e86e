"""The runtime drivers that `--runtime` can name. See docs/contributing/add-a-runtime-driver.md."""

# Maps each driver's name to its class, in the order in which "auto" tries them. The classes are
# imported on demand, because Docker's HTTP client takes as long to load as the rest of the agent.
DRIVERS = {
    "docker": "swarm.worker.runtime.docker.runtime:DockerRuntime",
    "oci": "swarm.worker.runtime.oci.runtime:OciRuntime",
    "process": "swarm.worker.runtime.process.runtime:ProcessRuntime",
}

RUNTIMES = ("auto", *DRIVERS)
_QUOTED = [f'"{name}"' for name in RUNTIMES]
RUNTIME_HELP = f"Run containers with {', '.join(_QUOTED[:-1])} or {_QUOTED[-1]}"
