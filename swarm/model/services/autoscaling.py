"""The autoscaling labels of a service, and what users are told about its number of replicas."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from swarm import api
from swarm.model.services.settings import (
    AUTOSCALE_CPU,
    AUTOSCALE_DOWN_AFTER,
    AUTOSCALE_MAX,
    AUTOSCALE_MIN,
)
from swarm.model.text import format_count

_SETTINGS = (AUTOSCALE_CPU, AUTOSCALE_MIN, AUTOSCALE_MAX, AUTOSCALE_DOWN_AFTER)


class Policy(NamedTuple):
    target_nano_cpus: int
    replicas_min: int
    replicas_max: int
    down_after_ns: int

    def clamp(self, replicas: int) -> int:
        return max(self.replicas_min, min(replicas, self.replicas_max))


def policy_of(spec: api.ServiceSpec) -> Policy | None:
    """Return how the service follows its load, or None if it doesn't or is scaled to 0."""
    if spec.replicated.replicas and AUTOSCALE_CPU.label in spec.annotations.labels:
        # The store calls this while it applies an entry, which must never fail.
        with suppress(ValueError):
            return Policy(*(setting.value_in(spec) for setting in _SETTINGS))
    return None


def most_replicas(spec: api.ServiceSpec) -> int:
    """Return the highest number of replicas that a replicated service can get with this spec."""
    policy = policy_of(spec)
    return policy.replicas_max if policy is not None else spec.replicated.replicas


def describe_autoscaling(service: api.Service) -> str:
    """Say why autoscaling has chosen the present number of replicas, or return ""."""
    count, reason = service.scaled_replicas, service.scaling_reason
    replicas = format_count(count, "replica")
    if service.needs_more_replicas:
        return f"It needs more than {replicas}, because {reason}. Raise {AUTOSCALE_MAX.label}."
    return f"Autoscaling chose {replicas}, because {reason}." if reason else ""


def warn_of_ignored_count(spec: api.ServiceSpec, *expected: int) -> list[str]:
    """Warn if a user's spec has a number of replicas that autoscaling overrides.

    The `expected` numbers get no warning, because clients send them without being asked to.
    """
    if policy_of(spec) is None or spec.replicated.replicas in expected:
        return []
    warning = (
        f"The replica count {spec.replicated.replicas} is ignored, because "
        f"{spec.annotations.name} follows its load. Change the labels {AUTOSCALE_MIN.label} and "
        f"{AUTOSCALE_MAX.label} instead."
    )
    return [warning]
