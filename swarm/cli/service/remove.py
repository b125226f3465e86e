"""The `swarmctl service rm` command."""

from __future__ import annotations

from swarm.cli.framework.verbs import remove_command

rm = remove_command("service", lambda client, name: client.services.remove(name))
