"""Lists the labels that a user sees of other stacks. Any other label may hold a password."""

from collections.abc import MutableMapping

from swarm.model.docker import certificate_configs
from swarm.model.services import settings
from swarm.model.stacks import stacks

# Clients need these to name, group and describe what runs. None of them holds free text.
_PUBLIC_KEYS = frozenset({
    stacks.STACK_LABEL, stacks.IMAGE_LABEL, stacks.PROJECT_LABEL, stacks.ANONYMOUS_LABEL,
    stacks.RUN_LABEL, stacks.COMPOSE_LABEL, stacks.CONTAINER_NAME_LABEL, stacks.ONE_OFF_OF_LABEL,
    stacks.VERSION_OF_LABEL,
    *(f"com.docker.compose.{key}" for key in ("service", "container-number", "oneoff")),
    *(
        f"com.docker.swarm.{key}"
        for key in ("task", "task.id", "task.name", "node.id", "service.id", "service.name")
    ),
    *(
        setting.label
        for setting in (
            settings.SCHEDULE, settings.SCHEDULE_TIMEZONE, settings.AUTOSCALE_CPU,
            settings.AUTOSCALE_MIN, settings.AUTOSCALE_MAX, settings.AUTOSCALE_DOWN_AFTER,
        )
    ),
})  # fmt: skip


def is_public_label(key: str) -> bool:
    return key in _PUBLIC_KEYS


def hide_labels(labels: MutableMapping[str, str]) -> None:
    """Remove the labels that only the object's own stack may see."""
    # The certificate service reports through its configs' labels, and only admins set this one.
    if certificate_configs.LABEL not in labels:
        for key in [key for key in labels if key not in _PUBLIC_KEYS]:
            del labels[key]
