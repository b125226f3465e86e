"""The `swarmctl service` command group, which imports each subcommand on first use."""

from __future__ import annotations

from swarm.cli.framework.command import DockerGroup, LazyCommand

service = DockerGroup(
    "service",
    help="Manage Swarm services",
    lazy=(
        LazyCommand("abort", "service.canary:abort"),
        LazyCommand("create", "service.create:create"),
        LazyCommand("inspect", "service.inspect:inspect"),
        LazyCommand("logs", "service.logs:logs"),
        LazyCommand("ls", "service.list:ls", aliases=("list",)),
        LazyCommand("promote", "service.canary:promote"),
        LazyCommand("ps", "service.ps:ps"),
        LazyCommand("rm", "service.remove:rm", aliases=("remove",)),
        LazyCommand("rollback", "service.update:rollback"),
        LazyCommand("run", "service.run:run"),
        LazyCommand("scale", "service.scale:scale"),
        LazyCommand("update", "service.update:update"),
    ),
)
