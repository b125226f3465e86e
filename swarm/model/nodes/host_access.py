"""Host access, such as privileged mode or devices, which a node must explicitly allow.

`swarmd --allow` lists the kinds of access that a node allows. The scheduler and the agent both
check a task against that list. This prevents accidents but is not a security boundary, because a
task can still bind-mount any folder of the node.
"""

from collections.abc import Collection, Iterable

from swarm import api
from swarm.model.networks.networks import HOST, predefined_network_of

KINDS = ("privileged", "devices", "host-network", "host-pid", "host-ipc")
# Every container has these capabilities, as in Docker.
DEFAULT_CAPABILITIES = (
    "CHOWN", "DAC_OVERRIDE", "FSETID", "FOWNER", "MKNOD", "NET_RAW", "SETGID", "SETUID",
    "SETFCAP", "SETPCAP", "NET_BIND_SERVICE", "SYS_CHROOT", "KILL", "AUDIT_WRITE",
)  # fmt: skip
ALLOW_HELP = f"Allow host access: {', '.join(KINDS)} or all"
# "privileged" implies "host-pid" and "host-ipc", because a privileged container can enter those
# namespaces anyway.
_GROUPS = {"all": KINDS, "privileged": ("privileged", "host-pid", "host-ipc")}


def parse_allowed(texts: Iterable[str]) -> list[str]:
    """Parse the comma-separated values of `--allow`. Raise ValueError for an unknown kind."""
    allowed: set[str] = set()
    for word in filter(None, map(str.strip, ",".join(texts).split(","))):
        if word not in (*KINDS, *_GROUPS):
            raise ValueError(f"unknown host access '{word}'. Use {', '.join(KINDS)} or all.")
        allowed.update(_GROUPS.get(word, (word,)))
    return [kind for kind in KINDS if kind in allowed]


def needed_access(task: api.TaskSpec) -> tuple[str, ...]:
    """Return the kinds of host access that the task asks for."""
    container = task.container
    is_needed = {
        "privileged": container.privileged,
        "devices": bool(container.devices or container.device_requests),
        "host-network": predefined_network_of(task) == HOST,
        "host-pid": container.host_pid,
        "host-ipc": container.host_ipc,
    }
    return tuple(kind for kind in KINDS if is_needed[kind])


def missing_access(needed: Iterable[str], allowed: Collection[str]) -> str:
    """Return the `needed` kinds of access that aren't `allowed`, as a comma-separated list."""
    return ",".join(kind for kind in needed if kind not in allowed)
