"""The drill's findings. Each prediction is compared with what the loss really does."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data.transfers import plan_transfers
from swarm.manager.core.controlapi.services import service as services
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.dns_records import DnsRecords
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import Draft, Store
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.transfers.steps import steps_of
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import CERTIFICATE_SERVICE
from swarm.model.nodes.addresses import PUBLIC_ADDRESS_LABEL
from swarm.model.services.containers import new_container_spec
from swarm.model.services.settings import BACKUP, NO_BACKUP
from tests.support.cores.data_cluster import HOUR_S, add_target, db
from tests.support.cores.routed_cluster import (
    allow_domains,
    commit,
    create_network,
    create_service,
    report_path,
)
from tests.support.cores.small_cluster import CPU, GIB, SmallCluster

STAYS_DOWN, GAP = api.DRILL_RESULT_STAYS_DOWN, api.DRILL_RESULT_GAP
IMAGE_ID = "sha256:" + "a" * 64
BACK_UP = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP, name="data")
spec = SmallCluster.spec


@pytest.fixture
def cluster(cluster):
    set_managers(cluster, "abc")
    return cluster


def set_managers(cluster, names: str) -> None:
    def write(draft) -> None:
        for number, name in enumerate("abc", 1):
            if cluster.store.member(number) and name not in names:
                draft.delete(api.TABLE_MEMBER, str(number))
            elif not cluster.store.member(number):
                draft.create(api.Member(id=str(number), raft_id=number, node_id=name))

    cluster.propose(write)


def start_drill(cluster, records=None, **request) -> Drill:
    copy = Store.from_image(cluster.store.snapshot(1, 1, api.ConfState()))
    return Drill(
        copy, api.DrillRequest(**request), cluster.ids, cluster.now_ns, addresses_by_domain=records
    )


def drill(cluster, **request) -> dict[str, api.Loss]:
    started = start_drill(cluster, **request)
    return {loss.name: started.try_loss(loss) for loss in started.losses}


def start_on_a(cluster, service: api.ServiceSpec) -> None:
    """Run the service web on node a, without tying it to that node."""
    for name in "bc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_PAUSE)
    cluster.create_service("web", service)
    cluster.obey()
    for name in "bc":
        cluster.set_availability(name, api.NODE_AVAILABILITY_ACTIVE)
    cluster.obey()


def mounting(kind, source: str, *, read_only: bool = False, replicas: int = 1) -> api.ServiceSpec:
    service = spec(replicas)
    service.task.container.mounts.add(type=kind, source=source, target="/x", read_only=read_only)
    return service


def pinned(replicas: int | None) -> api.ServiceSpec:
    return spec(replicas, placement={"constraints": ["node.hostname==a"]})


def container() -> api.ServiceSpec:
    service = new_container_spec()
    service.task.container.image = "nginx"
    service.task.restart.condition = api.RESTART_CONDITION_ANY
    return service


@pytest.mark.parametrize(
    ("service", "result", "problem"),
    [
        (spec(1), GAP, "its only replica starts again on another node."),
        (spec(3), GAP, "all its tasks are lost together"),
        (container(), GAP, "the container starts again elsewhere"),
        (pinned(1), STAYS_DOWN, "no other node meets node.hostname==a."),
        (pinned(None), STAYS_DOWN, "runs on no other node"),
        (mounting(api.MOUNT_TYPE_VOLUME, "data"), STAYS_DOWN, "its volume data is only on a."),
    ],
)
def test_loss_has_the_predicted_outcome(cluster, service, result, problem):
    start_on_a(cluster, service)
    version = cluster.store.store_version
    losses = drill(cluster)
    assert [*losses] == ["a", "b", "c"]
    assert cluster.store.store_version == version
    assert not losses["b"].findings
    (finding,) = losses["a"].findings
    assert (losses["a"].result, finding.service_name) == (result, "web")
    assert problem in finding.problem
    assert finding.remedy
    cluster.say_goodbye("a")
    cluster.pass_time(10)
    assert (cluster.store.task_count("web").running == 0) == (result == STAYS_DOWN)


def back_up_on_a(cluster, location: str = "s3:host/bucket", **placement) -> None:
    cluster.store_failover("off")
    add_target(cluster, location, is_default=True, schedule="manual")
    service = mounting(api.MOUNT_TYPE_VOLUME, "data")
    service.task.placement.MergeFrom(api.Placement(**placement))
    start_on_a(cluster, service)
    (backup,) = plan_transfers(cluster.store, BACK_UP, cluster.ids)[0]
    cluster.request(objects.create(backup, "ann"))
    for _ in range(2):
        for node_id, step in steps_of(cluster.store, cluster.store.get(api.Transfer, backup.id)):
            result = api.StepResult(step_id=step.id, backup={"id": "first"})
            cluster.change_node(node_id, lambda n, r=result: n.description.step_results.append(r))


def test_recent_backup_needs_a_restore(cluster):
    back_up_on_a(cluster)
    cluster.clock_set_s += 9 * HOUR_S
    loss = drill(cluster)["a"]
    assert loss.result == api.DRILL_RESULT_NEEDS_RESTORE
    assert loss.findings[0].problem.endswith("It has a backup from 9 hours ago.")


def test_old_backup_is_not_enough(cluster):
    back_up_on_a(cluster)
    cluster.clock_set_s += 72 * HOUR_S
    (finding,) = drill(cluster)["a"].findings
    assert (finding.result, "too old" in finding.remedy) == (STAYS_DOWN, True)


def test_backup_on_a_lost_node_is_not_enough(cluster):
    set_managers(cluster, "c")
    back_up_on_a(cluster, "node:b")
    assert drill(cluster)["a"].result == api.DRILL_RESULT_NEEDS_RESTORE
    assert "are lost too" in drill(cluster, lose=["a", "b"])["a,b"].findings[0].remedy


def test_backup_does_not_help_a_pinned_service(cluster):
    back_up_on_a(cluster, constraints=["node.hostname==a"])
    assert drill(cluster)["a"].findings[0].problem == "no other node meets node.hostname==a."


def test_service_that_stays_down_outranks_a_restore(cluster):
    back_up_on_a(cluster)
    cluster.create_service("zoo", pinned(1))
    cluster.obey()
    loss = drill(cluster)["a"]
    assert (loss.result, [one.service_name for one in loss.findings]) == (
        STAYS_DOWN,
        ["zoo", "web"],
    )


def test_spread_services_survive_every_loss(cluster):
    cluster.create_service("web", spec(3))
    cluster.create_service("agent", spec(None))
    cluster.obey()
    assert not any(loss.result for loss in drill(cluster).values())


def test_task_without_room_names_the_closest_node(cluster):
    cluster.change_node("b", lambda n: setattr(n.description.resources, "memory_bytes", 9 * GIB))
    cluster.create_service("web", spec(3, resources={"reservations": {"memory_bytes": 5 * GIB}}))
    cluster.obey()
    assert drill(cluster)["a"].findings[0].problem == (
        "1 of 3 tasks: no node has room. A task reserves 5GiB of memory, and b has the most "
        "left, 4GiB of memory."
    )


def test_folder_with_data_keeps_its_task_down(cluster):
    cluster.unnamed_data["web"] = ["/srv/data"]
    start_on_a(cluster, mounting(api.MOUNT_TYPE_BIND, "/srv/data"))
    assert drill(cluster)["a"].findings[0].problem == "its folder /srv/data is only on a."


@pytest.mark.parametrize(
    ("path", "shared", "result"), [("/srv/conf", "", GAP), ("/srv/conf", "/srv/conf", 0)]
)
def test_task_that_moves_may_miss_a_path(cluster, path, shared, result):
    service = mounting(api.MOUNT_TYPE_BIND, path, read_only=True, replicas=2)
    service.task.container.mounts.add(type=api.MOUNT_TYPE_BIND, source="/var/run/docker.sock")
    service.annotations.labels["swarm.volumes.shared"] = shared
    cluster.create_service("web", service)
    cluster.obey()
    assert max(loss.result for loss in drill(cluster).values()) == result


@pytest.mark.parametrize(("holders", "result"), [("a", STAYS_DOWN), ("ab", GAP)])
def test_cluster_image_needs_another_copy(cluster, holders, result):
    cluster.propose(lambda draft: draft.create(api.Image(id=IMAGE_ID)))
    for name in "abc":
        images = api.NodeImages(address=name, digests=[IMAGE_ID] if name in holders else [])
        cluster.change_node(name, lambda node, new=images: node.description.images.CopyFrom(new))
    start_on_a(cluster, spec(1, f"shop@{IMAGE_ID}"))
    assert drill(cluster)["a"].result == result


SERVED = {"is_served": True, "has_proof": True}


@pytest.mark.parametrize(
    ("report", "architecture", "result"),
    [
        (None, "x86_64", STAYS_DOWN),
        (SERVED, "x86_64", GAP),
        ({"is_served": True}, "x86_64", GAP),  # A manager needs no proof.
        ({"has_proof": True}, "x86_64", STAYS_DOWN),
        (SERVED, "aarch64", STAYS_DOWN),
    ],
)
def test_pulled_image_needs_a_node_that_can_supply_it(cluster, report, architecture, result):
    def describe(node: api.Node) -> None:
        node.description.images.address = node.id
        node.description.platform.architecture = architecture if node.id == "c" else "x86_64"
        if node.id == "b" and report is not None:
            node.description.images.kept.add(key=IMAGE_ID, **report)

    for name in "abc":
        cluster.change_node(name, describe)
    cluster.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
    cluster.create_service("web", spec(1, f"shop@{IMAGE_ID}"))
    cluster.obey()
    cluster.set_availability("b", api.NODE_AVAILABILITY_PAUSE)
    cluster.set_availability("c", api.NODE_AVAILABILITY_ACTIVE)
    assert cluster.spread("web") == {"a": 1}
    (finding,) = drill(cluster)["a"].findings
    assert finding.result == result
    assert ("b is fetching it" in finding.remedy) == (report is None)


def test_accepted_finding_is_listed_but_does_not_count(cluster):
    service = pinned(1)
    service.annotations.labels["swarm.drill"] = "accept"
    start_on_a(cluster, service)
    loss = drill(cluster)["a"]
    assert (loss.result, loss.findings[0].result) == (api.DRILL_RESULT_ACCEPTED, STAYS_DOWN)


def test_only_manager_takes_the_quorum_with_it(cluster):
    set_managers(cluster, "a")
    start_on_a(cluster, spec(1))
    (finding,) = drill(cluster)["a"].findings
    assert "the lost tasks of web aren't replaced" in finding.problem
    assert "Run three managers" in finding.remedy


def test_losses_come_on_top_of_what_is_down(cluster):
    start_on_a(cluster, pinned(1))
    cluster.say_goodbye("a")
    down, short, _ = start_drill(cluster).overview.notes
    assert "Down already: a." in down
    assert "Short of tasks already: web." in short
    losses = drill(cluster)
    assert [*losses] == ["b", "c"]
    (finding,) = losses["b"].findings
    assert finding.remedy.startswith("Start a again.")
    assert "swarmctl node add --role manager" in finding.remedy


def test_zone_with_two_of_three_managers_is_found(cluster):
    for name in "ab":
        cluster.change_node(name, lambda node: node.spec.annotations.labels.update(zone="east"))
    losses = drill(cluster, by="node.labels.zone")
    assert {name: loss.result for name, loss in losses.items()} == {"east": STAYS_DOWN, "c": 0}
    assert drill(cluster, lose=["a", "b", "a"])["a,b"].findings == losses["east"].findings
    assert start_drill(cluster, by="node.labels.zone").overview.notes == [
        "Each node without node.labels.zone is a loss of its own: c."
    ]
    assert losses["east"].findings[0].remedy.startswith("Place the managers")
    with pytest.raises(InvalidRequest, match="either --by or --lose"):
        drill(cluster, by="node.labels.zone", lose=["a"])
    for typo in ("zone", "node.labels.zoen"):
        with pytest.raises(InvalidRequest, match=r"Did you mean node\.labels\.zone\?"):
            drill(cluster, by=typo)


def test_remedy_for_tasks_in_one_zone_mends_it(cluster):
    cluster.create_service("web", spec(2))
    cluster.obey()
    for name in "abc":
        zone = "east" if name in cluster.spread("web") else "west"
        cluster.change_node(name, lambda node, z=zone: node.spec.annotations.labels.update(zone=z))
    set_managers(cluster, "".join(set("abc").difference(cluster.spread("web"))))
    (finding,) = drill(cluster, by="node.labels.zone")["east"].findings
    spread = spec(2, force_update=int("--force" in finding.remedy))
    spread.task.placement.preferences.add(spread_descriptor="node.labels.zone")
    cluster.update_service("web", spread)
    cluster.pass_time(10)
    assert not drill(cluster, by="node.labels.zone")["east"].findings


def test_fixed_address_has_a_remedy_of_its_own(cluster):
    for name in "abc":
        report_path(cluster, name)
    create_network(cluster, "back", subnet="10.9.0.0/24")
    create_service(cluster, "web", "back", fixed_address="10.9.0.5")
    cluster.obey()
    assert "fixed address" in next(iter(drill(cluster).values())).findings[0].remedy


@pytest.mark.parametrize(
    ("source", "has_target", "labels", "remedy"),
    [
        ("data", False, {}, "Add a default target"),
        ("data", True, {}, "It has no backup. Run"),
        ("data", True, {BACKUP.label: NO_BACKUP}, "Remove the label"),
        ("/srv", False, {}, "keep it on a file server"),
    ],
)
def test_remedy_says_how_data_gets_a_backup(cluster, source, has_target, labels, remedy):
    if has_target:
        add_target(cluster, "s3:host/bucket", is_default=True, schedule="manual")
    cluster.unnamed_data["web"] = [source] if source.startswith("/") else []
    service = db(f"{source}:/d", name="web")
    service.annotations.labels.update(labels)
    start_on_a(cluster, service)
    assert remedy in drill(cluster)["a"].findings[0].remedy


def test_closest_node_has_most_of_what_the_task_reserves(cluster):
    cluster.change_node("c", lambda n: setattr(n.description.resources, "nano_cpus", 5 * CPU))
    cluster.create_service("web", spec(3, resources={"reservations": {"nano_cpus": 3 * CPU}}))
    cluster.obey()
    assert drill(cluster)["a"].findings[0].problem.endswith("c has the most left, 2 CPUs.")
    _, web = drill(cluster, lose=["a", "b", "c"])["a,b,c"].findings
    assert web.problem == "3 of 3 tasks: no node is left."


@pytest.mark.parametrize(
    ("public", "records", "withdraws", "words"),
    [
        ("1 2 3", "1 2 3", False, "DNS still sends some visitors of a.org"),
        ("1 2 3", "1 2 3", True, ""),
        ("1 2 3", "1", True, "records of a.org lead to no other node"),
        ("1 2 3", "2 3", False, ""),
        ("1 1 1", "1", False, ""),
        ("1 2 3", "9", False, ""),
    ],
)
def test_domain_that_leads_to_the_lost_node_is_found(cluster, public, records, withdraws, words):
    allow_domains(cluster)
    for name, host in zip("abc", public.split(), strict=True):
        labels = {PUBLIC_ADDRESS_LABEL: f"203.0.113.{host}, 2001:db8::{host}"}
        cluster.change_node(name, lambda row, new=labels: row.spec.annotations.labels.update(new))
    site, addon = spec(3), spec(0)
    site.annotations.name = "web"
    site.domains.add(name="a.org", port=80)
    commit(cluster, services.create(cluster.store, site, cluster.ids, ""))
    addon.task.container.env.extend([f"DNS_FAILOVER={str(withdraws).lower()}", "DNS_PROVIDER=ovh"])
    cluster.create_service(CERTIFICATE_SERVICE, addon)
    cluster.obey()
    started = start_drill(cluster, {"a.org": {f"203.0.113.{host}" for host in records.split()}})
    [loss] = (started.try_loss(one) for one in started.losses if list(one.node_ids) == ["a"])
    problems = [one.problem for one in loss.findings if one.result == STAYS_DOWN]
    assert [words in problem for problem in problems] == ([True] if words else [])
    assert ("no node's address for a.org" in str(started.overview.notes)) == (records == "9")


def test_record_of_a_node_that_is_down_helps_nobody(cluster):
    allow_domains(cluster)
    site, view = spec(3), Draft(cluster.store)
    site.annotations.name = "web"
    site.domains.add(name="a.org", port=80)
    commit(cluster, services.create(cluster.store, site, cluster.ids, ""))
    for number, name in enumerate("abc", 1):
        node = copy_with(cluster.store.node(name))
        node.status.address = f"192.0.2.{number}"
        node.status.state = api.NODE_STATE_DOWN if name == "c" else api.NODE_STATE_READY
        view.replace(node)
    [finding] = DnsRecords(view, {"a.org": {"192.0.2.2", "192.0.2.3"}}).list_findings(["b"])
    assert "lead to no other node" in finding.problem


def test_service_in_quarantine_stays_down(cluster):
    start_on_a(cluster, spec(1))
    started = start_drill(cluster, lose=["a"])
    # A real quarantine returns after the dry run's retry, and so is there when the drill begins.
    row = copy_with(started._store.service("web"))
    row.quarantine.reason = "a bug"
    change = replacement_of(row)
    payload = api.LogPayload(transactions=[api.Transaction(changes=[change])])
    started._store.apply(started._store.applied_index + 1, 1, payload)
    (finding,) = started.try_loss(started.losses[0]).findings
    assert (finding.result, "in quarantine" in finding.problem) == (STAYS_DOWN, True)
