"""Validate requests for backup targets. No error quotes a password, a key or a location."""

import hashlib
import re
from collections.abc import Iterator

from swarm import api
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.validate import objects, resolve
from swarm.manager.core.validate.annotations import check_name
from swarm.manager.core.volumes.groups import backup_target_of
from swarm.manager.core.volumes.records import unique_name
from swarm.model.limits import BACKUP_TARGETS_MAX
from swarm.model.settings import BACKUP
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
    if len(view.rows(api.BackupTarget)) >= BACKUP_TARGETS_MAX:
        raise FailedPrecondition(f"A cluster has at most {BACKUP_TARGETS_MAX} backup targets.")
    _check_secrets(request)
    secrets = api.TargetSecrets(password=request.password, environment=request.environment)
    location = request.location.rstrip("/")
    target = api.BackupTarget(id=key, name=request.name, location=location, secrets=secrets)
    if location.startswith(NODE_SCHEME):
        node = resolve.node(view, location.removeprefix(NODE_SCHEME))
        target.node_id, target.location = node.id, NODE_SCHEME + unique_name(view, node)
    elif not _S3_LOCATION.fullmatch(location):
        raise InvalidRequest(
            "The location must look like s3:https://s3.example.com/BUCKET or node:HOSTNAME. Keys "
            "belong in the --env-file."
        )
    return target


def derive_key_seed(target: api.BackupTarget) -> bytes:
    """Stretch the password, so that a node can't guess it from its key. This call blocks."""
    salt = f"swarm backup target {target.name}".encode()
    return hashlib.scrypt(
        target.secrets.password.encode(), salt=salt, n=2**15, r=8, p=3, maxmem=2**26
    )


def find_target(view: View, name: str) -> api.BackupTarget:
    """Return the target with this name, or the cluster's only one if the name is empty."""
    targets = list(view.rows(api.BackupTarget))
    found = [row for row in targets if name in ("", row.name)]
    if len(found) > 1:
        names = ", ".join(sorted(row.name for row in found))
        raise InvalidRequest(
            f"The volume has no backup target of its own. Name one of {names}, with --to for a "
            "backup or with --from for a restore."
        )
    if not found:
        raise InvalidRequest(
            f"There is no backup target{f' {name}' if name else ''}. Add it with `swarmctl "
            f"backup-target add {name or 'NAME'} LOCATION --password-file FILE`.",
            ErrorCode.NOT_FOUND,
        )
    return found[0]


def warn_of_missing_target(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    name = backup_target_of(spec)
    if name and view.get_by_name(api.BackupTarget, name) is None:
        yield (
            f"Nothing is backed up until you add the target {name} with `swarmctl backup-target "
            "add`."
        )
    elif not name and any(key.startswith(f"{BACKUP.label}.") for key in spec.annotations.labels):
        yield f"Nothing is backed up until the label {BACKUP.label} names a target."


def _check_secrets(request: api.CreateBackupTargetRequest) -> None:
    password = request.password
    if len(password) < _PASSWORD_LENGTH_MIN or not password.isprintable():
        raise InvalidRequest(
            f"The password must be one line of at least {_PASSWORD_LENGTH_MIN} characters. Make "
            "one with `openssl rand -hex 20`."
        )
    if password != password.strip():  # restic would read another password from the same file.
        raise InvalidRequest("The password must not begin or end with a space.")
    for name, value in request.environment.items():
        if name not in _VARIABLES or not value.isprintable():
            raise InvalidRequest(f"The --env-file may set only {', '.join(_VARIABLES)}.")
