"""The /swarm endpoints, which create, join, configure and leave a cluster."""

from __future__ import annotations

from swarm import api
from swarm.client.connection import retry_on_conflict
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker import codec
from swarm.model.docker.cluster import (
    cluster_to_json,
    init_request_from_json,
    join_request_from_json,
    tls_info_to_json,
)
from swarm.model.docker.json_values import Json, get_object, get_text
from swarm.model.docker.preserve_fields import merge_cluster_spec
from swarm.model.messages import copy_with

# `docker swarm join-token` can't be refused, because other commands send the same request.
_PLACEHOLDER = "only-admins-see-join-tokens"


def _init_swarm(request: Request) -> str:
    client, init = request.client, init_request_from_json(request.body)
    spec = codec.from_json(api.ClusterSpec, get_object(request.body, "Spec") or {})
    spec.auto_lock = init.auto_lock
    if client.daemon.info().state == api.LOCAL_NODE_STATE_INACTIVE:
        init.force_new_cluster = False  # Docker ignores it if there is no cluster to recover.
    node_id = client.daemon.init(init).node_id

    def apply_spec() -> None:
        # This second call is needed, because init takes only some of the cluster's settings.
        # With --force-new-cluster it takes none of them.
        cluster = client.cluster.get().cluster
        merged = copy_with(cluster.spec)
        merged.MergeFrom(spec)
        if merged != cluster.spec:
            client.cluster.update(cluster.meta.version, merged)

    retry_on_conflict(apply_spec)
    client.daemon.await_ready(node_id)
    return node_id


def _join_swarm(request: Request) -> None:
    request.client.daemon.join(join_request_from_json(request.body))


def _leave_swarm(request: Request) -> None:
    request.client.daemon.leave(force=request.get_bool("force"))


def _unlock_swarm(request: Request) -> None:
    request.client.daemon.unlock(get_text(request.body, "UnlockKey"))


def _inspect_swarm(request: Request) -> Json:
    view = request.client.cluster.get()
    tokens = api.JoinTokensResponse(worker=_PLACEHOLDER, manager=_PLACEHOLDER)
    if request.client.users.get_caller().user.spec.role == api.USER_ROLE_ADMIN:
        tokens = request.client.cluster.join_tokens()
    shown = cluster_to_json(view.cluster, tls_info_to_json(view.cluster.root_certificate_pem))
    return shown | {"JoinTokens": {"Worker": tokens.worker, "Manager": tokens.manager}}


def _update_swarm(request: Request) -> None:
    """Update the cluster spec, then rotate the root, join tokens and unlock key if requested.

    The update comes first, so that nothing is rotated if the spec is invalid or out of date.
    """
    cluster = request.client.cluster
    before = cluster.get().cluster.spec
    spec = merge_cluster_spec(request.body, before)
    cluster.update(request.get_int("version"), spec)
    if spec.force_rotate > before.force_rotate:
        cluster.rotate_root()
    worker, manager = request.get_bool("rotateWorkerToken"), request.get_bool("rotateManagerToken")
    if worker or manager:
        cluster.join_tokens(rotate_worker=worker, rotate_manager=manager)
    if request.get_bool("rotateManagerUnlockKey"):
        cluster.unlock_key(rotate=True)


def _get_unlock_key(request: Request) -> Json:
    return {"UnlockKey": request.client.cluster.unlock_key()}


ROUTES = (
    Route("GET", "/swarm", _inspect_swarm),
    Route("POST", "/swarm/init", _init_swarm),
    Route("POST", "/swarm/join", _join_swarm),
    Route("POST", "/swarm/leave", _leave_swarm),
    Route("POST", "/swarm/update", _update_swarm),
    Route("POST", "/swarm/unlock", _unlock_swarm),
    Route("GET", "/swarm/unlockkey", _get_unlock_key),
)
