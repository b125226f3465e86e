"""Reloads the configuration after SIGHUP."""

from dataclasses import dataclass, fields, replace

from swarm.node.config import NodeConfig

# SIGHUP can change only the log level and what the node reports about itself. Other settings need a
# restart.
_CHANGEABLE = ("label", "labels", "log_level", "cpus", "memory_bytes", "node_generic_resource")


@dataclass(frozen=True, slots=True)
class Reloaded:
    """The configuration after a reload, and the flag names of the settings that differed."""

    config: NodeConfig
    changed: tuple[str, ...]
    needs_restart: tuple[str, ...]


def reload_config(running: NodeConfig, wanted: NodeConfig) -> Reloaded:
    different = [
        f.name for f in fields(NodeConfig) if getattr(running, f.name) != getattr(wanted, f.name)
    ]
    taken = {name: getattr(wanted, name) for name in different if name in _CHANGEABLE}
    return Reloaded(
        replace(running, **taken),
        tuple(_flag_name(name) for name in taken if name != "labels"),
        tuple(_flag_name(name) for name in different if name not in _CHANGEABLE),
    )


def _flag_name(name: str) -> str:
    return name.replace("_", "-")
