"""The `swarmctl container` command group."""

from __future__ import annotations

from swarm.cli.framework.command import DockerGroup, lazy_verb

VERBS = (
    lazy_verb("attach", "container.attach:attach"),
    lazy_verb("cp", "container.contents:cp"),
    lazy_verb("exec", "container.exec:exec_"),
    lazy_verb("inspect", "inspection:inspect_containers"),
    lazy_verb("kill", "container.stop:kill"),
    lazy_verb("logs", "container.logs:logs"),
    lazy_verb("ls", "container.list:ps", aliases=("list", "ps")),
    lazy_verb("port", "container.start:port"),
    lazy_verb("prune", "container.list:prune"),
    lazy_verb("restart", "container.start:restart"),
    lazy_verb("rm", "container.list:rm", aliases=("remove",)),
    lazy_verb("run", "container.run:run"),
    lazy_verb("stats", "container.stats:stats"),
    lazy_verb("start", "container.start:start"),
    lazy_verb("stop", "container.stop:stop"),
    lazy_verb("top", "container.contents:top"),
    lazy_verb("wait", "container.start:wait"),
)

container = DockerGroup(
    "container",
    help="Manage containers",
    lazy=VERBS,
    unsupported=(
        "commit", "create", "diff", "export", "pause",
        "rename", "unpause", "update",
    ),
)  # fmt: skip
