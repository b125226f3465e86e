"""Parse restart policies as written for `docker run` and in Compose files."""

from __future__ import annotations

import re

from swarm import api
from swarm.model.services import defaults

_ATTEMPTS = "[0-9]{1,9}"


def parse_restart(text: str) -> api.RestartPolicy:
    """Parse a restart policy, or raise ValueError.

    The valid policies are "no", "always", "unless-stopped" and "on-failure[:COUNT]".
    """
    word, colon, count = text.partition(":")
    policy = api.RestartPolicy(delay_ns=defaults.RESTART_DELAY_NS)
    match word:
        case "no":
            policy.condition = api.RESTART_CONDITION_NONE
        case "always" | "unless-stopped":
            policy.condition = api.RESTART_CONDITION_ANY
        case "on-failure":
            policy.condition = api.RESTART_CONDITION_ON_FAILURE
            if colon and not re.fullmatch(_ATTEMPTS, count):
                raise ValueError("write on-failure:COUNT")
            policy.max_attempts = int(count) if colon else 0
        case _:
            raise ValueError("use no, always, unless-stopped or on-failure[:COUNT]")
    return policy
