"""The `swarmctl container` command group."""

from __future__ import annotations

from swarm.cli.framework.command import DockerGroup, LazyCommand

VERBS = (
    LazyCommand("attach", "container.attach:attach"),
    LazyCommand("cp", "container.contents:cp"),
    LazyCommand("exec", "container.exec:exec_"),
    LazyCommand("inspect", "inspection:inspect_containers"),
    LazyCommand("kill", "container.stop:kill"),
    LazyCommand("logs", "container.logs:logs"),
    LazyCommand("ls", "container.list:ps", aliases=("list", "ps")),
    LazyCommand("port", "container.start:port"),
    LazyCommand("prune", "container.list:prune"),
    LazyCommand("restart", "container.start:restart"),
    LazyCommand("rm", "container.list:rm", aliases=("remove",)),
    LazyCommand("run", "container.run:run"),
    LazyCommand("stats", "container.stats:stats"),
    LazyCommand("start", "container.start:start"),
    LazyCommand("stop", "container.stop:stop"),
    LazyCommand("top", "container.contents:top"),
    LazyCommand("wait", "container.start:wait"),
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
