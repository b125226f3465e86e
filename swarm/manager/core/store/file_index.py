"""Secrets and configs: their names, and what is said when one can't go."""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store.objects import noun_of, table_of

FileKey = tuple[api.Table.ValueType, str]
FILE_TABLES = (api.TABLE_SECRET, api.TABLE_CONFIG)


def files_of_container(container: api.ContainerSpec) -> Iterator[FileKey]:
    """The secrets, then the configs that it needs; one may come twice."""
    for secret in container.secrets:
        yield api.TABLE_SECRET, secret.secret_id
    for config in container.configs:
        yield api.TABLE_CONFIG, config.config_id


def file_name_taken(row: api.Secret | api.Config) -> str:
    noun, name = noun_of(table_of(row)), row.spec.annotations.name
    return f"{noun} {name} already exists. Choose another name, or remove that {noun}."


def file_in_use(row: api.Secret | api.Config, services: list[str]) -> str:
    """Docker's words, and what to do."""
    noun, name = noun_of(table_of(row)), row.spec.annotations.name
    which = "service" if len(services) == 1 else "services"
    return (
        f"{noun} '{name}' is in use by the following {which}: {', '.join(services)}. Remove "
        f"it from the service with `swarmctl service update --{noun}-rm {name}`."
    )


class FileIndex:
    def __init__(self) -> None:
        self.ids_by_name: dict[tuple[int, str], str] = {}

    def move_file(
        self,
        table: api.Table.ValueType,
        old: api.Secret | api.Config | None,
        new: api.Secret | api.Config | None,
    ) -> None:
        if old is not None:
            del self.ids_by_name[table, old.spec.annotations.name]
        if new is not None:
            self.ids_by_name[table, new.spec.annotations.name] = new.id
