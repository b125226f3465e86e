"""The limits that keep a user's request from exhausting the managers."""

from swarm import api
from swarm.manager.core.store.dirty_services import tasks_of
from swarm.manager.core.store.store import Store
from swarm.model.limits import (
    STORE_BYTES_MAX,
    STORE_BYTES_PER_NODE_MAX,
    TASKS_MAX,
    TASKS_PER_NODE_MAX,
    TRANSACTION_BYTES_MAX,
)


def check_capacity(store: Store, transaction: api.Transaction) -> str | None:
    """Return an error message if the transaction exceeds a capacity limit, otherwise None."""
    size = transaction.ByteSize()
    created = [change.create for change in transaction.changes if change.HasField("create")]
    content = sum(len(row.secret.spec.data) + len(row.config.spec.data) for row in created)
    if size - content > TRANSACTION_BYTES_MAX:
        return (
            f"The request is too large ({size / (1 << 20):.1f} MiB). Split it into parts of "
            f"at most {TRANSACTION_BYTES_MAX / (1 << 20):.1f} MiB."
        )
    bytes_max = max(STORE_BYTES_MAX, STORE_BYTES_PER_NODE_MAX * store.nodes_total)
    if created and store.size + size > bytes_max:
        return (
            f"The cluster's data would need {store.size >> 20} MiB of memory, but only "
            f"{bytes_max >> 20} MiB are allowed. Remove services, secrets or configs first."
        )
    more = sum(
        tasks_of(row.service_revision.spec) - store.tasks_of_spec(row.service_revision.service_id)
        for row in created
        if row.HasField("service_revision")
    )
    most = min(TASKS_MAX, TASKS_PER_NODE_MAX * max(1, store.nodes_total))
    if more > 0 and store.tasks_of_specs + more > most:
        return (
            f"The cluster would have {store.tasks_of_specs + more} replicas, but its nodes "
            f"can run only {most}. Ask for fewer replicas, or add nodes."
        )
    return None
