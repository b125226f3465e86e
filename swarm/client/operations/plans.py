"""Describe a plan, and the differences between two specs with the Engine API's field names."""

from __future__ import annotations

import json
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from swarm import api
from swarm.client.operations.hidden_values import HIDDEN, Hidden, hide_values
from swarm.model.docker.json_values import Json
from swarm.model.docker.node import node_spec_to_json
from swarm.model.docker.service import readable_spec_to_json
from swarm.model.docker.template_types import DURATION_KEYS
from swarm.model.images.reference import UNBUILT_ID, image_key
from swarm.model.messages import copy_with
from swarm.model.networks.domains import location_of
from swarm.model.quantities import bytes_size, format_cpus
from swarm.model.quoting import join_words
from swarm.model.stacks.project_files import list_sent_files, map_sent_images, sent_file_version
from swarm.model.text import truncate_id
from swarm.model.time.durations import format_duration

NOUN_BY_TABLE = {
    api.TABLE_SERVICE: "service",
    api.TABLE_NETWORK: "network",
    api.TABLE_SECRET: "secret",
    api.TABLE_CONFIG: "config",
}
VERB_BY_ACTION = {
    api.STACK_ACTION_CREATED: "create",
    api.STACK_ACTION_UPDATED: "update",
    api.STACK_ACTION_REMOVED: "remove",
}
_ABSENT = object()
_FORMATTERS: Mapping[str, Callable[[int], str]] = {
    **dict.fromkeys(DURATION_KEYS, format_duration),
    "MemoryBytes": bytes_size,
    "NanoCPUs": format_cpus,
}


@dataclass(frozen=True, slots=True)
class Difference:
    """One difference between two specs. `old` is None for additions, `new` for removals."""

    path: str
    old: str | None
    new: str | None
    # The keys that lead to the value. A key may have dots, so `path` can't be split.
    keys: tuple[str, ...] = field(default=(), compare=False, repr=False)
    # If an object was added to a list or removed from it, these are its fields.
    parts: tuple[Difference, ...] = field(default=(), compare=False, repr=False)

    def __str__(self) -> str:
        sign = "+" if self.old is None else "-" if self.new is None else "~"
        values = [value for value in (self.old, self.new) if value is not None]
        shown = "" if set(values) == {HIDDEN} else f": {' -> '.join(values)}"
        return f"{sign} {self.path}{shown}"

    def to_json(self) -> Json:
        return {"Path": self.path, "Old": self.old, "New": self.new}


def diff_specs(old: Json, new: Json) -> list[Difference]:
    """Return the differences between two specs, sorted by path. Lists are diffed by item."""
    return list(_diff_values((), old, new))


def _diff_values(path: tuple[str, ...], old: object, new: object) -> Iterator[Difference]:
    if old == new:
        return
    if _is_object(old) and _is_object(new):
        before = cast("Json", {} if old is _ABSENT else old)
        after = cast("Json", {} if new is _ABSENT else new)
        for key in sorted({*before, *after}):
            yield from _diff_values((*path, key), before.get(key, _ABSENT), after.get(key, _ABSENT))
    elif list in (type(old), type(new)):
        yield from _compare_lists(path, _as_list(old), _as_list(new))
    else:
        yield _new_difference(path, old, new)


def _new_difference(path: tuple[str, ...], old: object, new: object) -> Difference:
    item = new if old is None else old if new is None else None
    parts = tuple(diff_specs({}, cast("Json", item))) if isinstance(item, dict) else ()
    texts = _format_value(path, old), _format_value(path, new)
    return Difference(_format_path(path), *texts, path, parts)


def _is_object(value: object) -> bool:
    return value is _ABSENT or isinstance(value, dict)


def _as_list(value: object) -> list[Any]:
    return cast("list[Any]", value) if isinstance(value, list) else []


def _compare_lists(
    path: tuple[str, ...], old: Sequence[Any], new: Sequence[Any]
) -> Iterator[Difference]:
    gone, come = _list_missing(old, new), _list_missing(new, old)
    if not gone and not come:
        yield _new_difference(path, old, new)
    for item in gone:
        yield _new_difference(path, item, None)
    for item in come:
        yield _new_difference(path, None, item)


def _list_missing(items: Sequence[Any], others: Sequence[Any]) -> list[Any]:
    """Return the items that `others` lacks. A range of ports makes both lists long."""
    known = {json.dumps(other, sort_keys=True) for other in others}
    return [item for item in items if json.dumps(item, sort_keys=True) not in known]


def _format_path(path: tuple[str, ...]) -> str:
    return ".".join(path[1:] if path[0] == "TaskTemplate" and len(path) > 1 else path)


def _format_value(path: tuple[str, ...], value: object) -> str | None:
    if value is _ABSENT or value is None:
        return None
    if isinstance(value, Hidden):
        return HIDDEN
    words = _FORMATTERS.get(path[-1])
    if words is not None and isinstance(value, int):
        return words(value)
    if isinstance(value, dict):
        fields = diff_specs({}, cast("Json", value))
        return ",".join(f"{one.path}={one.new}" for one in fields)
    if items := _as_list(value):
        return join_words(_format_value(path, item) or "" for item in items)
    return value if isinstance(value, str) else json.dumps(value)


def is_sent_file(change: api.StackChange) -> bool:
    """Return True for the secret of a project's file. The services' differences name its path."""
    return change.table == api.TABLE_SECRET and bool(sent_file_version(change.name))


def comparable_json(spec: api.ServiceSpec, *, shows_values: bool = False) -> Json:
    """Return a spec for `diff_specs`. Each variable and each sent file is a key of its own."""
    sent, mounts = list(list_sent_files(spec)), spec.task.container.mounts
    names = {secret.secret_name for _, secret in sent}
    image_by_path = map_sent_images(spec)
    rest = copy_with(spec)
    rest.task.container.ClearField("secrets")
    others = (one for one in spec.task.container.secrets if one.secret_name not in names)
    rest.task.container.secrets.extend(others)
    rest.task.container.ClearField("mounts")
    rest.task.container.mounts.extend(m for m in mounts if m.source not in image_by_path.values())
    shown = readable_spec_to_json(rest)
    if entries := [entry.partition("=") for entry in spec.task.container.env]:
        shown["TaskTemplate"]["ContainerSpec"]["Env"] = {name: value for name, _, value in entries}
    for domain in (one for one in spec.domains if one.passwords):
        shown_domain = shown["Domains"][location_of(domain)]
        del shown_domain["Users"]
        shown_domain["Passwords"] = dict(domain.passwords)
    files = {f"File {path}": _describe_file(secret) for path, secret in sent}
    for path, image in image_by_path.items():
        is_new = image.endswith(UNBUILT_ID)
        files[f"Files in {path}"] = "new upload" if is_new else truncate_id(image_key(image))
    return (shown if shows_values else hide_values(shown)) | files


def _describe_file(secret: api.SecretReference) -> str:
    text, file = f"version {sent_file_version(secret.secret_name)}", secret.file
    if file.mode and not file.mode & stat.S_IROTH:
        return f"{text}, mode {file.mode:04o}, owner {file.uid}:{file.gid}"
    return text + (", executable" if file.mode & stat.S_IXUSR else "")


def find_changes(
    answer: api.PlanResponse, *, shows_values: bool = False
) -> tuple[list[list[Difference]], bool]:
    """Return the differences in each planned object, and whether the plan changes anything."""
    diffs = [_diff_object(planned, shows_values) for planned in answer.objects]
    moves_tasks = answer.tasks_started or answer.tasks_stopped or answer.cut_off
    others = answer.builds or answer.stack_changes
    return diffs, bool(any(diffs) or moves_tasks or others)


def _diff_object(planned: api.PlannedObject, shows_values: bool) -> list[Difference]:
    if planned.HasField("old_node"):
        new = node_spec_to_json(planned.new_node) if planned.HasField("new_node") else {}
        return diff_specs(node_spec_to_json(planned.old_node), new)
    convert = partial(comparable_json, shows_values=shows_values)
    old = convert(planned.old_service) if planned.HasField("old_service") else {}
    new = convert(planned.new_service) if planned.HasField("new_service") else {}
    return diff_specs(old, new)


def action_of(planned: api.PlannedObject) -> str:
    if planned.HasField("old_node"):
        return "update" if planned.HasField("new_node") else "remove"
    if not planned.HasField("old_service"):
        return "create"
    return "update" if planned.HasField("new_service") else "remove"


def kind_of(planned: api.PlannedObject) -> str:
    return "node" if planned.HasField("old_node") else "service"


def plan_to_json(answer: api.PlanResponse, *, shows_values: bool = False) -> Json:
    """Return the plan as `--plan --format json` prints it."""
    diffs, has_changes = find_changes(answer, shows_values=shows_values)
    return {
        "Index": answer.index,
        "Changes": has_changes,
        "Builds": [
            {"Image": build.image, "Service": build.service, "Reason": build.reason}
            for build in answer.builds
        ],
        "Objects": [
            {
                "Kind": NOUN_BY_TABLE[change.table],
                "ID": "" if change.action == api.STACK_ACTION_CREATED else change.id,
                "Name": change.name,
                "Action": VERB_BY_ACTION[change.action],
                "Differences": [],
            }
            for change in answer.stack_changes
        ]
        + [
            {
                "Kind": kind_of(planned),
                "ID": planned.id,
                "Name": planned.name,
                "Action": action_of(planned),
                "Differences": [diff.to_json() for diff in found],
            }
            for planned, found in zip(answer.objects, diffs, strict=True)
        ],
        "Warnings": list(answer.warnings),
        "TasksStarted": answer.tasks_started,
        "TasksStopped": answer.tasks_stopped,
        "Start": [_task_to_json(task) for task in answer.started],
        "Stop": [_task_to_json(task) for task in answer.stopped],
        "Waiting": [_waiting_to_json(group) for group in answer.waiting],
        "CutOff": answer.cut_off,
        **({"Notes": list(answer.notes)} if answer.notes else {}),
    }


def _task_to_json(task: api.PlannedTask) -> Json:
    return {
        "Service": task.service_name,
        "Slot": task.slot,
        "NodeID": task.node_id,
        "Node": task.hostname,
    }


def _waiting_to_json(group: api.WaitingTasks) -> Json:
    return {
        "Service": group.service_name,
        "Tasks": group.tasks,
        "Slots": list(group.slots),
        "Refused": [
            {"NodeID": r.node_id, "Node": r.hostname, "Reason": r.reason} for r in group.refusals
        ],
    }
