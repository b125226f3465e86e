"""Write to a store without Raft or a reconciler."""

from random import Random

from swarm import api
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import Draft, RandomIds, Store, StoreObject
from swarm.manager.core.store.objects import wrap


def try_commit(store: Store, *transactions: api.Transaction, now_ns: int = 0) -> list[int]:
    """Apply the transactions as one log entry, check the indexes, and return the result codes."""
    payload = api.LogPayload(proposed_at_ns=now_ns, transactions=transactions)
    results = store.apply(store.applied_index + 1, 1, payload).results
    store.check()
    return [result.code for result in results]


def commit(store: Store, *transactions: api.Transaction, now_ns: int = 0) -> None:
    assert set(try_commit(store, *transactions, now_ns=now_ns)) == {api.RESULT_OK}


def create_rows(store: Store, *rows: StoreObject) -> Store:
    commit(store, api.Transaction(changes=[api.Change(create=wrap(row)) for row in rows]))
    return store


class RequestStore:
    """A test store that applies requests immediately, without Raft."""

    def __init__(self) -> None:
        self.store = Store(check_mutation=True)
        self.ids = RandomIds(Random(1).getrandbits)

    def apply(self, transaction: api.Transaction) -> api.Result:
        payload = api.LogPayload(proposed_at_ns=10**18, transactions=[transaction])
        (result,) = self.store.apply(self.store.applied_index + 1, 1, payload).results
        self.store.check()
        return result

    def commit(self, transaction: api.Transaction) -> None:
        result = self.apply(transaction)
        assert not result.code, result.message


class SessionStore:
    """A store whose changes are passed to agent sessions."""

    def __init__(self):
        self.store, self.sessions = Store(check_mutation=True), Sessions()
        self.now = 10.0

    def apply(self, transactions):
        payload = api.LogPayload(transactions=transactions)
        applied = self.store.apply(self.store.applied_index + 1, 1, payload)
        self.sessions.apply_changes(applied.changes, self.store, self.now)

    def write(self, change):
        draft = Draft(self.store)
        change(draft)
        self.apply(draft.transactions())

    def create(self, obj):
        self.write(lambda draft: draft.create(obj))

    def status(self, key, state, at=1, **fields):
        status = api.TaskStatus(state=state, timestamp_ns=at, **fields)
        change = api.TaskStatusChange(task_id=key, status=status)
        self.apply([api.Transaction(changes=[api.Change(task_status=change)])])
