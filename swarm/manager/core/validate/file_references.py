"""Resolution and validation of the secrets and configs that a service spec refers to.

Source: swarmkit manager/controlapi/service.go (validateSecretRefsSpec, checkSecretExistence).
"""

import posixpath
from collections.abc import Iterable

from swarm import api
from swarm.manager.core.store import View, files_of_container, precondition
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest
from swarm.manager.core.validate.stack_files import newest
from swarm.model import defaults
from swarm.model.file_target import SECRETS_FOLDER, target_path
from swarm.model.stacks import STACK_LABEL

_MODE_MAX = 0o777


def resolve(view: View, container: api.ContainerSpec) -> None:
    """Fill in each reference's id, name and target. Raise InvalidRequest if one is not found."""
    missing: dict[str, list[str]] = {}
    for reference in container.secrets:
        secret = _find_secret(view, reference)
        if secret is None:
            missing.setdefault("secret", []).append(reference.secret_name or reference.secret_id)
            continue
        reference.secret_id, reference.secret_name = secret.id, secret.spec.annotations.name
        _fill_in(reference.file, reference.secret_name)
    for reference in container.configs:
        config = _find_config(view, reference)
        if config is None:
            missing.setdefault("config", []).append(reference.config_name or reference.config_id)
            continue
        reference.config_id, reference.config_name = config.id, config.spec.annotations.name
        _fill_in(reference.file, reference.config_name)
    for noun, names in missing.items():
        plural = "" if len(names) == 1 else "s"
        raise InvalidRequest(
            f"{noun}{plural} not found: {', '.join(names)}. Create a {noun} before the "
            "services that use it.",
            ErrorCode.NOT_FOUND,
        )


def check_exist(view: View, service: api.Service, revision: int, earlier: api.ServiceSpec) -> None:
    """Raise InvalidRequest if a secret or config of the earlier revision has been removed."""
    container, stack = earlier.task.container, earlier.annotations.labels.get(STACK_LABEL, "")
    gone = [
        _removed_text(
            "secret", secret.secret_name, newest(view.secrets(), stack, secret.secret_name)
        )
        for secret in container.secrets
        if _find_secret(view, secret) is None
    ]
    gone += [
        _removed_text(
            "config", config.config_name, newest(view.configs(), stack, config.config_name)
        )
        for config in container.configs
        if _find_config(view, config) is None
    ]
    if gone:
        raise InvalidRequest(
            f"Service {service.name} can't return to revision {revision}: {', '.join(gone)}. "
            f"See its other revisions with `swarmctl history service {service.name}`.",
            ErrorCode.FAILED_PRECONDITION,
        )


def _removed_text(noun: str, name: str, version: api.Secret | api.Config | None) -> str:
    there = f" (its newest version is {version.spec.annotations.name})" if version else ""
    return f"{noun} {name} was removed{there}"


def check(container: api.ContainerSpec) -> None:
    """Raise InvalidRequest for invalid file modes or targets. Call `resolve` first."""
    taken: dict[str, str] = {}
    references: Iterable[api.SecretReference | api.ConfigReference] = (
        *container.secrets,
        *container.configs,
    )
    for reference in references:
        is_secret = isinstance(reference, api.SecretReference)
        noun = "secret" if is_secret else "config"
        name = reference.secret_name if is_secret else reference.config_name
        if reference.file.mode > _MODE_MAX:
            raise InvalidRequest(
                f"{noun} {name}: mode {reference.file.mode:o} is invalid: it is at most "
                f"{_MODE_MAX:o}"
            )
        target = target_path(reference)
        if "\0" in target or target in ("/", SECRETS_FOLDER):
            raise InvalidRequest(
                f"{noun} {name}: the target '{reference.file.name}' is not a valid file path"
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
                f"duplicate mount point: {taken[path]} is already mounted at {path}"
            )


def preconditions(view: View, container: api.ContainerSpec) -> list[api.Guard]:
    """They hold while what the spec names is there."""
    rows = (
        view.secret(key) or view.config(key)
        for _, key in dict.fromkeys(files_of_container(container))
    )
    return [precondition(row) for row in rows if row is not None]


def _find_secret(view: View, reference: api.SecretReference) -> api.Secret | None:
    if reference.secret_id:
        return view.secret(reference.secret_id)
    return view.secret_by_name(reference.secret_name)


def _find_config(view: View, reference: api.ConfigReference) -> api.Config | None:
    if reference.config_id:
        return view.config(reference.config_id)
    return view.config_by_name(reference.config_name)


def _fill_in(file: api.FileTarget, name: str) -> None:
    file.name = file.name or name
    if not file.HasField("mode"):
        file.mode = defaults.FILE_MODE
