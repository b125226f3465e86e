"""How much the cluster has of each shared thing, and the limits that bind admins too."""

from swarm import api
from swarm.manager.core.store.claims import Pool, Resource
from swarm.manager.core.store.dirty_services import tasks_of
from swarm.manager.core.store.store import Store
from swarm.model.limits import (
    CERTIFICATES_MAX,
    CHOSEN_PORTS,
    NETWORKS_MAX,
    SPECS_BYTES_MAX,
    SPECS_BYTES_PER_NODE_MAX,
    STORE_BYTES_MAX,
    STORE_BYTES_PER_NODE_MAX,
    TASKS_MAX,
    TASKS_PER_NODE_MAX,
    TRANSACTION_BYTES_MAX,
    TRANSFERS_MAX,
    VOLUME_DEFINITIONS_MAX,
)
from swarm.model.networks.networks import fill_settings, parse_subnet


def capacity_of(store: Store, pool: Pool) -> int:
    if pool.resource is Resource.ADDRESSES:
        network = store.get(api.Network, pool.scope) or api.Network()
        # The first address, the last one and the gateway's aren't available.
        return _count_addresses(network.spec.ip_range or network.subnet) - 3
    if pool.resource is Resource.SUBNETS:
        settings = fill_settings((store.cluster() or api.Cluster()).network)
        return _count_addresses(*settings.address_pools)
    nodes = store.nodes_total
    return {
        Resource.REPLICAS: min(TASKS_MAX, TASKS_PER_NODE_MAX * max(1, nodes)),
        Resource.CPU: store.claims.nano_cpus,
        Resource.MEMORY: store.claims.memory_bytes,
        Resource.PORTS: len(CHOSEN_PORTS),
        Resource.CERTIFICATES: CERTIFICATES_MAX,
        Resource.NETWORKS: NETWORKS_MAX,
        Resource.VOLUMES: VOLUME_DEFINITIONS_MAX,
        Resource.TRANSFERS: TRANSFERS_MAX,
        Resource.SPECS: SPECS_BYTES_MAX + SPECS_BYTES_PER_NODE_MAX * nodes,
        Resource.STORE: max(STORE_BYTES_MAX, STORE_BYTES_PER_NODE_MAX * nodes),
    }[pool.resource]


def _count_addresses(*subnets: str) -> int:
    return sum(subnet.num_addresses for subnet in filter(None, map(parse_subnet, subnets)))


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
    bytes_max = capacity_of(store, Pool(Resource.STORE))
    if created and store.size + size > bytes_max:
        return (
            f"The cluster's data would need {store.size >> 20} MiB of memory, but only "
            f"{bytes_max >> 20} MiB are allowed. Most goes to "
            f"{store.claims.name_largest(Resource.STORE)}. Remove services, secrets or configs "
            "first."
        )
    more = sum(
        tasks_of(row.service_revision.spec) - store.tasks_of_spec(row.service_revision.service_id)
        for row in created
        if row.HasField("service_revision")
    )
    most = capacity_of(store, Pool(Resource.REPLICAS))
    if more > 0 and store.tasks_of_specs + more > most:
        return (
            f"The cluster would have {store.tasks_of_specs + more} replicas, but its nodes "
            f"can run only {most}. Most go to {store.claims.name_largest(Resource.REPLICAS)}. "
            "Ask for fewer replicas, or add nodes."
        )
    return None
