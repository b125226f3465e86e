"""Resolve and validate the secrets and configs that a service spec refers to.

Source: swarmkit manager/controlapi/service.go (validateSecretRefsSpec, checkSecretExistence).
"""

import posixpath
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.controlapi.secrets.stack_versions import newest
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.model.containers.file_target import FILE_PERMISSIONS, SECRETS_FOLDER, target_path
from swarm.model.quoting import quote_word
from swarm.model.services import defaults
from swarm.model.stacks.stacks import STACK_LABEL


def resolve(view: View, container: api.ContainerSpec) -> None:
    """Resolve a container's secret and config references, or raise InvalidRequest."""
    missing: dict[str, list[str]] = {}
    for reference in (*container.secrets, *container.configs):
        noun, row_type, key, name = _describe_reference(reference)
        row = view.get(row_type, key) if key else view.get_by_name(row_type, name)
        if row is None:
            missing.setdefault(noun, []).append(name or key)
            continue
        name = row.spec.annotations.name
        if isinstance(reference, api.SecretReference):
            reference.secret_id, reference.secret_name = row.id, name
        else:
            reference.config_id, reference.config_name = row.id, name
        _fill_in(reference.file, name)
    for noun, names in missing.items():
        plural = "" if len(names) == 1 else "s"
        raise InvalidRequest(
            f"{noun}{plural} not found: {', '.join(names)}. Create a {noun} before the "
            f"services that use it, with `swarmctl {noun} create {quote_word(names[0])} FILE`.",
            ErrorCode.NOT_FOUND,
        )


def check_exist(view: View, service: api.Service, revision: int, earlier: api.ServiceSpec) -> None:
    """Raise InvalidRequest if a rollback needs a secret or config that has been removed."""
    container, stack = earlier.task.container, earlier.annotations.labels.get(STACK_LABEL, "")
    gone: list[str] = []
    for reference in (*container.secrets, *container.configs):
        noun, row_type, key, name = _describe_reference(reference)
        if view.get(row_type, key) is None:
            latest = newest(view, row_type, stack, name)
            hint = f" (its newest version is {latest.spec.annotations.name})" if latest else ""
            gone.append(f"{noun} {name} was removed{hint}")
    if gone:
        raise FailedPrecondition(
            f"Service {service.name} can't return to revision {revision}: {', '.join(gone)}. "
            f"See its other revisions with `swarmctl history service {service.name}`."
        )


def check(container: api.ContainerSpec) -> None:
    """Raise InvalidRequest for invalid file targets. Call `resolve` first."""
    taken: dict[str, str] = {}
    for reference in (*container.secrets, *container.configs):
        noun, _, _, name = _describe_reference(reference)
        target = target_path(reference)
        if "\0" in target or target in ("/", SECRETS_FOLDER):
            raise InvalidRequest(
                f"{noun} {name}: the target '{reference.file.name}' is not a valid file path. "
                "Give a file's name or its absolute path."
            )
        if target in taken:
            raise InvalidRequest(
                f"{noun} references '{taken[target]}' and '{name}' have a conflicting "
                f"target: '{reference.file.name}'. Choose another target for one of them."
            )
        taken[target] = name
    for mount in container.mounts:
        if (path := posixpath.normpath(mount.target)) in taken:
            raise InvalidRequest(
                f"duplicate mount point: {taken[path]} is already mounted at {path}. Choose "
                "another target for one of them."
            )


def warnings_about(container: api.ContainerSpec) -> Iterator[str]:
    """Yield a warning for each file mode that was probably written in decimal, such as 600."""
    for reference in (*container.secrets, *container.configs):
        noun, _, _, name = _describe_reference(reference)
        if (mode := reference.file.mode) > FILE_PERMISSIONS:
            yield (
                f"The {noun} {name} has the mode {mode} in decimal, which gives the permissions "
                f"0{mode & FILE_PERMISSIONS:o}. Write modes in octal, such as 0600."
            )


def _fill_in(file: api.FileTarget, name: str) -> None:
    file.name = file.name or name
    if not file.HasField("mode"):
        file.mode = defaults.FILE_MODE


def _describe_reference(
    reference: api.SecretReference | api.ConfigReference,
) -> tuple[str, type[api.Secret | api.Config], str, str]:
    """Return the kind ("secret" or "config"), class, id and name of the referenced object."""
    if isinstance(reference, api.SecretReference):
        return "secret", api.Secret, reference.secret_id, reference.secret_name
    return "config", api.Config, reference.config_id, reference.config_name
