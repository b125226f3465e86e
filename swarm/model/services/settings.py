"""Settings that Docker's service spec has no field for.

They are labels of the service, so Compose files and Docker's own clients carry them unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any, Generic, TypeVar

from swarm import api
from swarm.model.failover import MANUAL, parse_failover
from swarm.model.limits import CANARIES_MAX, DURATION_NS_MAX, TASKS_MAX
from swarm.model.quantities import parse_cpus
from swarm.model.services.modes import mode_name
from swarm.model.text import ellipsis
from swarm.model.time.cron import load_zone, parse_expression
from swarm.model.time.durations import NS_PER_SECOND, parse_duration

_Value = TypeVar("_Value")
_SHOWN_LENGTH_MAX = 80
# A word that is at least this similar to one of ours is taken for a typo, such as "shedule".
_TYPO_SIMILARITY = 0.8
# This add-on for Docker Swarm has labels that only look like a typo.
_FOREIGN_PREFIX = "swarm.autoscaler"
# An idle program with a health check can use this much.
_TARGET_NANO_CPUS_MIN = 10_000_000
# The leader keeps a number for each sample of this period.
_WINDOW_NS_MAX = 24 * 3600 * NS_PER_SECOND
# A longer pause is an outage, and a dump is then the better choice.
_PAUSE_NS_MAX = 600 * NS_PER_SECOND
_TARGET_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}")
_SITE_PATH = re.compile(r"/[-\w./~%?&=]{0,200}", re.ASCII)
_PREVIEW_EXCEPTIONS = ("outbound", "ports", "schedules", "backups", "standby", "alerts")
_KEEP_RULE = re.compile(r"(last|hourly|daily|weekly|monthly|yearly)=([1-9][0-9]{0,3})")


@dataclass(frozen=True, slots=True)
class Setting(Generic[_Value]):
    """A label with its default. `parse` raises ValueError if a value is invalid.

    Errors suggest `example`, or else the default. If `modes` isn't empty, only services with one of
    these modes may have the label. They are named as in `service ls`.
    """

    label: str
    default: str
    parse: Callable[[str], _Value]
    example: str = ""
    modes: tuple[str, ...] = ()

    def value_in(self, spec: api.ServiceSpec) -> _Value:
        return self.parse(spec.annotations.labels.get(self.label, self.default))


def _parse_delay_ns(text: str) -> int:
    delay_ns = parse_duration(text)
    if delay_ns < 0:
        raise ValueError("the delay can't be negative")
    return delay_ns


def _parse_canaries(text: str) -> int:
    if text not in map(str, range(CANARIES_MAX + 1)):
        raise ValueError(f"it must be a number of replicas from 0 to {CANARIES_MAX}")
    return int(text)


def _parse_trial_ns(text: str) -> int:
    """Parse how long canaries are tried. Return 0 for "never"."""
    if text == "never":
        return 0
    trial_ns = parse_duration(text)
    if not 0 < trial_ns <= DURATION_NS_MAX:
        raise ValueError("it must be never, or a time above 0 and up to 100 years")
    return trial_ns


def _one_of(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text not in choices:
            raise ValueError(f"it must be {', '.join(choices[:-1])} or {choices[-1]}")
        return text

    return parse


def _parse_switch(text: str) -> bool:
    return _one_of("true", "false")(text) == "true"


def _parse_optional_switch(text: str) -> bool | None:
    return _parse_switch(text) if text else None


def _parse_target_nano_cpus(text: str) -> int:
    nano_cpus = parse_cpus(text)
    if nano_cpus < _TARGET_NANO_CPUS_MIN:
        raise ValueError("it must be at least 0.01")
    return nano_cpus


def _parse_replicas(text: str) -> int:
    if not (text.isdecimal() and len(text) < _SHOWN_LENGTH_MAX and 1 <= int(text) <= TASKS_MAX):
        raise ValueError(f"it must be a number from 1 to {TASKS_MAX}")
    return int(text)


def _parse_window_ns(text: str) -> int:
    window_ns = _parse_delay_ns(text)
    if window_ns > _WINDOW_NS_MAX:
        raise ValueError("it must be at most 24h")
    return window_ns


def _parse_names(text: str) -> frozenset[str]:
    return frozenset(name.rstrip("/") or name[:1] for name in map(str.strip, text.split(",")))


def _parse_exceptions(text: str) -> frozenset[str]:
    words = _parse_names(text) - {""}
    if not words.issubset(_PREVIEW_EXCEPTIONS):
        raise ValueError(f"it can list only {', '.join(_PREVIEW_EXCEPTIONS)}")
    return words


def _parse_target_name(text: str) -> str:
    if not _TARGET_NAME.fullmatch(text):
        raise ValueError("it must be the name of a backup target, or none")
    return text


def _parse_keep(text: str) -> dict[str, int]:
    """Parse restic's rules for what to keep. Return no rules for "all"."""
    rules = [] if text == "all" else [_KEEP_RULE.fullmatch(one.strip()) for one in text.split(",")]
    counts = {rule[1]: int(rule[2]) for rule in rules if rule}
    if len(counts) != len(rules):
        raise ValueError(
            "it must be all, or counts above 0 for last, hourly, daily, weekly, monthly or yearly"
        )
    return counts


def _parse_site_path(text: str) -> str:
    if text != NO_SITE_CHECK and not _SITE_PATH.fullmatch(text):
        raise ValueError("it must be off, or a path that begins with a slash")
    return text


def _parse_pause_ns(text: str) -> int:
    pause_ns = _parse_delay_ns(text)
    if pause_ns > _PAUSE_NS_MAX:
        raise ValueError("it must be at most 10m")
    return pause_ns


# With "accept", the drill lists the service's findings, but doesn't fail because of them.
DRILL = Setting("swarm.drill", "check", _one_of("check", "accept"), example="accept")
# A longer limit would keep an application down long after its database is back (KEP-4603).
RESTART_MAX_DELAY = Setting("swarm.restart.max-delay", "1m", _parse_delay_ns)
# If true, the service's program can share a volume with other writers.
MULTI_WRITER = Setting("swarm.volumes.multi-writer", "false", _parse_switch)
# These volumes and folders are the same on every node, so they tie no task to a node.
SHARED_VOLUMES = Setting("swarm.volumes.shared", "", _parse_names)
# An update replaces this many replicas, and then waits until it is promoted or aborted.
CANARY = Setting("swarm.canary", "0", _parse_canaries, "1", ("replicated",))
CANARY_PROMOTE_AFTER = Setting(
    "swarm.canary.promote-after", "never", _parse_trial_ns, "10m", ("replicated",)
)
_JOBS = ("replicated job", "global job")
SCHEDULE = Setting("swarm.schedule", "manual", parse_expression, '"30 2 * * *" or @daily', _JOBS)
SCHEDULE_TIMEZONE = Setting("swarm.schedule.timezone", "UTC", load_zone, "Europe/Berlin", _JOBS)
# Says what happens if a run is due while the last one is still working.
SCHEDULE_OVERLAP = Setting(
    "swarm.schedule.overlap", "skip", _one_of("skip", "replace"), modes=_JOBS
)
# A run that was missed starts at most this late.
SCHEDULE_CATCH_UP = Setting("swarm.schedule.catch-up", "1h", _parse_delay_ns, modes=_JOBS)
# With "auto", tasks move only if the service has several replicas and a health check.
REBALANCE = Setting(
    "swarm.rebalance", "auto", _one_of("auto", "true", "false"), modes=("replicated",)
)
# The CPUs that each task should use on average. This label turns autoscaling on.
AUTOSCALE_CPU = Setting("swarm.autoscale.cpu", "", _parse_target_nano_cpus, "0.5", ("replicated",))
AUTOSCALE_MIN = Setting("swarm.autoscale.min", "1", _parse_replicas, modes=("replicated",))
AUTOSCALE_MAX = Setting("swarm.autoscale.max", "", _parse_replicas, "10", ("replicated",))
# The load must stay low for this long before tasks are removed.
AUTOSCALE_DOWN_AFTER = Setting(
    "swarm.autoscale.down-after", "5m", _parse_window_ns, modes=("replicated",)
)
# If true, a node's own ready tasks get all clients of that node's published ports.
PORTS_PREFER_SAME_NODE = Setting("swarm.ports.prefer-same-node", "false", _parse_switch)
# If true, the node's proxy names each client to the task, with the PROXY protocol.
PORTS_PROXY_PROTOCOL = Setting("swarm.ports.proxy-protocol", "false", _parse_switch)
# The path that is asked for on each of the service's domains, or NO_SITE_CHECK.
SITE_CHECK = Setting("swarm.site.check", "/", _parse_site_path, "/healthz")
NO_SITE_CHECK = "off"
# These hand-written routers are meant to be open, even if a protected domain has the same port.
OPEN_ROUTERS = Setting("swarm.site.open-routers", "", _parse_names, "webhooks")
# Without this label, the cluster's setting says whether the service's data fails over.
FAILOVER = Setting("swarm.failover", MANUAL, parse_failover, "10m")
# The target that gets the service's local volumes in place of the default target, or NO_BACKUP.
BACKUP = Setting("swarm.backup", "", _parse_target_name, "offsite")
NO_BACKUP = "none"
# Backups leave out these volumes and paths of the service.
BACKUP_EXCLUDE = Setting("swarm.backup.exclude", "", _parse_names, "cache,/srv/tmp")
# Backups have these bind-mounted paths, although they are the system's or several replicas'.
BACKUP_FOLDERS = Setting("swarm.backup.folders", "", _parse_names, "/srv/photos")
# The times are in UTC.
BACKUP_SCHEDULE = Setting("swarm.backup.schedule", "@daily", parse_expression)
BACKUP_KEEP = Setting("swarm.backup.keep", "last=5,daily=7,weekly=4,monthly=6", _parse_keep)
# With "true", the service's data goes into its node's pool to get snapshots. With "false", it gets
# none. Without the label, it gets them if it is in the pool anyway.
SNAPSHOTS = Setting("swarm.snapshots", "", _parse_optional_switch, "true")
# With 0, the volumes are copied while the tasks write to them.
SNAPSHOT_MAX_PAUSE = Setting("swarm.snapshot.max-pause", "5s", _parse_pause_ns)
# Shell commands that run in the task, before and after its volumes are copied for a backup.
SNAPSHOT_BEFORE = Setting("swarm.snapshot.before", "", str)
SNAPSHOT_AFTER = Setting("swarm.snapshot.after", "", str)
# The service keeps these in a preview. The label has no effect in other stacks.
PREVIEW_ALLOW = Setting("swarm.preview.allow", "", _parse_exceptions, "outbound,schedules")

_SETTINGS: tuple[Setting[Any], ...] = (
    DRILL,
    RESTART_MAX_DELAY,
    MULTI_WRITER,
    SHARED_VOLUMES,
    CANARY,
    CANARY_PROMOTE_AFTER,
    SCHEDULE,
    SCHEDULE_TIMEZONE,
    SCHEDULE_OVERLAP,
    SCHEDULE_CATCH_UP,
    REBALANCE,
    AUTOSCALE_CPU,
    AUTOSCALE_MIN,
    AUTOSCALE_MAX,
    AUTOSCALE_DOWN_AFTER,
    PORTS_PREFER_SAME_NODE,
    PORTS_PROXY_PROTOCOL,
    SITE_CHECK,
    OPEN_ROUTERS,
    FAILOVER,
    BACKUP,
    BACKUP_EXCLUDE,
    BACKUP_FOLDERS,
    BACKUP_SCHEDULE,
    BACKUP_KEEP,
    SNAPSHOTS,
    SNAPSHOT_MAX_PAUSE,
    SNAPSHOT_BEFORE,
    SNAPSHOT_AFTER,
    PREVIEW_ALLOW,
)
_SETTING_BY_LABEL = {setting.label: setting for setting in _SETTINGS}
_TOPICS = frozenset(label.split(".")[1] for label in _SETTING_BY_LABEL)


def has_schedule(spec: api.ServiceSpec) -> bool:
    return SCHEDULE.label in spec.annotations.labels


def list_exceptions(spec: api.ServiceSpec) -> frozenset[str]:
    """Return the words with which a preview's service keeps something, such as "outbound"."""
    return PREVIEW_ALLOW.value_in(spec) if spec.data_from else frozenset()


def is_setting(label: str) -> bool:
    """Return True if the label is reserved for settings, even if it is misspelled."""
    if not label.startswith("swarm.") or label.startswith(_FOREIGN_PREFIX):
        return False
    topic = label[:_SHOWN_LENGTH_MAX].split(".")[1]
    return bool(get_close_matches(topic, _TOPICS, cutoff=_TYPO_SIMILARITY))


def list_misplaced(spec: api.ServiceSpec) -> list[str]:
    """Return the settings that are only labels of the containers, where nothing reads them."""
    labels = filter(is_setting, spec.task.container.labels)
    return sorted(label for label in labels if label not in spec.annotations.labels)


def check_settings(spec: api.ServiceSpec) -> None:
    """Raise ValueError if a setting is unknown, is invalid, or doesn't fit the service's mode."""
    labels = spec.annotations.labels
    for label in sorted(filter(is_setting, labels)):
        if label not in _SETTING_BY_LABEL:
            shown = ellipsis(label, _SHOWN_LENGTH_MAX)
            # "swarm.schedule.tz" is closest to "swarm.schedule", but means one of its settings.
            others = [known for known in _SETTING_BY_LABEL if not label.startswith(f"{known}.")]
            (nearest,) = get_close_matches(shown, others, n=1, cutoff=0)
            raise ValueError(f"The label {shown} is unknown. Did you mean {nearest}?")
        setting = _SETTING_BY_LABEL[label]
        try:
            setting.parse(labels[label])
        except ValueError as error:
            example = setting.example or setting.default
            raise ValueError(
                f"The label {label} is invalid: {error}. Use a value such as {example}."
            ) from None
        if setting.modes and mode_name(spec) not in setting.modes:
            modes = " or ".join(mode.replace(" ", "-") for mode in setting.modes)
            raise ValueError(
                f"The label {label} needs the mode {modes}. Remove the label, or create the "
                "service with that mode."
            )
