"""The stack g with a database in the pool, and an application that has versions."""

from swarm import api
from tests.support.cores.data_cluster import as_job, db
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.standby_cluster import StandbyCluster, with_standby


def app(version: str, *, migrates: bool = False) -> api.ServiceSpec:
    spec = SmallCluster.spec(2, version)
    spec.annotations.name = "g_app"
    spec.depends_on.add(service_name="g_db")
    if migrates:
        spec.depends_on.add(service_name="g_migrate", condition=api.DEPENDENCY_CONDITION_COMPLETED)
    return spec


def migration(version: str) -> api.ServiceSpec:
    spec = as_job(SmallCluster.spec(1, version))
    spec.annotations.name = "g_migrate"
    return spec


def shop() -> StandbyCluster:
    cluster = with_standby(db("g_data:/d"), app("v1"))
    cluster.set_default("manual")
    return cluster


def release_of(cluster, name: str = "g_app") -> set[str]:
    """Return the versions of the service's running tasks."""
    tasks = cluster.running(cluster.store.service_by_name(name).id)
    return {cluster.store.spec(t.service_id, t.revision).task.container.image for t in tasks}
