"""The `swarmctl service` command group, which imports each subcommand on first use."""

from __future__ import annotations

from swarm.cli.framework.command import DockerGroup, lazy_verb

service = DockerGroup(
    "service",
    help="Manage Swarm services",
    lazy=(
        lazy_verb("create", "service.create:create", "Create a new service"),
        lazy_verb(
            "inspect",
            "service.inspect:inspect",
            "Display detailed information on one or more services",
        ),
        lazy_verb("logs", "service.logs:logs", "Fetch the logs of a service or task"),
        lazy_verb("ls", "service.list:ls", "List services", "list"),
        lazy_verb("ps", "service.ps:ps", "List the tasks of one or more services"),
        lazy_verb("rm", "service.remove:rm", "Remove one or more services", "remove"),
        lazy_verb(
            "rollback", "service.update:rollback", "Revert changes to a service's configuration"
        ),
        lazy_verb("scale", "service.scale:scale", "Scale one or multiple replicated services"),
        lazy_verb("update", "service.update:update", "Update a service"),
    ),
)
