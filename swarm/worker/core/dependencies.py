"""The secrets, configs and registry logins that a manager has sent to this node.

They are kept in memory only, so a restarted agent has none. Running tasks keep the files that were
written for them. A task that still has to be prepared waits until a manager sends them again.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm import api


class Dependencies:
    def __init__(self) -> None:
        self._secrets: dict[str, api.Secret] = {}
        self._configs: dict[str, api.Config] = {}
        self._logins: dict[str, str] = {}
        # Received secrets and configs are staged here until the next assignments arrive.
        self._staged = api.Dependencies()

    @property
    def secrets(self) -> Mapping[str, api.Secret]:
        return self._secrets

    @property
    def configs(self) -> Mapping[str, api.Config]:
        return self._configs

    @property
    def logins(self) -> Mapping[str, str]:
        """Docker's X-Registry-Auth value for each service, by service ID."""
        return self._logins

    def stage_message(self, message: api.Dependencies) -> None:
        self._staged.MergeFrom(message)

    def drop_staged(self) -> None:
        """Discard the staged secrets and configs. The next session sends them again."""
        self._staged = api.Dependencies()

    def apply_assignments(self, assignments: api.Assignments) -> None:
        """Store the staged secrets, configs and logins, and drop the removed ones."""
        if assignments.complete:
            self._secrets, self._configs, self._logins = {}, {}, {}
        self._secrets |= {secret.id: secret for secret in self._staged.secrets}
        self._configs |= {config.id: config for config in self._staged.configs}
        self._logins |= {row.service_id: row.registry_auth for row in self._staged.logins}
        for secret_id in assignments.removed_secret_ids:
            self._secrets.pop(secret_id, None)
        for config_id in assignments.removed_config_ids:
            self._configs.pop(config_id, None)
        for service_id in assignments.removed_login_ids:
            self._logins.pop(service_id, None)
        self._staged = api.Dependencies()
