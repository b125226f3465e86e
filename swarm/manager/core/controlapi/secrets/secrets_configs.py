"""Transactions that create and update secrets and configs.

Sources: swarmkit manager/controlapi/secret.go, config.go and api/validation/secrets.go.
"""

import re
from copy import deepcopy

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_labels
from swarm.manager.core.errors import InvalidRequest, out_of_sequence
from swarm.manager.core.store import Ids, View, noun_of, table_of
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import CONFIG_BYTES_END, SECRET_BYTES_END
from swarm.model.stacks.stacks import SECRET_NAME_LENGTH_MAX

TEMPLATE_DRIVERS = ("", "golang")
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]*[a-zA-Z0-9])?")


def create(
    view: View,
    spec: api.SecretSpec | api.ConfigSpec,
    ids: Ids,
    who: str,
    *,
    may_be_empty: bool = False,
) -> api.Transaction:
    """Build a transaction that creates a secret or config, taking its id from `ids`."""
    if isinstance(spec, api.SecretSpec):
        row, bytes_end = api.Secret(id=ids.new(), spec=spec, who=who), SECRET_BYTES_END
    else:
        row, bytes_end = api.Config(id=ids.new(), spec=spec, who=who), CONFIG_BYTES_END
    noun = noun_of(table_of(row))
    _check_name(noun, row.spec.annotations.name)
    check_labels(f"{noun} labels", row.spec.annotations.labels)
    if not (spec.data or may_be_empty) or len(spec.data) >= bytes_end:
        remedy = "Mount a larger file from your project" if spec.data else "Give it some content"
        raise InvalidRequest(
            f"{noun} data must be larger than 0 and less than {bytes_end} bytes. {remedy}."
        )
    if row.spec.template_driver not in TEMPLATE_DRIVERS:
        raise InvalidRequest(
            f"Template driver '{row.spec.template_driver}' is not supported. Use golang."
        )
    objects.check_name_free(view, type(row), spec.annotations.name)
    return objects.create(row, who)


def update(
    view: View, key: str, version: int, spec: api.SecretSpec | api.ConfigSpec, who: str
) -> api.Transaction:
    """Build a transaction that updates a secret's or config's labels. Reject other changes."""
    current = objects.require(
        view, api.Secret if isinstance(spec, api.SecretSpec) else api.Config, key
    )
    noun = noun_of(table_of(current))
    if version != current.meta.version:
        raise out_of_sequence(f"{noun} {current.spec.annotations.name}")
    check_labels(f"{noun} labels", spec.annotations.labels)
    same = (
        spec.annotations.name in ("", current.spec.annotations.name)
        and spec.data in (b"", current.spec.data)
        and spec.template_driver in ("", current.spec.template_driver)
    )
    if not same:
        raise InvalidRequest(
            f"only updates to Labels are allowed. For other content, create a new {noun} and "
            "update the services to use it.",
            kind=ErrorKind.ONLY_LABELS_CHANGE,
        )
    new = deepcopy(current)
    new.spec.annotations.labels.clear()
    new.spec.annotations.labels.update(spec.annotations.labels)
    return objects.replace(new, who)


def _check_name(noun: str, name: str) -> None:
    if not name:
        raise InvalidRequest(f"the {noun} needs a name")
    if len(name) > SECRET_NAME_LENGTH_MAX or not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"invalid name '{name}': only {SECRET_NAME_LENGTH_MAX} [a-zA-Z0-9-_.] characters "
            "allowed, and the start and end character must be [a-zA-Z0-9]"
        )
