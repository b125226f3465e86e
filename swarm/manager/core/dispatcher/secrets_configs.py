"""Track the secrets, configs and registry credentials that an agent needs for its tasks.

They are sent once, and only to nodes that need them. They are revoked when the last task that uses
them has ended or been told to stop. A changed registry login is sent with the node's next task.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.scheduler.nodes import is_active
from swarm.manager.core.store import RowKey, View, files_of_container
from swarm.manager.core.store.reverse_index import ReverseIndex
from swarm.model.images.login import login_for

# Secrets and configs are sent in batches of about this size, to avoid blocking the stream.
MESSAGE_BYTES = 1 << 20


def needed_by(task: api.Task, view: View) -> tuple[RowKey, ...]:
    """Return the keys of the secrets, configs and registry login that a task needs."""
    if not is_active(task):
        return ()
    spec = view.spec(task.service_id, task.revision)
    if spec is None:
        return ()
    row = view.get(api.RegistryLogin, login_for(task.service_id, spec).id)
    login = [(api.TABLE_REGISTRY_LOGIN, row.id)] if row is not None else []
    return tuple(dict.fromkeys([*files_of_container(spec.task.container), *login]))


class SentDependencies:
    def __init__(self) -> None:
        self._needs: ReverseIndex[RowKey] = ReverseIndex()
        # The secrets, configs and logins already sent to the agent. For logins, the credentials are
        # kept too, so that changes can be detected.
        self._sent: dict[RowKey, str] = {}

    def has_needs(self, task_id: str) -> bool:
        """Return True if the task uses any secret, config or registry login."""
        return task_id in self._needs.values_by_id

    def set_needs(self, task_id: str, needed: tuple[RowKey, ...]) -> None:
        """Replace the set of secrets, configs and logins that a task needs."""
        if needed:
            self._needs.set_values(task_id, needed)
        else:
            self._needs.remove_id(task_id)

    def unsent_messages(self, view: View) -> Iterator[api.Dependencies]:
        """Yield messages with the secrets, configs and logins that the agent still lacks."""
        message = api.Dependencies()
        for key in self._needs.ids_by_value:
            if self._sent.get(key) == _login_of(key, view):
                continue
            _add_dependency(message, key, view)
            self._sent[key] = _login_of(key, view)
            if message.ByteSize() >= MESSAGE_BYTES:
                yield message
                message = api.Dependencies()
        if message.ByteSize():
            yield message

    def withdraw_unused(self) -> tuple[list[str], list[str], list[str]]:
        """Forget the secrets, configs and logins that no task needs, and return their ids."""
        gone = [key for key in self._sent if key not in self._needs.ids_by_value]
        for key in gone:
            del self._sent[key]
        return (
            _ids_in_table(gone, api.TABLE_SECRET),
            _ids_in_table(gone, api.TABLE_CONFIG),
            _ids_in_table(gone, api.TABLE_REGISTRY_LOGIN),
        )


def _add_dependency(message: api.Dependencies, key: RowKey, view: View) -> None:
    """Add the row to the message. If the row was deleted, the agent will reject the task."""
    table, row_id = key
    if table == api.TABLE_SECRET and (secret := view.secret(row_id)):
        message.secrets.append(secret)
    elif table == api.TABLE_CONFIG and (config := view.config(row_id)):
        message.configs.append(config)
    elif login := _login_of(key, view):
        message.logins.append(api.RegistryLogin(id=row_id, registry_auth=login))


def _login_of(key: RowKey, view: View) -> str:
    table, row_id = key
    row = view.get(api.RegistryLogin, row_id) if table == api.TABLE_REGISTRY_LOGIN else None
    return row.registry_auth if row is not None else ""


def _ids_in_table(keys: Iterable[RowKey], wanted: api.Table.ValueType) -> list[str]:
    return [row_id for table, row_id in keys if table == wanted]
