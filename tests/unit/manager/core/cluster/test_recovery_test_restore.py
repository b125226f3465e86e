"""A test restore does none of the living cluster's work, and can't reach its nodes."""

import pytest

from swarm import api
from swarm.manager.core.allocator.data_paths import describe_peer
from swarm.manager.core.cluster import recovery
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.orchestrator.images.image_placement import serves_images
from swarm.manager.core.store import Store, is_down
from swarm.manager.core.store.objects import replacement_of
from swarm.model.cluster.ca import NewRoot
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_terminal
from tests.support.cores.small_cluster import SmallCluster

ROOT = NewRoot(b"new root", b"signed by the old root", b"new key", "worker", "manager")


@pytest.fixture
def cluster() -> SmallCluster:
    cluster = SmallCluster()
    cluster.add_node("a")
    return cluster


def create(cluster: SmallCluster, name: str, spec: api.ServiceSpec) -> None:
    spec.annotations.name = name
    cluster.request(service.create(cluster.store, spec, cluster.ids, "ann"))


def job(schedule: str = "") -> api.ServiceSpec:
    spec = SmallCluster.spec()
    spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    if schedule:
        spec.annotations.labels["swarm.schedule"] = schedule
    return spec


def restore(cluster: SmallCluster, *, allows_outbound: bool = True) -> None:
    beginning = recovery.new_cluster(
        cluster.store,
        index=cluster.index,
        term=cluster.term,
        member=api.Member(id="1", raft_id=1, node_id="spare"),
        node=api.Node(id="spare", spec=api.NodeSpec(availability=api.NODE_AVAILABILITY_ACTIVE)),
        now_ns=cluster.now_ns,
        restore=recovery.Restore("backup", test_restore_root=ROOT, allows_outbound=allows_outbound),
    )
    cluster.store, cluster.index = Store.from_image(beginning.image), beginning.index


def rehearse(cluster: SmallCluster) -> None:
    restore(cluster)
    cluster.silent.add("a")
    cluster.fail_over()
    cluster.revive("spare")
    wait(cluster)


def wait(cluster: SmallCluster) -> None:
    for _ in range(3):
        cluster.pass_time(61)
        cluster.obey()


def started(cluster: SmallCluster) -> list[str]:
    return sorted(task.service_name for task in cluster.store.tasks_of_node("spare"))


def test_no_job_runs_but_its_dependents_do(cluster: SmallCluster) -> None:
    everywhere = SmallCluster.spec()
    everywhere.global_job.SetInParent()
    migration = SmallCluster.spec(restart=api.RestartPolicy(condition=api.RESTART_CONDITION_NONE))
    web = SmallCluster.spec()
    for name, spec in (("once", job()), ("everywhere", everywhere), ("migration", migration)):
        create(cluster, name, spec)
        web.depends_on.add(service_name=name, condition=api.DEPENDENCY_CONDITION_COMPLETED)
    create(cluster, "web", web)
    create(cluster, "mailer", job("* * * * *"))
    wait(cluster)
    working = {task.service_name for task in cluster.store.tasks() if not is_terminal(task)}
    assert working == {"once", "everywhere", "migration", "mailer"}

    rehearse(cluster)

    assert started(cluster) == ["web"]


def test_only_a_user_starts_a_scheduled_job(cluster: SmallCluster) -> None:
    create(cluster, "mailer", job("* * * * *"))
    rehearse(cluster)
    create(cluster, "later", job("* * * * *"))
    wait(cluster)
    assert started(cluster) == []

    key = cluster.store.service_by_name("mailer").id
    cluster.request(service.run(cluster.store, key, cluster.now_ns, "ann", replace=False))

    assert started(cluster) == ["mailer"]


def test_writer_of_a_shared_volume_does_not_run(cluster: SmallCluster) -> None:
    for name, kind in (("writer", "nfs"), ("reader", "nfs"), ("cache", "tmpfs")):
        spec = SmallCluster.spec()
        spec.task.container.mounts.add(
            type=api.MOUNT_TYPE_VOLUME,
            source=name,
            target="/data",
            read_only=name == "reader",
            volume_options={"type": kind, "device": ":/export"},
        )
        create(cluster, name, spec)
    for name, driver in (("on-disk", "local"), ("plugin", "rexray")):
        spec = SmallCluster.spec()
        mounts = spec.task.container.mounts
        mounts.add(type=api.MOUNT_TYPE_VOLUME, source=name, target="/data", volume_driver=driver)
        create(cluster, name, spec)

    rehearse(cluster)

    assert started(cluster) == ["cache", "reader"]
    skipped = {row.name for row in cluster.store.services() if row.run_skipped}
    assert skipped == {"writer", "plugin"}


@pytest.mark.parametrize("allows_outbound", [False, True])
def test_no_service_reaches_the_outside_unasked(cluster: SmallCluster, allows_outbound) -> None:
    cluster.propose(lambda draft: draft.create(api.Network(id="n", subnet="10.0.1.0/24")))
    for name in ("n", "host", "none", "default", "published"):
        spec = SmallCluster.spec()
        if name == "published":
            spec.endpoint.ports.add(target_port=80, published_port=80)
        elif name != "default":
            spec.task.networks.add(network_id=name)
        cluster.create_service(name, spec)

    restore(cluster, allows_outbound=allows_outbound)

    skipped = {row.name for row in cluster.store.services() if row.run_skipped}
    assert skipped == (set() if allows_outbound else {"host", "default"})
    assert {row.sealed for row in cluster.store.rows(api.Network)} == {not allows_outbound}


def test_living_nodes_and_channels_are_out_of_reach(cluster: SmallCluster) -> None:
    def add_addresses(node: api.Node) -> None:
        node.description.images.address = "10.0.0.1:2382"
        node.description.data_path.address = "10.0.0.1"

    cluster.change_node("a", add_addresses)
    cluster.propose(lambda draft: draft.create(api.Channel(id="c", name="phone")))
    cluster.propose(lambda draft: draft.create(api.User(id="ann", tokens=[api.Token(id="t")])))
    rotating = copy_with(cluster.store.cluster())
    rotating.former_roots.add()
    cluster.apply([api.Transaction(changes=[replacement_of(rotating)])])

    restore(cluster)

    store, living = cluster.store, cluster.store.node("a")
    assert is_down(living)
    assert not serves_images(living)
    assert "10.0.0.1" not in str(living)
    assert describe_peer(living, store) is None
    assert not store.rows(api.Channel)
    assert not store.get(api.User, "ann").tokens
    assert store.is_test_restore
    assert store.cluster().root_certificate_pem == ROOT.certificate_pem
    assert not store.cluster().former_roots
