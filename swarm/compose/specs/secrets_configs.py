"""Convert Compose secrets and configs to specs and service references."""

from __future__ import annotations

from typing import TypeVar

from swarm import api
from swarm.compose.errors import ComposeError
from swarm.compose.project import Note, Project
from swarm.compose.specs import unsupported
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.names import Names
from swarm.compose.tree import Mapping
from swarm.model.stacks.stacks import STACK_LABEL

_Spec = TypeVar("_Spec", api.SecretSpec, api.ConfigSpec)
_SOURCES = ("file", "environment", "content")
_ID_MAX = 2**32 - 1


def apply_files(
    container: api.ContainerSpec, fields: Fields, project: Project, names: Names
) -> None:
    """Add the service's secret and config references, or raise ComposeError."""
    for entry in fields.section_list("secrets"):
        name, file = _parse_reference(entry, "secrets", project.secrets, names)
        container.secrets.append(api.SecretReference(secret_name=name, file=file))
    for entry in fields.section_list("configs"):
        name, file = _parse_reference(entry, "configs", project.configs, names, folder="/")
        container.configs.append(api.ConfigReference(config_name=name, file=file))


def _parse_reference(
    entry: Fields, section: str, defined: dict[str, Mapping], names: Names, folder: str = ""
) -> tuple[str, api.FileTarget]:
    source = entry.text("source")
    if not source:
        raise entry.error("source", "is missing. Name a secret or config.")
    name, _ = names.of_resource(source, Fields(defined[source], f"{section}.{source}"))
    file = api.FileTarget(
        name=entry.text("target") or folder + source,
        uid=entry.count("uid", _ID_MAX) or 0,
        gid=entry.count("gid", _ID_MAX) or 0,
    )
    mode = entry.file_mode("mode")
    if mode is not None:
        file.mode = mode
    return name, file


def owned_specs(
    spec_type: type[_Spec], project: Project, names: Names, notes: list[Note]
) -> list[_Spec]:
    """Return the specs of the secrets or configs that are not external, or raise ComposeError."""
    section = "secrets" if spec_type is api.SecretSpec else "configs"
    specs: list[_Spec] = []
    for key, node in (project.secrets if section == "secrets" else project.configs).items():
        fields = Fields(node, f"{section}.{key}")
        name, external = names.of_resource(key, fields)
        if not external:
            labels = fields.text_map("labels") | {STACK_LABEL: names.stack}
            spec = spec_type(
                annotations=api.Annotations(name=name, labels=labels),
                template_driver=fields.text("template_driver"),
                data=_read_data(fields, project.contents.get((section, key))),
            )
            specs.append(spec)
        notes += fields.unread_notes(unsupported.SECRET)
    return specs


def build_secrets(build: Fields, project: Project) -> dict[str, bytes]:
    """Return the contents of the secrets that a `build` section uses, keyed by secret ID.

    Raise ComposeError if a secret doesn't come from a file or from a variable that is set.
    """
    found: dict[str, bytes] = {}
    for entry in build.section_list("secrets"):
        source = entry.text("source")
        content = project.contents.get(("secrets", source))
        if content is None:
            raise entry.error("source", "must name a secret from a file or a variable that is set")
        found[entry.text("target") or source] = content
    return found


def _read_data(fields: Fields, known: bytes | None) -> bytes:
    """Return the content of a secret or config. Pass `known` if it was already read."""
    given = [key for key in _SOURCES if key in fields.node.entries]
    if len(given) > 1:
        raise fields.error(given[1], f"can't be used together with {given[0]}")
    path, variable = fields.text("file"), fields.text("environment")
    content = fields.text("content")
    if known is not None:
        return known
    if variable and not path:
        raise fields.error("environment", f"uses the variable {variable}, which is not set")
    if "content" not in fields.node.entries:
        raise ComposeError(
            fields.node.place, f"{fields.path} has no content. Add a file, or external: true."
        )
    return content.encode()
