"""Warn about settings of a spec that are probably unintended in any cluster."""

from swarm import api
from swarm.manager.core.controlapi.secrets import secret_config_references
from swarm.manager.core.scheduler.constraint import label_key
from swarm.model.services import restart, settings
from swarm.model.services.autoscaling import policy_of
from swarm.model.time.durations import format_duration


def warnings_about(spec: api.ServiceSpec) -> list[str]:
    """Return warnings about settings that are valid but probably unintended."""
    # Docker also ignores spread preferences that don't name a label (see SwarmKit's
    # manager/scheduler/nodeset.go).
    ignored = [
        f"The placement preference spread={preference.spread_descriptor} is ignored, because it "
        "names no label. Tasks are spread over the nodes anyway."
        for preference in spec.task.placement.preferences
        if not label_key(preference.spread_descriptor)
    ]
    modes = secret_config_references.warnings_about(spec.task.container)
    misplaced = [
        f"The label {label} has no effect on a container. Put it on the service, with --label or "
        "under deploy.labels."
        for label in settings.list_misplaced(spec)
    ]
    return [
        *ignored,
        *modes,
        *misplaced,
        *_restart_warnings(spec.task.restart),
        *_canary_warnings(spec),
        *_autoscaling_warnings(spec),
        *_cronjob_warnings(spec),
    ]


def _autoscaling_warnings(spec: api.ServiceSpec) -> list[str]:
    policy, limit = policy_of(spec), spec.task.resources.limits.nano_cpus
    if policy is None or not 0 < limit <= policy.target_nano_cpus:
        return []
    label = settings.AUTOSCALE_CPU.label
    return [f"The CPU limit isn't above {label}, so the service never grows. Lower that label."]


def _canary_warnings(spec: api.ServiceSpec) -> list[str]:
    canary, after = settings.CANARY, settings.CANARY_PROMOTE_AFTER
    labels, replicas = spec.annotations.labels, spec.replicated.replicas
    if after.label in labels and canary.label not in labels:
        return [f"The label {after.label} has no effect without {canary.label}."]
    if not 0 < replicas <= canary.value_in(spec):
        return []
    if settings.AUTOSCALE_CPU.label in labels:
        warning = (
            f"The label {canary.label} leaves one replica on the old version, so an idle service "
            f"gets fewer canaries or none. Raise {settings.AUTOSCALE_MIN.label}."
        )
        return [warning]
    effect = (
        f"only {replicas - 1} of {replicas} can be canaries"
        if replicas > 1
        else "a service with one replica gets a normal update"
    )
    return [f"The label {canary.label} leaves one replica on the old version, so {effect}."]


def _cronjob_warnings(spec: api.ServiceSpec) -> list[str]:
    labels = (*spec.annotations.labels, *spec.task.container.labels)
    if not any(label.startswith("swarm.cronjob.") for label in labels):
        return []
    warning = (
        "The cluster ignores the labels swarm.cronjob.*, which belong to the tool swarm-cronjob. "
        f"Use the mode replicated-job and the service label {settings.SCHEDULE.label} instead."
    )
    return [warning]


def _restart_warnings(policy: api.RestartPolicy) -> list[str]:
    if policy.condition == api.RESTART_CONDITION_NONE or not restart.is_window_too_short(policy):
        return []
    window, delay = format_duration(policy.window_ns), format_duration(restart.delay_ns(policy))
    attempts = f"restart-max-attempts {policy.max_attempts} with restart-delay {delay}"
    warning = f"restart-window {window} is too short for {attempts}. Use a longer window."
    return [warning]
