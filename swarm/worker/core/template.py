"""Expand placeholders such as {{.Node.Hostname}} in --hostname, --env and --mount.

Placeholders are Go templates over the fields of Service, Node and Task.
Source: docs.docker.com, docker service create, "Create services using templates".
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.gotemplate import UNTRUSTED_LIMITS, Template, TemplateError
from swarm.model.units import ellipsis

_SHOWN_WIDTH = 100

Values = Mapping[str, "str | Values"]


class PlaceholderError(ValueError):
    """A value in a service spec contains an invalid template placeholder."""


def expand(text: str, values: Values) -> str:
    """Expand every placeholder in `text`. Raise PlaceholderError if one is invalid."""
    if "{{" not in text:
        return text
    try:
        return Template.parse(text).render(values, strict=True, limits=UNTRUSTED_LIMITS)
    except TemplateError as error:
        raise PlaceholderError(
            f"The placeholder in '{ellipsis(text, _SHOWN_WIDTH)}' is not valid ({error}). "
            f"Use a field of .Service, .Node or .Task, such as {{{{.Node.Hostname}}}}. To "
            f'write a literal {{{{, use {{{{"{{{{"}}}}.'
        ) from None
