"""Store the registry logins that requests bring, one for each stack and registry."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.objects import replacement_of, wrap
from swarm.model.images.login import Login, login_for, restrict_to_registry

_LOGIN_BYTES_MAX = 64 << 10


def new_login(service_id: str, spec: api.ServiceSpec, header: str) -> api.RegistryLogin | None:
    """Return the row for an X-Registry-Auth header, or None if it has nothing for the spec's image.

    Raise InvalidRequest if the header is too large.
    """
    if len(header) > _LOGIN_BYTES_MAX:
        raise InvalidRequest(f"the registry login is larger than {_LOGIN_BYTES_MAX >> 10} KiB")
    row = login_for(service_id, spec)
    # The node that pulls the image rejects a malformed header.
    with suppress(ValueError):
        if Login.from_header(header, row.registry) is None:
            return None
    row.registry_auth = restrict_to_registry(header, spec.task.container.image)
    return row


def store_logins(
    view: View, transaction: api.Transaction, logins: Iterable[api.RegistryLogin | None]
) -> None:
    """Add the logins to a transaction. A login is no part of a spec, so it replaces no task."""
    for row in {row.id: row for row in logins if row is not None}.values():
        old = view.get(api.RegistryLogin, row.id)
        if old is None:
            transaction.changes.append(api.Change(create=wrap(row)))
        elif old.registry_auth != row.registry_auth or transaction.changes:
            # An equal login is written too, in case the leader is deleting it as unused.
            row.meta.CopyFrom(old.meta)
            transaction.changes.append(replacement_of(row))


def attach_login(
    view: View, transaction: api.Transaction, spec: api.ServiceSpec, header: str
) -> api.Transaction:
    """Add a login to the transaction that creates or updates one service, and return that."""
    change = transaction.changes[0]
    service_id = change.create.service.id or change.replace.service.id
    store_logins(view, transaction, [new_login(service_id, spec, header)])
    return transaction
