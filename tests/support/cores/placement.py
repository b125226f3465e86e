"""Specs and steps for tests of where a small cluster runs the tasks that have data."""

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import transfers

ACTIVE, DRAIN = api.NODE_AVAILABILITY_ACTIVE, api.NODE_AVAILABILITY_DRAIN


def with_volume(cluster, source: str = "data", replicas: int | None = 1, **task) -> api.ServiceSpec:
    spec = cluster.spec(replicas, **task)
    kind = api.MOUNT_TYPE_BIND if source.startswith("/") else api.MOUNT_TYPE_VOLUME
    spec.task.container.mounts.add(type=kind, source=source, target="/data")
    return spec


def labelled(spec: api.ServiceSpec, label: str, value: str = "true") -> api.ServiceSpec:
    spec.annotations.labels[label] = value
    return spec


def on(node: str) -> api.Placement:
    return api.Placement(constraints=[f"node.hostname=={node}"])


def have(cluster, names: str, volume: str = "data") -> None:
    """Let nodes report a volume of their runtime, such as one from Docker Compose."""
    for name in names:
        cluster.change_node(name, lambda row: row.description.outside_volumes.append(volume))


def abandon(cluster, volume: str = "data", node: str = "") -> None:
    request = api.CreateTransferRequest(
        kind=api.TRANSFER_KIND_RESET, volumes=[volume], node=node, replace_silent=True
    )
    planned, _ = transfers.plan_transfers(cluster.store, request, cluster.ids)
    cluster.request(objects.create_all(planned, "user"))
    cluster.pass_time(6)


def remove(cluster, service: str) -> None:
    cluster.remove_service(service)
    cluster.obey()


def stop_and_start(cluster, service: str) -> None:
    for replicas in (0, 1):
        cluster.scale(service, replicas)
        cluster.obey()


def node_of(cluster, service: str) -> str:
    (task,) = cluster.running(service)
    return task.node_id


def start(cluster, name: str, spec: api.ServiceSpec) -> str:
    cluster.create_service(name, spec)
    cluster.obey()
    return node_of(cluster, name)


def crash(cluster, service: str) -> None:
    for task in cluster.running(service):
        cluster.report(task, api.TASK_STATE_FAILED)
    cluster.pass_time(6)


def lose(cluster, node: str) -> None:
    cluster.say_goodbye(node)
    cluster.pass_time(10)


def mounting(cluster, *sources: str, replicas: int | None = 1, **task) -> api.ServiceSpec:
    """Return a spec with these volumes. A name that ends with ":ro" is only read."""
    spec = cluster.spec(replicas, **task)
    for source in sources:
        name, _, mode = source.partition(":")
        spec.task.container.mounts.add(
            type=api.MOUNT_TYPE_VOLUME, source=name, target=f"/{name}", read_only=bool(mode)
        )
    return spec


def named(spec: api.ServiceSpec, name: str = "db") -> api.ServiceSpec:
    spec.annotations.name = name
    return spec


def spread_of(cluster, name: str, spec: api.ServiceSpec) -> dict[str, int]:
    cluster.create_service(name, spec)
    cluster.obey()
    return cluster.spread(name)


def drain(cluster, name: str, most: int = 1) -> None:
    def change(node) -> None:
        node.spec.availability = api.NODE_AVAILABILITY_DRAIN
        node.spec.drain.max_unavailable = most

    cluster.change_node(name, change)
