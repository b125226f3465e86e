"""Expand placeholders such as {{.Node.Hostname}} in --hostname, --env and --mount.

Placeholders are Go templates over the fields of Service, Node and Task.
Source: docs.docker.com, docker service create, "Create services using templates".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import lru_cache

from swarm import api
from swarm.model.gotemplate import UNTRUSTED_LIMITS, Limits, Template, TemplateError
from swarm.model.gotemplate.errors import RenderAbortedError
from swarm.model.gotemplate.values import StrictTextMap
from swarm.model.messages import copy_with
from swarm.model.services.containers import default_hostname_of
from swarm.model.services.tasks import container_name_of
from swarm.model.text import ellipsis

_SHOWN_WIDTH = 100
# A manager checks this many characters of one spec's templates, which takes up to 30 ms.
_CHECKED_LENGTH_MAX = 4096
# A hostname has at most 64 characters, and a usual template for it takes fewer than ten steps.
_HOSTNAME_LIMITS = Limits(steps=200, characters=1024)
# This matches an action that uses one of our fields, or an escaped "{{".
_OUR_ACTION = re.compile(r'\{\{([^{}]*\.(Service|Node|Task)\b|"\{\{"\}\})')

_parse_cached = lru_cache(maxsize=64)(Template.parse)

Values = Mapping[str, "str | Values"]


class PlaceholderError(ValueError):
    """A value in a service spec contains an invalid template placeholder."""


def placeholder_values(
    task: api.Task, spec: api.ServiceSpec, node_id: str, hostname: str, platform: api.Platform
) -> Values:
    """Return the fields that placeholders can use for a task on the given node."""
    return {
        "Service": {
            "ID": task.service_id,
            "Name": task.service_name,
            "Labels": StrictTextMap(spec.annotations.labels),
        },
        "Node": {
            "ID": node_id,
            "Hostname": hostname,
            "Platform": {"Architecture": platform.architecture, "OS": platform.os},
        },
        "Task": {"ID": task.id, "Name": container_name_of(task), "Slot": str(task.slot)},
    }


def expand_container(container: api.ContainerSpec, values: Values) -> None:
    """Expand the placeholders of a container spec in place, or raise PlaceholderError."""
    _rewrite_container(container, lambda text, setting: _expand(text, setting, values))


def hostname_of_task(task: api.Task, spec: api.ServiceSpec, node: api.NodeDescription) -> str:
    """Return the hostname that a task's container gets on this node.

    Managers call this for each task, so its work is limited. The result is "" if the template is
    invalid, very long or slow.
    """
    text = spec.task.container.hostname
    if "{{" not in text:
        return text or default_hostname_of(task, spec)
    if len(text) > _CHECKED_LENGTH_MAX:
        return ""
    values = placeholder_values(task, spec, task.node_id, node.hostname, node.platform)
    try:
        return _parse_cached(text).render(values, strict=True, limits=_HOSTNAME_LIMITS)
    except TemplateError:
        return ""


def check_placeholders(spec: api.ServiceSpec) -> None:
    """Raise PlaceholderError if a placeholder has a syntax error or names an unknown field.

    Managers call this, so its work is limited. Only the task's node finds errors in very long or
    slow templates, and errors that depend on the node or the task.
    """
    if not (templates := select_checked_templates(spec.task.container)):
        return
    task = api.Task(service_name=spec.annotations.name, slot=1)
    values = placeholder_values(task, spec, "", "", api.Platform())
    for text, setting in templates:
        limits = Limits(steps=len(text), characters=_CHECKED_LENGTH_MAX)
        try:
            Template.parse(text).render(values, strict=True, limits=limits)
        except RenderAbortedError:
            pass
        except TemplateError as error:
            raise _describe_error(text, setting, error) from None


def select_checked_templates(container: api.ContainerSpec) -> list[tuple[str, str]]:
    """Return (text, setting) for each template that a manager checks, up to a total length."""
    templates: list[tuple[str, str]] = []
    length_left = _CHECKED_LENGTH_MAX

    def collect(text: str, setting: str) -> str:
        nonlocal length_left
        if "{{" in text and len(text) <= length_left:
            length_left -= len(text)
            templates.append((text, setting))
        return text

    if b"{{" in container.SerializeToString():
        _rewrite_container(copy_with(container), collect)
    return templates


def escape_container(container: api.ContainerSpec) -> None:
    """Escape every "{{" in a container spec in place, so that it isn't treated as a placeholder."""
    _rewrite_container(container, lambda text, _: _escape(text))


def escape_foreign_templates(text: str) -> str:
    """Escape every "{{" in a text, unless it uses Service, Node or Task, or is escaped."""
    return text if _OUR_ACTION.search(text) else _escape(text)


def _escape(text: str) -> str:
    return text.replace("{{", '{{"{{"}}')


def _rewrite_container(container: api.ContainerSpec, rewrite: Callable[[str, str], str]) -> None:
    """Replace each text that can have placeholders with `rewrite(text, setting)`.

    If the text may be a password, `setting` names it for error messages. Otherwise it is empty.
    """
    for number, entry in enumerate(container.env):
        name, equals, value = entry.partition("=")
        setting = f"environment variable {name}"
        container.env[number] = rewrite(name, "") + equals + rewrite(value, setting)
    container.hostname = rewrite(container.hostname, "")
    for mount in container.mounts:
        mount.source, mount.target = rewrite(mount.source, ""), rewrite(mount.target, "")
        mount.volume_subpath = rewrite(mount.volume_subpath, "")
        options, labels = mount.volume_options, mount.volume_labels
        options.update({key: rewrite(options[key], f"volume option {key}") for key in options})
        labels.update({key: rewrite(labels[key], "") for key in labels})


def _expand(text: str, setting: str, values: Values) -> str:
    if "{{" not in text:
        return text
    try:
        return Template.parse(text).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError as error:
        raise _describe_error(text, setting, error) from None


def _describe_error(text: str, setting: str, error: TemplateError) -> PlaceholderError:
    if setting:
        problem = (
            f"The value of the {ellipsis(setting, _SHOWN_WIDTH)} has an invalid placeholder near "
            f"character {error.position + 1}"
        )
    else:
        problem = f"The placeholder in '{ellipsis(text, _SHOWN_WIDTH)}' is not valid ({error})"
    return PlaceholderError(
        f"{problem}. Use a field of .Service, .Node or .Task, such as {{{{.Node.Hostname}}}}. To "
        f'write a literal {{{{, use {{{{"{{{{"}}}}.'
    )
