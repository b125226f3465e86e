"""The control API method that streams the current objects and then every change to them."""

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.api.views import without_data, without_secrets
from swarm.manager.core.store import Store, StoreChange, StoreObject
from swarm.manager.core.validate.registry_login import without_login
from swarm.manager.manager import Unavailable

_PAGE = 200


class WatchMethods(ControlRequests):
    async def Watch(
        self, request: api.WatchRequest, context: Context
    ) -> AsyncIterator[api.WatchResponse]:
        await self.read(context)
        watch = self.manager.watches.open()
        try:
            # Don't await between opening the watch and reading the store, or they get out of step.
            for page in self._initial_pages(request):
                yield page
            while (changes := await watch.next()) is not None:
                answer = _build_response(changes, request)
                if answer.events:
                    yield answer
            raise Unavailable("The events came faster than they were read. Start again.")
        finally:
            self.manager.watches.close(watch)

    def _initial_pages(self, request: api.WatchRequest) -> Iterator[api.WatchResponse]:
        """Yield the changes that a resuming client missed, or else the current rows in pages."""
        store = self.manager.store
        if request.after_revision:
            missed = store.changes_since(request.after_revision)
            if missed is not None:
                answer = _build_response(missed, request)
                answer.revision, answer.current = store.store_version, True
                yield answer
                return
        revision, rows = store.store_version, list(_current_rows(store, request))
        for start in range(0, max(1, len(rows)), _PAGE):
            events = [api.WatchEvent(object=to_object(row)) for row in rows[start : start + _PAGE]]
            is_last = start + _PAGE >= len(rows)
            yield api.WatchResponse(revision=revision, events=events, current=is_last)


def to_object(item: StoreObject) -> api.Object:
    """In its envelope, without secrets."""
    match item:
        case api.Cluster():
            return api.Object(cluster=without_secrets(item))
        case api.Node():
            return api.Object(node=item)
        case api.Service():
            return api.Object(service=without_login(item))
        case api.ServiceRevision():
            return api.Object(service_revision=item)
        case api.Task():
            return api.Object(task=item)
        case api.Member():
            return api.Object(member=item)
        case api.Secret():
            return api.Object(secret=without_data(item))
        case api.Config():
            return api.Object(config=item)
        case api.Image():
            return api.Object(image=item)


def _current_rows(store: Store, request: api.WatchRequest) -> Iterable[StoreObject]:
    """What is, of the tables asked for."""
    tables, service_id = set(request.tables), request.service_id
    if api.TABLE_CLUSTER in tables and (cluster := store.cluster()) is not None:
        yield cluster
    if api.TABLE_NODE in tables:
        yield from store.nodes()
    if api.TABLE_MEMBER in tables:
        yield from store.members()
    if api.TABLE_SECRET in tables:
        yield from store.secrets()
    if api.TABLE_CONFIG in tables:
        yield from store.configs()
    if api.TABLE_IMAGE in tables:
        yield from store.images()
    one = store.service(service_id) if service_id else None
    services = ([one] if one else []) if service_id else list(store.services())
    if api.TABLE_SERVICE in tables:
        yield from services
    if api.TABLE_SERVICE_REVISION in tables:
        for service in services:
            for revision in store.revisions_of_service(service.id):
                row = store.revision_row(service.id, revision)
                if row is not None:
                    yield row
    if api.TABLE_TASK in tables:
        yield from store.tasks_of_service(service_id) if service_id else store.tasks()


def _build_response(changes: Sequence[StoreChange], request: api.WatchRequest) -> api.WatchResponse:
    answer = api.WatchResponse()
    tables = set(request.tables)
    for change in changes:
        item = change.new if change.new is not None else change.old
        if (
            item is None
            or change.table not in tables
            or not _matches_service(item, request.service_id)
        ):
            continue
        answer.events.append(api.WatchEvent(object=to_object(item), deleted=change.new is None))
        answer.revision = change.revision
    return answer


def _matches_service(item: StoreObject, service_id: str) -> bool:
    if not service_id:
        return True
    match item:
        case api.Service():
            return item.id == service_id
        case api.ServiceRevision() | api.Task():
            return item.service_id == service_id
        case _:
            return True
