"""Secrets and configs for the simulated workload."""

from __future__ import annotations

import random

from simulator.world import control
from simulator.world.agent_checks import CONFIG_MARK, SECRET_MARK
from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.secrets import secrets_configs

_NAMES_MAX = 3


class ClientFiles:
    """The secrets and configs that one client believes it has created."""

    def __init__(self, rng: random.Random, who: str) -> None:
        self._rng = rng
        self._who = who
        self._made = 0
        self._secrets: list[str] = []
        self._configs: list[str] = []

    def draw_references(self, spec: api.ServiceSpec) -> None:
        """Attach random secrets and configs to the spec, some of which may not exist."""
        container, rng = spec.task.container, self._rng
        del container.secrets[:]
        del container.configs[:]
        for name in self._secrets:
            if rng.random() < 0.5:
                container.secrets.add(secret_name=name)
        for name in self._configs:
            if rng.random() < 0.5:
                container.configs.add(config_name=name)

    def draw_request(self) -> tuple[str, control.Build, bool]:
        """Pick a random request that creates or removes a secret or config.

        Return its description, its transaction builder, and whether it is a removal.
        """
        rng = self._rng
        is_secret = rng.random() < 0.7
        names = self._secrets if is_secret else self._configs
        noun = "secret" if is_secret else "config"
        if names and (len(names) >= _NAMES_MAX or rng.random() < 0.4):
            name = names.pop(rng.randrange(len(names)))
            return f"removes {noun}", _remove_request(noun, name, self._who), True
        self._made += 1
        name = f"{noun}-{self._who}-{self._made}"
        names.append(name)
        return f"creates {noun}", _create_request(noun, name, self._who), False


def _create_request(noun: str, name: str, who: str) -> control.Build:
    annotations = api.Annotations(name=name)
    if noun == "secret":
        secret = api.SecretSpec(annotations=annotations, data=SECRET_MARK + name.encode())
        return lambda view, ids, _: secrets_configs.create(view, secret, ids, who)
    config = api.ConfigSpec(annotations=annotations, data=CONFIG_MARK + name.encode())
    return lambda view, ids, _: secrets_configs.create(view, config, ids, who)


def _remove_request(noun: str, name: str, who: str) -> control.Build:
    row_type = api.Secret if noun == "secret" else api.Config
    return lambda view, _ids, _ns: objects.remove(
        view, row_type, resolve.find_object(view, row_type, name).id, who
    )
