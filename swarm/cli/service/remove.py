"""The `swarmctl service rm` command."""

from __future__ import annotations

from swarm.cli.framework.errors import print_warnings
from swarm.cli.framework.verbs import remove_command

rm = remove_command("service", lambda client, name: print_warnings(client.services.remove(name)))
