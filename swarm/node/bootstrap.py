"""Creates a cluster from scratch, from a backup, or from the log of a surviving manager.

The store is saved as a Raft snapshot with this manager as the only member. The caller writes
node.json last, because that file marks the node as part of a cluster.
"""

import asyncio
import logging
import secrets
import shutil
import sys
import time
from dataclasses import replace
from datetime import UTC, datetime

from swarm import api, migrations
from swarm.host.hardware import describe_platform, describe_resources
from swarm.host.routes import read_routes
from swarm.manager.api.cluster.ca import create_next_root
from swarm.manager.api.peers.join import renew_certificate
from swarm.manager.core.cluster import recovery
from swarm.manager.core.cluster.recovery import NewCluster, NothingToRecover
from swarm.manager.core.controlapi.cluster import cluster
from swarm.manager.core.controlapi.cluster.node import new_node
from swarm.manager.core.store import RandomIds, Store
from swarm.manager.storage.raft_disk import Opened, RaftDisk
from swarm.model.calls.message_limits import clamp_message
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.limits import FROM_NODE
from swarm.model.nodes.generic_resources import parse_generic_resources
from swarm.node.addresses import Addresses
from swarm.node.config import NodeConfig
from swarm.node.joining import bundle_of
from swarm.node.restoring import Source
from swarm.node.state import StateFolder, StoredState
from swarm.security import certificates
from swarm.security.key_lock import generate_unlock_key
from swarm.security.node_keys import NodeBundle, NodeKeys
from swarm.security.tokens import generate_token
from swarm.version import VERSION

log = logging.getLogger(__name__)


def create_cluster(
    config: NodeConfig, folder: StateFolder, addresses: Addresses, request: api.InitRequest
) -> tuple[StoredState, NodeBundle]:
    """Write the log and keys of a new cluster. Raise InvalidRequest for invalid settings."""
    now = datetime.now(UTC)
    cluster_id = RandomIds(secrets.randbits).new()
    root = certificates.create_root(cluster_id, now=now)
    keys = certificates.create_request()
    node_id = certificates.key_id_of_request(keys.csr_pem)
    raft_id = new_raft_id()
    unlock_key = generate_unlock_key() if request.auto_lock else ""
    _create_lock(folder, unlock_key)
    transaction = cluster.bootstrap(
        cluster_id=cluster_id,
        spec=cluster.spec_with_defaults(
            api.ClusterSpec(
                task_history_limit=request.task_history_limit,
                heartbeat_period_ns=request.heartbeat_period_ns,
                certificate_expiry_ns=request.certificate_expiry_ns,
                snapshot_interval=request.snapshot_interval,
                max_snapshots=request.max_snapshots,
                auto_lock=request.auto_lock,
                failover=request.failover,
            )
        ),
        root_certificate_pem=root.certificate_pem,
        secrets=api.ClusterSecrets(
            root_key_pem=root.key_pem,
            worker_token=generate_token(root.certificate_pem),
            manager_token=generate_token(root.certificate_pem),
            unlock_key=unlock_key,
        ),
        node_id=node_id,
        description=describe_node(config),
        availability=request.availability,
        address=addresses.advertise_host,
        member=member_of(node_id, raft_id, addresses),
        now_ns=time.time_ns(),
        network=request.network,
    )
    store = Store()
    payload = api.LogPayload(proposed_at_ns=time.time_ns(), transactions=[transaction])
    (result,) = store.apply(1, 1, payload).results
    assert result.code == api.RESULT_OK, result.message
    conf_state = api.ConfState(voters=[raft_id])
    _create_log(folder, NewCluster(1, 1, conf_state, store.snapshot(1, 1, conf_state)))
    bundle = _first_bundle(folder, store, keys)
    state = _first_state(config, addresses, request, bundle, raft_id)
    return replace(state, data_path_addr=request.data_path_address), bundle


def restore_cluster(
    config: NodeConfig,
    folder: StateFolder,
    addresses: Addresses,
    request: api.RestoreSettings,
    source: Source,
) -> tuple[StoredState, NodeBundle]:
    """Restore a backup as a cluster with the same id, with this node as its only manager.

    Raise NothingToRecover if the backup contains no cluster, SecurityError if its keys are invalid,
    and NodeError if its images can't be stored.
    """
    store, position = source.backup.store, source.backup.header
    old = store.cluster()
    if old is None:
        raise NothingToRecover("it contains no cluster")
    source.install_files(folder)
    _create_lock(folder, old.secrets.unlock_key)
    keys = certificates.create_request()
    node_id = certificates.key_id_of_request(keys.csr_pem)
    raft_id = new_raft_id()
    member = member_of(node_id, raft_id, addresses)
    root = create_next_root(old) if request.is_test_restore else None
    restore = recovery.Restore(source.backup_id, source.target, root, request.allow_outbound)
    _create_log(
        folder,
        _recover_store(store, position.index, position.term, member, addresses, config, restore),
    )
    bundle = _first_bundle(folder, store, keys)
    return _first_state(config, addresses, request, bundle, raft_id), bundle


def open_raft(folder: StateFolder) -> Opened:
    """Load a manager's log and its store, which converts the rows of older releases."""
    opened = RaftDisk.open(folder.raft, folder.lock)
    opened.store.start_converting(migrations.convert_row)
    return opened


async def recreate_cluster(
    folder: StateFolder, node_id: str, raft_id: int, addresses: Addresses, config: NodeConfig
) -> None:
    """Rewrite this manager's Raft log so that `raft_id` is the cluster's only member.

    The operation is idempotent. Raise NothingToRecover if the log contains no cluster.
    """
    opened = await asyncio.to_thread(open_raft, folder)
    try:
        await asyncio.to_thread(_recreate_log, opened, node_id, raft_id, addresses, config)
    finally:
        await opened.disk.close()


def _recreate_log(
    opened: Opened, node_id: str, raft_id: int, addresses: Addresses, config: NodeConfig
) -> None:
    storage, store = opened.storage, opened.store
    hard_state, conf_state = storage.initial_state()
    if raft_id in conf_state.voters:
        return
    last = storage.last_index()
    entries = storage.entries(storage.first_index(), last + 1, sys.maxsize)
    recovery.apply_all(store, conf_state, entries)
    term = max(hard_state.term, storage.term(last))
    member = member_of(node_id, raft_id, addresses)
    opened.disk.files.recreate_log(_recover_store(store, last, term, member, addresses, config))


def _recover_store(
    store: Store,
    index: int,
    term: int,
    member: api.Member,
    addresses: Addresses,
    config: NodeConfig,
    restore: recovery.Restore | None = None,
) -> NewCluster:
    """Build a new cluster's first snapshot from an existing store.

    `member` becomes the cluster's only manager.
    """
    now_ns = time.time_ns()
    node = new_node(
        member.node_id,
        api.NODE_ROLE_MANAGER,
        describe_node(config),
        api.NODE_AVAILABILITY_ACTIVE,
        addresses.advertise_host,
        now_ns,
    )
    return recovery.new_cluster(
        store, index=index, term=term, member=member, node=node, now_ns=now_ns, restore=restore
    )


def new_raft_id() -> int:
    return secrets.randbits(63) | 1


def member_of(node_id: str, raft_id: int, addresses: Addresses) -> api.Member:
    return api.Member(
        id=str(raft_id),
        raft_id=raft_id,
        node_id=node_id,
        address=addresses.node_address,
        join_address=addresses.join_address,
    )


def _create_log(folder: StateFolder, beginning: NewCluster) -> None:
    # An interrupted `init` may have left files behind.
    shutil.rmtree(folder.raft, ignore_errors=True)
    RaftDisk.create(folder.raft, beginning, folder.lock)


def _create_lock(folder: StateFolder, unlock_key: str) -> None:
    """Enable autolock if there is an unlock key. Call this before writing any other key."""
    if unlock_key:
        folder.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder.lock.change_key(unlock_key, lambda: None)


def _first_bundle(folder: StateFolder, store: Store, keys: certificates.Request) -> NodeBundle:
    node_id = certificates.key_id_of_request(keys.csr_pem)
    bundle = bundle_of(keys, renew_certificate(store, node_id, keys.csr_pem))
    NodeKeys(folder.folder, lock=folder.lock).save(bundle, now=datetime.now(UTC))
    return bundle


def placeholder_identity(state: StoredState) -> NodeBundle:
    """Create a throwaway certificate that no manager accepts.

    To leave the cluster, a node needs a running agent to stop its tasks. The agent needs a
    certificate, but a locked node can't decrypt its real key.
    """
    now = datetime.now(UTC)
    root, keys = certificates.create_root(state.cluster_id, now=now), certificates.create_request()
    certificate = certificates.issue_node_certificate(
        root,
        keys.csr_pem,
        node_id=state.node_id,
        cluster_id=state.cluster_id,
        role=certificates.Role.WORKER,
        now=now,
    )
    return NodeBundle(keys.key_pem, certificate, root.certificate_pem)


def _first_state(
    config: NodeConfig,
    addresses: Addresses,
    request: api.InitRequest | api.RestoreSettings,
    bundle: NodeBundle,
    raft_id: int,
) -> StoredState:
    return StoredState(
        cluster_id=bundle.identity.cluster_id,
        node_id=bundle.identity.node_id,
        listen_addr=request.listen_address or config.listen_addr,
        # Save the address only if the request specified it. A saved address would override later
        # changes to the configuration file.
        advertise_addr=request.advertise_address,
        raft_id=raft_id,
        managers=(addresses.node_address,),
    )


def describe_node(config: NodeConfig) -> api.NodeDescription:
    """Return the node description that this machine reports when it joins or creates a cluster."""
    description = api.NodeDescription(
        hostname=config.hostname,
        platform=describe_platform(),
        resources=describe_resources(
            config.cpus, config.memory_bytes, parse_generic_resources(config.node_generic_resource)
        ),
        engine=api.EngineDescription(
            engine_version=VERSION,
            feature_level=FEATURE_LEVEL,
            labels=config.labels,
            allowed=config.allow,
        ),
        routes=sorted(read_routes()),
    )
    if violation := clamp_message(description, FROM_NODE):
        log.warning("Managers don't accept all that this node reports about itself: %s", violation)
    return description
