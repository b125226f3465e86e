"""Which data gets a standby and a lease, and when they change."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.data.volumes import with_datasets
from swarm.manager.core.dispatcher.image_peers import images_for_services
from swarm.manager.core.transfers.failovers import judge_standby
from swarm.manager.core.transfers.steps import assignments_of_node
from swarm.model.failover import LEASE_PERIOD_S, LEASE_S, WAIT_DEFAULT_S
from swarm.model.services.containers import RUN_LABEL
from tests.support.cores.data_cluster import db
from tests.support.cores.standby_cluster import StandbyCluster, labelled, with_standby

pytestmark = pytest.mark.story

ACTIVE, PAUSE = api.NODE_AVAILABILITY_ACTIVE, api.NODE_AVAILABILITY_PAUSE
DRAIN = api.NODE_AVAILABILITY_DRAIN


def pinned(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.placement.constraints.append("node.hostname==a")
    return spec


def on_host(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.task.networks.add(network_id="host")
    return spec


def one_off(*mounts: str) -> api.ServiceSpec:
    spec = pinned(db(*mounts, name="tool"))
    spec.annotations.labels[RUN_LABEL] = "true"
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    return spec


def with_three_managers() -> StandbyCluster:
    """Return a cluster whose data has a lease. Its nodes a, b and m are all active managers."""
    cluster = with_standby()
    cluster.set_availability("m", ACTIVE)
    cluster.set_managers("mab")
    cluster.pass_time(1)
    assert cluster.dataset().lease_id
    return cluster


def list_warnings(cluster: StandbyCluster) -> set[str]:
    return {one.standby.problem for one in with_datasets(cluster.store, {}, cluster.now_ns)}


def test_first_deployment_gets_a_standby_and_says_so_once() -> None:
    cluster = StandbyCluster()
    assert "takes over if its node stays down for 5 minutes" in cluster.deploy(db("g_data:/d"))
    dataset = cluster.dataset()
    assert (dataset.generation.is_in_pool, cluster.pair()) == (True, ("a", "b"))
    assert "standby" not in cluster.problem() + cluster.deploy(db("g_data:/d", "g_more:/e"))
    own, standby = (assignments_of_node(cluster.store, name) for name in "ab")
    assert own.pairs == standby.pairs
    assert own.pairs[0].lease_id == dataset.lease_id != ""
    assert (own.datasets[0].lease_id, standby.datasets) == ("", [])
    assert [images_for_services(cluster.store, name) for name in "ab"] == [{}, {"db": ""}]


@pytest.mark.parametrize(
    ("other", "warning"),
    [
        (labelled("off", db("g_files:/d", name="g_web")), ""),
        (pinned(db("g_files:/d", name="g_web")), ""),
        (db("/srv:/d", name="g_web"), "Service g_web writes to the folder /srv of its node"),
    ],
)
def test_later_service_keeps_the_data_in_a_plain_folder(other, warning: str) -> None:
    cluster = StandbyCluster()
    said = cluster.deploy(db("g_data:/d"), other)
    assert f"g can't fail over. {warning}" in said if warning else "The data" not in said
    assert (cluster.dataset().generation.is_in_pool, cluster.pair()[1]) == (False, "")
    (shown,) = list_warnings(cluster)
    assert shown.endswith("add the label swarm.failover=off.") != ("off" in str(other))


@pytest.mark.parametrize("name", "ab")
def test_node_without_btrfs_keeps_plain_folders(name: str) -> None:
    cluster = StandbyCluster()
    cluster.set_pool(name, lacks="no btrfs")
    cluster.set_pool("m", lacks="no btrfs")
    assert "gets a" not in cluster.deploy(db("g_data:/d"))
    assert not cluster.dataset().generation.is_in_pool
    assert "can't keep copies of volumes (no btrfs)." in cluster.problem()


def test_node_without_a_router_is_no_standby() -> None:
    cluster = with_standby()
    cluster.change_node("b", lambda row: row.description.ClearField("data_path"))
    cluster.pass_time(1)
    assert cluster.pair() == ("a", "")


def test_replicas_with_their_own_data_get_no_standby() -> None:
    cluster = StandbyCluster()
    assert not cluster.deploy(db("g_{{.Task.Slot}}:/d", replicas=2))
    assert [row.generation.is_in_pool for row in cluster.store.rows(api.Dataset)] == [False] * 2


def test_most_cautious_label_wins_over_the_default() -> None:
    cluster = StandbyCluster()
    cluster.set_default("off")
    said = cluster.deploy(labelled("auto"), labelled("manual", db("g_files:/d", name="g_web")))
    assert "until you run `swarmctl volume move g`. That loses about the last 10 s" in said
    assert cluster.pair() == ("a", "b")


def test_switching_off_ends_the_standby_and_deletes_its_copy() -> None:
    cluster = with_standby()
    cluster.set_default("off")
    assert (cluster.pair(), cluster.dataset().lease_id, cluster.copies) == (("a", ""), "", {})
    assert not cluster.list_problems()


def test_change_that_ends_the_failover_says_so() -> None:
    cluster = with_standby()
    assert "g no longer fails over. Service g_db uses" in cluster.deploy(on_host(db("g_data:/d")))
    assert (cluster.pair(), cluster.dataset().lease_id) == (("a", "b"), "")
    assert "could keep answering on a lost node" in cluster.problem()
    cluster.set_default("manual")
    assert not cluster.problem()


def test_one_off_container_has_no_say_in_the_pool() -> None:
    cluster = StandbyCluster()
    cluster.create_service("tool", one_off("g_data:/d"))
    cluster.pass_time(12)
    assert (cluster.dataset().generation.is_in_pool, cluster.pair()) == (True, ("a", "b"))


def test_one_off_container_doesnt_end_the_standby() -> None:
    cluster = with_standby()
    lease_id, spec = cluster.dataset().lease_id, labelled("off", one_off("g_data:/d", "/srv:/e"))
    cluster.create_service("tool", spec)
    cluster.pass_time(70)
    assert (cluster.pair(), cluster.dataset().lease_id) == (("a", "b"), lease_id)
    assert not cluster.problem()


def test_plain_volume_of_a_one_off_container_is_no_problem() -> None:
    cluster = StandbyCluster()
    cluster.set_default("off")
    cluster.create_service("tool", one_off("g_data:/d"))
    cluster.pass_time(12)
    cluster.set_default("auto")
    assert (cluster.pair(), cluster.problem()) == (("a", ""), "")


def test_anonymous_volume_of_a_container_gets_no_standby() -> None:
    cluster = StandbyCluster()
    cluster.create_service("tool", one_off("/d"))
    cluster.pass_time(12)
    assert [row.generation.is_in_pool for row in cluster.store.rows(api.Dataset)] == [False]


def test_grown_cluster_names_the_command_for_a_standby() -> None:
    cluster = StandbyCluster()
    for name in "ab":
        cluster.remove_node(name)
    cluster.set_availability("m", ACTIVE)
    cluster.deploy(db("g_data:/d"))
    assert (cluster.list_problems(), list_warnings(cluster)) == ([], {""})
    cluster.add_node("c")
    (problem,) = cluster.list_problems()
    assert problem.startswith("The volume g_data has no current standby.")
    assert problem.endswith("`swarmctl volume move g`.")
    cluster.transfer("move")
    assert (cluster.pair(), cluster.list_problems()) == (("c", "m"), [])


def test_constraint_that_ends_the_failover_says_so_once() -> None:
    cluster = with_standby()
    said = cluster.deploy(pinned(db("g_data:/d")))
    assert "g no longer fails over. No other node can be a standby. m can't run g_db" in said
    assert cluster.pair() == ("a", "")
    assert "fails over" not in cluster.deploy(pinned(db("g_data:/d", "g_more:/e")))


def test_constraint_that_leaves_another_standby_is_silent() -> None:
    cluster, spec = with_standby(), db("g_data:/d")
    cluster.add_node("c")
    spec.task.placement.constraints.append("node.hostname!=b")
    assert "fails over" not in cluster.deploy(spec)
    cluster.pass_time(1)
    assert cluster.pair() == ("a", "c")


def test_manual_failover_has_no_lease() -> None:
    cluster = with_standby()
    first = cluster.dataset().lease_id
    cluster.set_default("manual")
    assert (cluster.pair(), cluster.dataset().lease_id, cluster.problem()) == (("a", "b"), "", "")
    cluster.set_default("2m")
    assert cluster.dataset().lease_id not in ("", first)


def test_stack_that_is_down_has_no_lease_and_no_problem() -> None:
    cluster = with_standby()
    cluster.down()
    assert (cluster.pair(), cluster.dataset().lease_id, cluster.problem()) == (("a", "b"), "", "")


def test_one_off_on_the_host_network_ends_the_lease_while_it_runs() -> None:
    cluster = with_standby()
    cluster.create_service("tool", on_host(one_off("g_data:/d")))
    cluster.pass_time(12)
    assert not cluster.dataset().lease_id
    cluster.report(cluster.tasks("tool")[0], api.TASK_STATE_COMPLETE)
    cluster.pass_time(61)
    assert cluster.dataset().lease_id


def test_lease_begins_with_the_first_copy() -> None:
    cluster = StandbyCluster()
    cluster.is_copying = False
    cluster.deploy(db("g_data:/d"))
    assert (cluster.pair(), cluster.dataset().lease_id) == (("a", "b"), "")
    assert not judge_standby(cluster.store, cluster.dataset()).is_missing


def test_copies_that_fall_behind_end_the_lease() -> None:
    cluster = with_standby()
    cluster.copy_errors["a"] = {cluster.dataset().id: "It is slow."}
    cluster.pass_time(2)
    assert not cluster.dataset().lease_id
    assert cluster.problem().endswith("no current standby. The copy on b is behind. It is slow.")
    cluster.lose("a")
    assert not cluster.list_transfers()
    cluster.copy_errors.clear()
    cluster.bring_back("a")
    assert cluster.dataset().lease_id


@pytest.mark.parametrize("is_drained", [False, True])
def test_absent_standby_is_replaced_after_five_minutes(is_drained: bool) -> None:
    cluster = with_standby()
    first = cluster.dataset().lease_id
    cluster.add_node("c")
    cluster.set_availability("b", DRAIN) if is_drained else cluster.say_goodbye("b")
    cluster.pass_time(1)
    cluster.now += WAIT_DEFAULT_S - 20
    cluster.reconciler.extend_deadlines(WAIT_DEFAULT_S - 20)
    cluster.pass_time(10)
    assert (cluster.pair(), cluster.dataset().lease_id) == (("a", "b"), "")
    cluster.is_copying = False
    cluster.pass_time(20)
    assert cluster.pair() == ("a", "c")
    cluster.bring_back("b")
    assert [at for at, _ in cluster.copies] == ["b"]
    cluster.is_copying = True
    cluster.pass_time(1)
    assert [at for at, _ in cluster.copies] == ["c"]
    assert cluster.dataset().lease_id not in ("", first)


def test_node_that_dies_with_its_standby_keeps_the_lease() -> None:
    cluster = with_standby()
    cluster.silent.add("a")
    cluster.pass_time(1)
    cluster.say_goodbye("b")
    cluster.pass_time(20)
    cluster.bring_back("b")
    cluster.pass_time(12)
    assert cluster.task().node_id == "b"


def test_absent_third_manager_ends_the_lease() -> None:
    cluster = with_three_managers()
    cluster.say_goodbye("m")
    cluster.pass_time(2)
    assert (cluster.pair(), cluster.dataset().lease_id, cluster.problem()) == (("a", "b"), "", "")
    cluster.bring_back("m")
    assert cluster.dataset().lease_id


def test_machine_that_is_shut_down_for_good_fails_over() -> None:
    cluster = with_three_managers()
    cluster.held.add("copy")
    cluster.announce_shutdown("a")
    cluster.pass_time(20)
    cluster.lose("a")
    assert (cluster.task().node_id, len(cluster.dataset().failovers)) == ("b", 1)


def test_machine_that_reboots_stays_the_standby() -> None:
    cluster = with_three_managers()
    cluster.announce_shutdown("a")
    cluster.is_copying = False
    cluster.pass_time(12)
    cluster.lose("a")
    assert cluster.pair() == ("b", "a")


def test_full_standby_is_replaced_but_not_by_a_full_one() -> None:
    cluster = with_standby()
    key, cluster.is_copying = cluster.dataset().id, False
    cluster.copies["b", key].lacks_room = True
    cluster.pass_time(1)
    assert cluster.pair() == ("a", "b")
    cluster.add_node("c")
    cluster.pass_time(61)
    assert cluster.pair() == ("a", "c")
    cluster.copies["c", key] = api.StandbyCopy(label={"dataset_id": key}, lacks_room=True)
    for _ in range(3):
        cluster.pass_time(5)
        assert cluster.pair() == ("a", "c")
    assert ("b", key) in cluster.copies


def test_removed_standby_is_replaced_immediately() -> None:
    cluster = with_standby()
    cluster.remove_node("b")
    cluster.pass_time(1)
    assert (cluster.pair(), cluster.dataset().lease_id) == (("a", ""), "")
    cluster.add_node("c")
    cluster.pass_time(6)
    assert cluster.pair() == ("a", "c")


def test_data_gets_a_copy_beside_a_dead_manager() -> None:
    cluster = with_three_managers()
    cluster.lose("a")
    assert (cluster.pair(), cluster.dataset().lease_id, cluster.problem()) == (("b", "m"), "", "")
    cluster.bring_back("a")
    assert cluster.pair() == ("b", "m")
    assert cluster.dataset().lease_id


def test_volumes_of_the_only_manager_get_a_warning_but_no_alert() -> None:
    cluster = with_standby()
    assert list_warnings(cluster) == {""}
    cluster.set_availability("m", ACTIVE)
    cluster.transfer("move", to_node="m")
    (warning,) = list_warnings(cluster)
    assert "can't fail over. Without m, too few managers would be up. " in warning
    assert cluster.problem() == ""
    cluster.lose("a")
    assert list_warnings(cluster) == {cluster.problem()} != {""}
    cluster.set_default("off")
    assert list_warnings(cluster) == {""}


def test_worker_replaces_a_standby_that_the_quorum_needs() -> None:
    cluster = with_standby()
    for name in "wx":
        cluster.add_node(name)
    cluster.set_managers("mbx")
    cluster.lose("x")
    (warning,) = list_warnings(cluster)
    assert warning.endswith("Without b, too few managers would be up. Keep three managers up.")
    cluster.pass_time(WAIT_DEFAULT_S)
    assert (cluster.pair(), list_warnings(cluster)) == (("a", "w"), {""})


def test_only_manager_keeps_a_copy_but_causes_no_lease() -> None:
    cluster = with_standby()
    cluster.set_availability("m", ACTIVE)
    cluster.transfer("move", to_node="m")
    cluster.remove_node("a")
    cluster.transfer("move", to_node="b")
    assert (cluster.pair(), cluster.dataset().lease_id) == (("b", "m"), "")
    assert "Without m, too few managers would be up" in list_warnings(cluster).pop()
    cluster.add_node("c")
    cluster.pass_time(WAIT_DEFAULT_S)
    assert (cluster.pair(), cluster.problem()) == (("b", "c"), "")


def test_recovery_keeps_the_standby_with_a_new_lease() -> None:
    cluster = with_standby()
    first = cluster.dataset().lease_id
    cluster.recover(cluster.save_state(), wait_s=0)
    cluster.pass_time(15)
    assert cluster.pair() == ("a", "b")
    assert cluster.dataset().lease_id not in ("", first)


@pytest.mark.parametrize("name", "ab")
def test_stopped_swarmd_ends_only_the_lease(name: str) -> None:
    cluster = with_standby()
    cluster.add_node("c")
    before, task_id = cluster.dataset(), cluster.task().id
    cluster.silent.add(name)
    announcement = api.NodeHeartbeat(node_id=name, restarting=True)
    cluster.reconciler.record_heartbeat(announcement, cluster.now)
    cluster.pass_time(LEASE_S - LEASE_PERIOD_S)
    assert cluster.store.node(name).status.state == api.NODE_STATE_RESTARTING
    assert not cluster.dataset().lease_id
    cluster.bring_back(name)
    assert (cluster.pair(), cluster.task().id, cluster.list_transfers()) == (
        ("a", "b"),
        task_id,
        [],
    )
    assert cluster.dataset().lease_id not in ("", before.lease_id)
