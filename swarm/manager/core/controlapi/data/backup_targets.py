"""Validate requests for backup targets. No error quotes a password, a key or a location."""

import hashlib
import re
from collections.abc import Iterator, Mapping

from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.datasets.policy import (
    default_target,
    is_excluded,
    labelled_target,
    policy_of,
)
from swarm.manager.core.datasets.rows import unique_name, written_folders
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import replacement_of
from swarm.model.limits import BACKUP_TARGETS_MAX
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_word
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_FOLDERS,
    BACKUP_KEEP,
    BACKUP_SCHEDULE,
    NO_BACKUP,
)
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import join_names
from swarm.model.transfers import NODE_SCHEME

_PASSWORD_LENGTH_MIN = 12
_S3_LOCATION = re.compile(r"s3:(https?://)?(\[[0-9a-f:]+\]|[\w.-]+)(:\d+)?(/\w[\w.-]*)+", re.ASCII)
# The variables go to restic on the nodes. Others could make it run programs or read files there.
_VARIABLES = (
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
)


def new_target(view: View, request: api.CreateBackupTargetRequest, key: str) -> api.BackupTarget:
    """Return the row of a new target, still without its `key_seed`."""
    check_name("backup target", request.name)
    objects.check_name_free(view, api.BackupTarget, request.name)
    if request.name == NO_BACKUP:
        raise InvalidRequest(
            f"The label {BACKUP.label}={NO_BACKUP} needs this name. Choose another."
        )
    if len(view.rows(api.BackupTarget)) >= BACKUP_TARGETS_MAX:
        raise FailedPrecondition(f"A cluster has at most {BACKUP_TARGETS_MAX} backup targets.")
    _check_password(request.password)
    secrets = api.TargetSecrets(password=request.password)
    location = request.location.rstrip("/")
    target = api.BackupTarget(id=key, name=request.name, location=location, secrets=secrets)
    target.is_default = default_target(view) is None
    target = with_settings(target, request)
    if location.startswith(NODE_SCHEME):
        node = resolve.node(view, location.removeprefix(NODE_SCHEME))
        target.node_id, target.location = node.id, NODE_SCHEME + unique_name(view, node)
    else:
        check_s3_location(location, "node:HOSTNAME")
    return target


def check_s3_location(location: str, alternative: str) -> None:
    if not _S3_LOCATION.fullmatch(location):
        raise InvalidRequest(
            f"The location must look like s3:https://s3.example.com/BUCKET or {alternative}. Keys "
            "belong in the --env-file."
        )


def check_keys(environment: Mapping[str, str]) -> None:
    for name, value in environment.items():
        if name not in _VARIABLES or not value.isprintable():
            raise InvalidRequest(f"The --env-file may set only {', '.join(_VARIABLES)}.")


def with_settings(
    target: api.BackupTarget, request: api.CreateBackupTargetRequest | api.UpdateBackupTargetRequest
) -> api.BackupTarget:
    """Return the target with the keys, schedule, retention and role that the request gives."""
    changed = copy_with(target, schedule=request.schedule or target.schedule)
    changed.keep = request.keep or target.keep
    if request.HasField("is_default"):
        changed.is_default = request.is_default
    for flag, setting, text in (
        ("--schedule", BACKUP_SCHEDULE, request.schedule),
        ("--keep", BACKUP_KEEP, request.keep),
    ):
        try:
            setting.parse(text or setting.default)
        except ValueError as error:
            raise InvalidRequest(
                f"The value of {flag} is invalid: {error}. Use a value such as {setting.default}."
            ) from None
    check_keys(request.environment)
    if request.environment:
        changed.secrets.environment.clear()
        changed.secrets.environment.update(request.environment)
    return changed


def store_target(view: View, target: api.BackupTarget, who: str) -> api.Transaction:
    """Build a transaction that adds or changes a target. The cluster has at most one default."""
    write = objects.replace if target.meta.version else objects.create
    transaction = write(target, who)
    for other in view.rows(api.BackupTarget) if target.is_default else ():
        if other.is_default and other.id != target.id:
            transaction.changes.append(replacement_of(copy_with(other, is_default=False)))
    return transaction


def warn_of_ended_backups(view: View, old: api.BackupTarget, *, is_removed: bool) -> list[str]:
    """Return warnings for a target that is about to be removed, or to stop being the default."""
    warnings: list[str] = []
    if old.is_default:
        warnings.append(
            "The cluster's state and the volumes without a label are no longer backed up. To go "
            "on, run `swarmctl backup target update --default TARGET`."
        )
    specs = (view.current_spec(row.id) for row in (view.services() if is_removed else ()))
    if names := sorted(one.annotations.name for one in specs if labelled_target(one) == old.name):
        warnings.append(f"These services are no longer backed up: {join_names(names)}.")
    return warnings


def derive_key_seed(target: api.BackupTarget) -> bytes:
    """Stretch the password, so that a node can't guess it from its key. This call blocks."""
    salt = f"swarm backup target {target.name}".encode()
    return hashlib.scrypt(
        target.secrets.password.encode(), salt=salt, n=2**15, r=8, p=3, maxmem=2**26
    )


def find_target(view: View, name: str) -> api.BackupTarget:
    """Return the target with this name, or else the cluster's default or only one."""
    name = name or (default_target(view) or api.BackupTarget()).name
    found = [row for row in view.rows(api.BackupTarget) if name in ("", row.name)]
    if len(found) > 1:
        names = ", ".join(sorted(row.name for row in found))
        raise InvalidRequest(
            f"The cluster has no default target. Name one of {names} with --target."
        )
    if not found:
        raise InvalidRequest(
            f"There is no backup target{f' {name}' if name else ''}. Add it with `swarmctl "
            f"backup target add {quote_word(name or 'NAME')} LOCATION --password-file FILE`.",
            ErrorCode.NOT_FOUND,
        )
    return found[0]


def warn_of_idle_labels(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    """Yield a warning for backup labels that have no effect."""
    name, labels = labelled_target(spec), spec.annotations.labels
    has_settings = any(f"{BACKUP.label}." in key for key in labels)
    services = view.services_of_stack(stack_of(labels)) if has_settings else ()
    others = [view.current_spec(row.id) for row in services]
    if name and view.get_by_name(api.BackupTarget, name) is None:
        yield (
            f"Nothing is backed up until you add the target {name} with `swarmctl backup target "
            f"add {quote_word(name)} LOCATION --password-file FILE`."
        )
    elif has_settings and not (is_excluded(spec) or policy_of(view, [spec, *others])):
        yield "Nothing is backed up until the cluster has a default target."
    named = BACKUP_FOLDERS.value_in(spec) - {""}
    if unknown := sorted(named - {*written_folders(spec)}):
        yield (
            f"The label {BACKUP_FOLDERS.label} names {join_names(unknown)}, but the service has no "
            "writable bind mount with that source on its node's own disk."
        )


def _check_password(password: str) -> None:
    if len(password) < _PASSWORD_LENGTH_MIN or not password.isprintable():
        raise InvalidRequest(
            f"The password must be one line of at least {_PASSWORD_LENGTH_MIN} characters. Make "
            "one with `openssl rand -hex 20`."
        )
    if password != password.strip():  # restic would read another password from the same file.
        raise InvalidRequest("The password must not begin or end with a space.")
