"""Which services use which secrets, configs and images.

A service uses what its wanted spec names, or a spec whose tasks are still wanted. What the spec
names that it may be rolled back to, it uses as well: a secret or a config while an update is under
way or paused, an image at any time. Older specs, which history keeps, hold nothing back.
"""

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.store.file_index import FileKey, files_of_container


def image_id_of(container: api.ContainerSpec) -> str:
    """The digest that it is pinned to; empty for a name alone."""
    return container.image.partition("@")[2]


def revisions_in_use(table: api.Table.ValueType, service: api.Service) -> tuple[int, ...]:
    """Those whose rows of this table must be there, whether tasks of them are wanted or not."""
    updating = service.update.state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_PAUSED)
    if updating or table == api.TABLE_IMAGE:
        return service.revision, service.previous_revision
    return (service.revision,)


class NamingIndex:
    def __init__(self) -> None:
        # The revisions that name a row, by their ids.
        self.named_in: dict[FileKey, dict[str, api.ServiceRevision]] = {}

    def move_revision(
        self, old: api.ServiceRevision | None, new: api.ServiceRevision | None
    ) -> None:
        if old is not None:
            for key in dict.fromkeys(_named_by(old.spec.task.container)):
                named_in = self.named_in[key]
                del named_in[old.id]
                if not named_in:
                    del self.named_in[key]
        if new is not None:
            for key in _named_by(new.spec.task.container):
                self.named_in.setdefault(key, {})[new.id] = new


def _named_by(container: api.ContainerSpec) -> Iterator[FileKey]:
    yield from files_of_container(container)
    if image_id := image_id_of(container):
        yield api.TABLE_IMAGE, image_id
