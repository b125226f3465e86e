"""The `swarmctl service` command group, which imports each subcommand on first use."""

from __future__ import annotations

from swarm.cli.framework.command import DockerGroup, lazy_verb

service = DockerGroup(
    "service",
    help="Manage Swarm services",
    lazy=(
        lazy_verb("abort", "service.canary:abort"),
        lazy_verb("create", "service.create:create"),
        lazy_verb("inspect", "service.inspect:inspect"),
        lazy_verb("logs", "service.logs:logs"),
        lazy_verb("ls", "service.list:ls", aliases=("list",)),
        lazy_verb("promote", "service.canary:promote"),
        lazy_verb("ps", "service.ps:ps"),
        lazy_verb("rm", "service.remove:rm", aliases=("remove",)),
        lazy_verb("rollback", "service.update:rollback"),
        lazy_verb("run", "service.run:run"),
        lazy_verb("scale", "service.scale:scale"),
        lazy_verb("update", "service.update:update"),
    ),
)
