"""Expand placeholders such as {{.Node.Hostname}} in --hostname, --env and --mount.

Placeholders are Go templates over the fields of Service, Node and Task.
Source: docs.docker.com, docker service create, "Create services using templates".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from swarm import api
from swarm.gotemplate import UNTRUSTED_LIMITS, Limits, Template, TemplateError
from swarm.gotemplate.errors import RenderAbortedError
from swarm.gotemplate.values import StrictTextMap
from swarm.model.messages import copy_with
from swarm.model.tasks import container_name_of
from swarm.model.units import ellipsis

_SHOWN_WIDTH = 100
# A manager checks this many characters of one spec's templates, which takes up to 30 ms.
_CHECKED_LENGTH_MAX = 4096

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
    _rewrite_container(container, lambda text: expand(text, values))


def check_placeholders(spec: api.ServiceSpec) -> None:
    """Raise PlaceholderError if a placeholder has a syntax error or names an unknown field.

    Managers call this, so its work is limited. Only the task's node finds errors in very long or
    slow templates, and errors that depend on the node or the task.
    """
    if not (templates := select_checked_templates(spec.task.container)):
        return
    task = api.Task(service_name=spec.annotations.name, slot=1)
    values = placeholder_values(task, spec, "", "", api.Platform())
    for text in templates:
        limits = Limits(steps=len(text), characters=_CHECKED_LENGTH_MAX)
        try:
            Template.parse(text).render(values, strict=True, limits=limits)
        except RenderAbortedError:
            pass
        except TemplateError as error:
            # The value of an environment variable may be a password.
            name, equals, _ = text.partition("=")
            raise _describe_error(f"{name}=…" if equals else text, error) from None


def select_checked_templates(container: api.ContainerSpec) -> list[str]:
    """Return the texts with placeholders that a manager checks. Their total length is limited."""
    templates: list[str] = []
    length_left = _CHECKED_LENGTH_MAX

    def collect(text: str) -> str:
        nonlocal length_left
        if "{{" in text and len(text) <= length_left:
            length_left -= len(text)
            templates.append(text)
        return text

    if b"{{" in container.SerializeToString():
        _rewrite_container(copy_with(container), collect)
    return templates


def escape_container(container: api.ContainerSpec) -> None:
    """Escape every "{{" in a container spec in place, so that it isn't treated as a placeholder."""
    _rewrite_container(container, lambda text: text.replace("{{", '{{"{{"}}'))


def _rewrite_container(container: api.ContainerSpec, rewrite: Callable[[str], str]) -> None:
    container.env[:] = [rewrite(entry) for entry in container.env]
    container.hostname = rewrite(container.hostname)
    for mount in container.mounts:
        mount.source, mount.target = rewrite(mount.source), rewrite(mount.target)
        for texts in (mount.volume_options, mount.volume_labels):
            texts.update({key: rewrite(text) for key, text in texts.items()})


def expand(text: str, values: Values) -> str:
    """Expand every placeholder in `text`. Raise PlaceholderError if one is invalid."""
    if "{{" not in text:
        return text
    try:
        return Template.parse(text).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError as error:
        raise _describe_error(text, error) from None


def _describe_error(text: str, error: TemplateError) -> PlaceholderError:
    return PlaceholderError(
        f"The placeholder in '{ellipsis(text, _SHOWN_WIDTH)}' is not valid ({error}). "
        f"Use a field of .Service, .Node or .Task, such as {{{{.Node.Hostname}}}}. To "
        f'write a literal {{{{, use {{{{"{{{{"}}}}.'
    )
