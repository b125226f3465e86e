"""Create, update, remove a secret or a config: requests to transactions.

Sources: swarmkit manager/controlapi/secret.go, config.go and api/validation/secrets.go.
"""

import re

from swarm import api
from swarm.manager.core.store import Ids, View, noun_of, table_of, wrap
from swarm.manager.core.store.file_index import file_in_use, file_name_taken
from swarm.manager.core.validate.annotations import check_labels
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest

# Docker's: of what is smaller than this.
SECRET_BYTES_END = 500 << 10
CONFIG_BYTES_END = 1000 << 10
NAME_LENGTH_MAX = 64
TEMPLATE_DRIVERS = ("", "golang")
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]*[a-zA-Z0-9])?")


def create_secret(view: View, spec: api.SecretSpec, ids: Ids, who: str) -> api.Transaction:
    """Its id is the first that `ids` makes. Raises InvalidRequest."""
    row = api.Secret(id=ids.new(), spec=spec, who=who)
    return _create_row(row, view.secret_by_name(spec.annotations.name), SECRET_BYTES_END)


def create_config(view: View, spec: api.ConfigSpec, ids: Ids, who: str) -> api.Transaction:
    """Its id is the first that `ids` makes. Raises InvalidRequest."""
    row = api.Config(id=ids.new(), spec=spec, who=who)
    return _create_row(row, view.config_by_name(spec.annotations.name), CONFIG_BYTES_END)


def update_secret(
    view: View, secret_id: str, version: int, spec: api.SecretSpec, who: str
) -> api.Transaction:
    """Other labels. Raises InvalidRequest."""
    current = view.secret(secret_id)
    if current is None:
        raise _not_found("secret", secret_id)
    new = api.Secret()
    new.CopyFrom(current)
    return _update_row(current, new, version, spec, who)


def update_config(
    view: View, config_id: str, version: int, spec: api.ConfigSpec, who: str
) -> api.Transaction:
    """Other labels. Raises InvalidRequest."""
    current = view.config(config_id)
    if current is None:
        raise _not_found("config", config_id)
    new = api.Config()
    new.CopyFrom(current)
    return _update_row(current, new, version, spec, who)


def remove_secret(view: View, secret_id: str, who: str) -> api.Transaction:
    """Raises InvalidRequest while a service uses it."""
    current = view.secret(secret_id)
    if current is None:
        raise _not_found("secret", secret_id)
    return _remove_row(view, current, who)


def remove_config(view: View, config_id: str, who: str) -> api.Transaction:
    """Raises InvalidRequest while a service uses it."""
    current = view.config(config_id)
    if current is None:
        raise _not_found("config", config_id)
    return _remove_row(view, current, who)


def _create_row(
    row: api.Secret | api.Config, holder: api.Secret | api.Config | None, bytes_end: int
) -> api.Transaction:
    noun = noun_of(table_of(row))
    _check_name(noun, row.spec.annotations.name)
    check_labels(f"{noun} labels", row.spec.annotations.labels)
    if not 0 < len(row.spec.data) < bytes_end:
        raise InvalidRequest(f"{noun} data must be larger than 0 and less than {bytes_end} bytes")
    if row.spec.template_driver not in TEMPLATE_DRIVERS:
        raise InvalidRequest(
            f"Template driver '{row.spec.template_driver}' is not supported. Use golang."
        )
    if holder is not None:
        raise InvalidRequest(file_name_taken(row), ErrorCode.ALREADY_EXISTS)
    return api.Transaction(who=row.who, changes=[api.Change(create=wrap(row))])


def _update_row(
    current: api.Secret | api.Config,
    new: api.Secret | api.Config,
    version: int,
    spec: api.SecretSpec | api.ConfigSpec,
    who: str,
) -> api.Transaction:
    noun = noun_of(table_of(current))
    if version != current.meta.version:
        raise InvalidRequest(
            f"update out of sequence: somebody else has changed {noun} "
            f"{current.spec.annotations.name}. Run the command again.",
            ErrorCode.CONFLICT,
        )
    check_labels(f"{noun} labels", spec.annotations.labels)
    same = (
        spec.annotations.name in ("", current.spec.annotations.name)
        and spec.data in (b"", current.spec.data)
        and spec.template_driver in ("", current.spec.template_driver)
    )
    if not same:
        raise InvalidRequest(
            f"only updates to Labels are allowed. For other content, create a new {noun} and "
            "update the services to use it."
        )
    new.spec.annotations.labels.clear()
    new.spec.annotations.labels.update(spec.annotations.labels)
    change = api.Change(replace=wrap(new), expected_version=version)
    return api.Transaction(who=who, changes=[change])


def _remove_row(view: View, row: api.Secret | api.Config, who: str) -> api.Transaction:
    table: api.Table.ValueType = table_of(row)
    users = view.services_using(table, row.id)
    if users:
        raise InvalidRequest(file_in_use(row, users), ErrorCode.FAILED_PRECONDITION)
    return delete_row(row, who)


def delete_row(row: api.Secret | api.Config, who: str) -> api.Transaction:
    """It goes, whoever uses it: where that is found to be so, the transaction is refused."""
    change = api.Change(delete=api.Deletion(table=table_of(row), id=row.id))
    return api.Transaction(who=who, changes=[change])


def _check_name(noun: str, name: str) -> None:
    if not name:
        raise InvalidRequest(f"the {noun} needs a name")
    if len(name) > NAME_LENGTH_MAX or not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid name '{name}': only {NAME_LENGTH_MAX} [a-zA-Z0-9-_.] characters allowed, and "
            "the start and end character must be [a-zA-Z0-9]"
        )


def _not_found(noun: str, key: str) -> InvalidRequest:
    return InvalidRequest(f"{noun} {key} not found", ErrorCode.NOT_FOUND)
