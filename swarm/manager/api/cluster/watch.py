"""The control API method that streams the current objects and then every change to them."""

from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.store import Store, StoreChange, StoreObject, redacted
from swarm.manager.core.store.kinds import KINDS
from swarm.manager.core.store.objects import wrap
from swarm.manager.errors import Unavailable

_PAGE = 200
# The object types that a watch request can filter by service.
_SERVICE_TABLES = (api.TABLE_SERVICE, api.TABLE_SERVICE_REVISION, api.TABLE_TASK)


class WatchMethods(ControlRequests):
    async def Watch(
        self, request: api.WatchRequest, context: CallContext
    ) -> AsyncIterator[api.WatchResponse]:
        await self.read(context)
        tables, service_ids = set(request.tables), _list_service_ids(request)
        with self.manager.watches.open() as watch:
            # Don't await between subscribing to changes and reading the store, or a change could be
            # sent twice.
            for page in self._initial_pages(request):
                yield page
            while (changes := await watch.next()) is not None:
                answer = _build_response(changes, tables, service_ids)
                if answer.events:
                    yield answer
            raise Unavailable("The events came faster than they were read. Start again.")

    def _initial_pages(self, request: api.WatchRequest) -> Iterator[api.WatchResponse]:
        """Yield all current objects in pages. A resuming client gets only the changes it missed."""
        store = self.store
        if request.after_store_version:
            missed = store.changes_since(request.after_store_version)
            if missed is not None:
                answer = _build_response(missed, set(request.tables), _list_service_ids(request))
                answer.store_version, answer.current = store.store_version, True
                yield answer
                return
        version, rows = store.store_version, list(_current_rows(store, request))
        for start in range(0, max(1, len(rows)), _PAGE):
            events = [api.WatchEvent(object=to_object(row)) for row in rows[start : start + _PAGE]]
            is_last = start + _PAGE >= len(rows)
            yield api.WatchResponse(store_version=version, events=events, current=is_last)


def to_object(row: StoreObject) -> api.Object:
    return wrap(redacted(row))


def _current_rows(store: Store, request: api.WatchRequest) -> Iterable[StoreObject]:
    """Yield all stored objects of the requested types."""
    tables, service_ids = set(request.tables), _list_service_ids(request)
    for kind in KINDS:
        if kind.table in tables and kind.table not in _SERVICE_TABLES:
            yield from store.rows(kind.row_type)
    services = list(
        filter(None, map(store.service, service_ids)) if service_ids else store.services()
    )
    if api.TABLE_SERVICE in tables:
        yield from services
    if api.TABLE_SERVICE_REVISION in tables:
        for service in services:
            for revision in store.revisions_of_service(service.id):
                row = store.revision_row(service.id, revision)
                if row is not None:
                    yield row
    if api.TABLE_TASK in tables:
        for service_id in service_ids:
            yield from store.tasks_of_service(service_id)
        yield from () if service_ids else store.tasks()


def _list_service_ids(request: api.WatchRequest) -> Collection[str]:
    """Return the services that the watch is limited to, or none if it has no such limit."""
    return dict.fromkeys(filter(None, (request.service_id, *request.service_ids)))


def _build_response(
    changes: Sequence[StoreChange], tables: Collection[int], service_ids: Collection[str]
) -> api.WatchResponse:
    answer = api.WatchResponse()
    for change in changes:
        item = change.new if change.new is not None else change.old
        if item is None or change.table not in tables or not _matches_service(item, service_ids):
            continue
        answer.events.append(api.WatchEvent(object=to_object(item), deleted=change.new is None))
        answer.store_version = change.store_version
    return answer


def _matches_service(item: StoreObject, service_ids: Collection[str]) -> bool:
    if not service_ids:
        return True
    match item:
        case api.Service():
            return item.id in service_ids
        case api.ServiceRevision() | api.Task():
            return item.service_id in service_ids
        case _:
            return True
