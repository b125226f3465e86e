"""Rows that are written by hand, for tables of cases that would each need a long story."""

from swarm import api
from swarm.manager.core.store import Draft, Store, StoreObject
from swarm.model.services.containers import RUN_LABEL
from swarm.model.stacks.stacks import STACK_LABEL, stack_of_name
from tests.support.cores.data_cluster import db

# The incarnation of the cluster, and of its nodes' reports and its generations by default.
INCARNATION = 100
DOWN = {"state": api.NODE_STATE_DOWN}


def view_of(*rows: StoreObject | api.ServiceSpec) -> Draft:
    """Return a cluster with the nodes a and b, and these rows. A row replaces one with its id."""
    draft = Draft(Store())
    for given in (api.Cluster(id="cluster", incarnation=INCARNATION), node("a"), node("b"), *rows):
        for row in _rows_of(given) if isinstance(given, api.ServiceSpec) else [given]:
            (draft.replace if draft.get(type(row), row.id) else draft.create)(row)
    return draft


def _rows_of(spec: api.ServiceSpec) -> list[StoreObject]:
    name = spec.annotations.name
    revision = api.ServiceRevision(id=f"{name}.1", service_id=name, revision=1, spec=spec)
    return [api.Service(id=name, name=name, revision=1), revision]


def node(key: str, *reported: api.Dataset, **fields) -> api.Node:
    defaults = {"reported_incarnation": INCARNATION, "status": {"state": api.NODE_STATE_READY}}
    row = api.Node(id=key, **defaults | fields)
    row.description.hostname = row.description.hostname or key
    row.description.data.generations.extend(reported)
    return row


def service(
    *mounts: str, name: str = "g_db", replicas: int | None = 1, labels: dict | None = None
) -> api.ServiceSpec:
    """Return a spec in the stack that its name begins with. A mount may end with ":ro"."""
    spec = db(*(mount.removesuffix(":ro") for mount in mounts), name=name, replicas=replicas)
    for mount, text in zip(spec.task.container.mounts, mounts, strict=True):
        mount.read_only = text.endswith(":ro")
    if stack := stack_of_name(name):
        spec.annotations.labels[STACK_LABEL] = stack
    spec.annotations.labels.update(labels or {})
    return spec


def container(*mounts: str, replicas: int = 1) -> api.ServiceSpec:
    return service(*mounts, name="box", replicas=replicas, labels={RUN_LABEL: ""})


def task(name: str = "g_db", state: int = api.TASK_STATE_RUNNING, **fields) -> api.Task:
    defaults = {"id": "task", "slot": 1, "node_id": "a", "revision": 1}
    defaults["desired_state"] = api.TASK_STATE_RUNNING
    row = api.Task(service_id=name, service_name=name, **defaults | fields)
    row.status.state = state
    return row


def mounted(name: str = "data", **fields) -> api.TaskVolume:
    return api.TaskVolume(name=name, **{"dataset_id": "d", "generation_id": "g1"} | fields)


def user(name: str = "g_db", **fields) -> api.VolumeUser:
    return api.VolumeUser(service=name, **{"slot": 1, "writes": True, "target": "/d"} | fields)


def volume(name: str = "data", *users: api.VolumeUser, **fields) -> api.DatasetVolume:
    return api.DatasetVolume(name=name, users=users, **{"created": True} | fields)


def generation(key: str = "g1", *parents: str, **fields) -> api.Generation:
    ancestors = [f"{parent}.{INCARNATION}" for parent in parents]
    return api.Generation(id=key, **{"ancestors": ancestors, "incarnation": INCARNATION} | fields)


def stack(name: str = "g") -> api.DatasetOwner:
    return api.DatasetOwner(name=name, is_stack=True)


def replica(slot: int, name: str = "g_db") -> api.DatasetOwner:
    """Return the owner of a replica's own data. A global service has slot 0."""
    return api.DatasetOwner(name="g", is_stack=True, service=name, slot=slot)


def dataset(*volumes: api.DatasetVolume, **fields) -> api.Dataset:
    """Return the dataset "d" of stack g on node a. By default, g_db writes to its volume "data"."""
    defaults = {"id": "d", "owner": stack(), "node_id": "a", "generation": generation()}
    return api.Dataset(volumes=volumes or [volume("data", user())], **defaults | fields)
