"""Tasks stay with their data: the managers' records decide where a task with a volume runs."""

import hashlib

import pytest

from swarm import api
from swarm.manager.core.controlapi import node as nodes
from swarm.manager.core.controlapi import volumes
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store.objects import replacement_of
from swarm.manager.core.volumes import records, single_writer
from swarm.manager.core.volumes.writers import find_stopping_writer
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from tests.support.cores.placement import (
    ABANDON,
    ACTIVE,
    ANONYMOUS,
    CHOOSE,
    DRAIN,
    UNDO,
    choose,
    crash,
    have,
    labelled,
    lose,
    mounting,
    named,
    node_of,
    on,
    remove,
    spread_of,
    start,
    stop_and_start,
    with_volume,
)


def others_on(cluster, node: str, count: int) -> None:
    """Make a node the last choice of the scheduler."""
    constraint = api.Placement(constraints=[f"node.hostname=={node}"])
    cluster.create_service(f"others-{node}", cluster.spec(count, placement=constraint))
    cluster.obey()


def start_on_busy_node(cluster, spec: api.ServiceSpec) -> str:
    home = start(cluster, "db", spec)
    others_on(cluster, home, 5)
    return home


@pytest.mark.parametrize("source", ["data", "d-{{.Task.Slot}}", "d-{{.Node.ID}}", "/srv/db", ""])
@pytest.mark.parametrize("event", [crash, stop_and_start])
def test_replica_returns_to_its_data(cluster, source: str, event) -> None:
    cluster.unnamed_data["db"] = {"/srv/db": ["/srv/db"], "": [ANONYMOUS]}.get(source, [])
    home = start_on_busy_node(cluster, with_volume(cluster, source))
    have(cluster, "abc")
    cluster.fail_over()
    event(cluster, "db")
    assert node_of(cluster, "db") == home


@pytest.mark.parametrize("name", ["db", "renamed"])
@pytest.mark.parametrize("is_read_only", [True, False])
def test_global_service_doesnt_hide_the_data(cluster, name: str, is_read_only: bool) -> None:
    home = start_on_busy_node(cluster, with_volume(cluster))
    backup = with_volume(cluster, replicas=None)
    backup.task.container.mounts[0].read_only = is_read_only
    cluster.create_service("backup", backup)
    remove(cluster, "db")
    have(cluster, "abc")
    assert cluster.spread("backup") == {"a": 1, "b": 1, "c": 1}
    assert start(cluster, name, with_volume(cluster)) == home


def test_new_database_starts_next_to_a_global_service(cluster) -> None:
    cluster.create_service("backup", with_volume(cluster, replicas=None))
    cluster.obey()
    have(cluster, "abc")
    assert start(cluster, "db", with_volume(cluster))


def test_renamed_service_follows_its_folder(cluster) -> None:
    cluster.unnamed_data["db"] = ["/srv/db"]
    home = start_on_busy_node(cluster, with_volume(cluster, "/srv/db/"))
    remove(cluster, "db")
    assert start(cluster, "renamed", with_volume(cluster, "/srv/db")) == home
    assert start(cluster, "other", with_volume(cluster, "/srv/db", placement=on("c"))) == "c"


@pytest.mark.parametrize("why", ["label", "file server", "several replicas", "not mounted"])
def test_folder_ties_no_task(cluster, why: str) -> None:
    cluster.unnamed_data["db"] = [] if why == "file server" else ["/srv/db"]
    folder = "/srv/other" if why == "not mounted" else "/srv/db"
    spec = with_volume(cluster, folder, replicas=2 if why == "several replicas" else 1)
    cluster.create_service("db", labelled(spec, SHARED_VOLUMES.label, folder * (why == "label")))
    cluster.obey()
    assert not cluster.store.rows(api.VolumeRecord)


@pytest.mark.parametrize("file_system", ["nfs", "nfs4", "fuse.sshfs", "lustre"])
def test_volume_on_a_file_server_ties_no_task(cluster, file_system: str) -> None:
    spec = with_volume(cluster)
    spec.task.container.mounts[0].volume_options["type"] = file_system
    home = start(cluster, "db", spec)
    lose(cluster, home)
    assert node_of(cluster, "db") != home


def test_task_that_never_started_isnt_tied_to_its_node(cluster) -> None:
    cluster.create_service("db", with_volume(cluster))
    (task,) = cluster.live("db")
    cluster.set_availability(task.node_id, api.NODE_AVAILABILITY_PAUSE)
    have(cluster, task.node_id)
    cluster.report(task, api.TASK_STATE_REJECTED)
    cluster.pass_time(10)
    assert node_of(cluster, "db") != task.node_id


def test_task_expects_its_node_back_after_a_shutdown(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    cluster.announce_shutdown(home)
    cluster.obey()
    assert "abandon" not in cluster.pending("db")
    lose(cluster, home)
    assert "was shut down. The task starts when the machine is back." in cluster.pending("db")


def test_task_waits_even_if_its_start_was_never_reported(cluster) -> None:
    cluster.create_service("db", with_volume(cluster))
    (task,) = cluster.live("db")
    lose(cluster, task.node_id)
    assert f"volume data is on {task.node_id}, which is down." in cluster.pending("db")
    assert "swarmctl volume abandon data" in cluster.pending("db")
    cluster.revive(task.node_id)
    cluster.pass_time(5)
    assert (node_of(cluster, "db"), cluster.pending("db")) == (task.node_id, "")


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_down_node_keeps_its_writer_unless_abandoned(cluster, is_abandoned: bool) -> None:
    lose(cluster, start(cluster, "db", with_volume(cluster, placement=on("a"))))
    if is_abandoned:
        choose(cluster, ABANDON)
    cluster.revive("a")
    cluster.pass_time(5)
    assert (cluster.tasks("db")[0] in cluster.running("db")) != is_abandoned


def test_reported_volume_attracts_no_task_until_it_is_chosen(cluster) -> None:
    have(cluster, "b")
    others_on(cluster, "b", 5)
    cluster.create_service("db", with_volume(cluster))
    cluster.obey()
    assert "exists on b, but this cluster didn't put it there" in cluster.pending("db")
    choose(cluster, CHOOSE, "b", force=False)
    assert node_of(cluster, "db") == "b"


def test_reported_volume_can_be_abandoned(cluster) -> None:
    have(cluster, "a")
    cluster.create_service("db", with_volume(cluster))
    choose(cluster, ABANDON)
    assert node_of(cluster, "db") != "a"


@pytest.mark.parametrize("node", ["a", "b"])
def test_constraint_on_one_node_is_a_choice(cluster, node: str) -> None:
    have(cluster, "b")
    assert start(cluster, "db", with_volume(cluster, placement=on(node))) == node


def test_two_candidates_are_a_question(cluster) -> None:
    first = start(cluster, "db", with_volume(cluster))
    with pytest.raises(InvalidRequest, match=f"volume data on {first}, written by db"):
        choose(cluster, ABANDON, force=False)
    choose(cluster, ABANDON)
    second = node_of(cluster, "db")
    assert second != first
    choose(cluster, UNDO)
    stop_and_start(cluster, "db")
    assert f"volume data exists on {first}, {second}. Say which" in cluster.pending("db")
    choose(cluster, CHOOSE, second)
    assert node_of(cluster, "db") == second
    choose(cluster, CHOOSE, first)
    assert node_of(cluster, "db") == first


def test_node_with_data_is_removed_only_with_consent(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    lose(cluster, home)
    with pytest.raises(InvalidRequest, match=f"volume data on {home}, written by db"):
        nodes.remove(cluster.store, home, True, "user")
    cluster.request(nodes.remove(cluster.store, home, True, "user", abandon_volumes=True))
    assert node_of(cluster, "db") != home


@pytest.mark.parametrize("replicas", [1, 2])
def test_advice_for_lost_node_offers_the_backup(cluster, replicas: int) -> None:
    cluster.create_service("db", with_volume(cluster, "d-{{.Task.Slot}}", replicas))
    cluster.obey()
    [home] = [row.node_id for row in records.records_named(cluster.store, "d-1")]
    lose(cluster, home)
    [record] = records.active_on_node(cluster.store, home)
    saved = copy_with(record)
    saved.backup.last.id, saved.backup.target_name = "last", "offsite"
    saved.backup.target_id = "t"
    cluster.propose(lambda draft: draft.create(api.BackupTarget(id="t", name="offsite")))
    cluster.request(api.Transaction(who="user", changes=[replacement_of(saved)]))
    with pytest.raises(InvalidRequest, match="run `swarmctl volume restore d-1` first") as refusal:
        nodes.remove(cluster.store, home, True, "user")
    for advice in (str(refusal.value), cluster.pending("db")):
        assert ("don't restore the volume" in advice) == (replicas > 1)


def test_record_outlives_its_node(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster))
    cluster.remove_node(home)
    cluster.obey()
    assert f"volume data is on {home}, which was removed. To start elsewhere" in cluster.pending(
        "db"
    )


@pytest.mark.parametrize("case", ["same machine", "wrong key", "clone"])
def test_only_the_same_machine_inherits_volumes(cluster, case: str) -> None:
    key = api.VolumeKey(digest=hashlib.sha256(b"key").digest())
    cluster.change_node("a", lambda row: row.description.volume_key.CopyFrom(key))
    assert start(cluster, "db", with_volume(cluster)) == "a"
    if case != "clone":
        lose(cluster, "a")
    cluster.add_node("d")
    cluster.pass_time(1)
    if case == "clone":
        lose(cluster, "a")
    former = key.digest if case == "wrong key" else b"key"
    cluster.change_node("d", lambda row: setattr(row.description.volume_key, "former", former))
    cluster.pass_time(1)
    places = [record.node_id for record in cluster.store.rows(api.VolumeRecord)]
    assert places == ["d" if case == "same machine" else "a"]
    assert ("d" in cluster.spread("db")) == (case == "same machine")


def test_replica_waits_for_a_volume_with_a_former_node_id(cluster) -> None:
    key = api.VolumeKey(digest=hashlib.sha256(b"key").digest())
    cluster.change_node("a", lambda row: row.description.volume_key.CopyFrom(key))
    assert start(cluster, "db", with_volume(cluster, "v-{{.Node.ID}}")) == "a"
    lose(cluster, "a")
    cluster.add_node("d")
    cluster.change_node("d", lambda row: setattr(row.description.volume_key, "former", b"key"))
    cluster.pass_time(1)
    assert "volume v-a is on a" in cluster.pending("db")


@pytest.mark.parametrize("replicas", [1, None])
def test_no_task_is_assigned_while_a_writer_stops(cluster, replicas: int | None) -> None:
    spec = with_volume(cluster, replicas=replicas, placement=on("a"))
    start(cluster, "db", spec)
    cluster.remove_service("db")
    cluster.create_service("renamed", spec)
    assert [task.status.state for task in cluster.live("renamed")] == [api.TASK_STATE_PENDING]
    assert "still stopping" in cluster.pending("renamed")
    assert "abandon" not in cluster.pending("renamed")
    cluster.obey()
    assert node_of(cluster, "renamed") == "a"


def test_update_that_cant_reach_the_volume_stops_nothing(cluster) -> None:
    assert start(cluster, "db", with_volume(cluster)) == "a"
    running = cluster.running("db")
    cluster.update_service("db", with_volume(cluster, placement=on("b")))
    cluster.pass_time(60)
    assert [task.id for task in cluster.running("db")] == [task.id for task in running]
    assert "volume data is on a" in cluster.pending("db")


@pytest.mark.parametrize("stop_stateful", [True, False])
def test_rolling_drain_stops_a_database_only_if_asked(cluster, stop_stateful: bool) -> None:
    home = start(cluster, "db", with_volume(cluster))
    drain = api.DrainInTurn(max_unavailable=1, stop_stateful=stop_stateful)
    spec = api.NodeSpec(availability=DRAIN, drain=drain)
    cluster.apply([nodes.update(cluster.store, home, 0, spec, (), "user")])
    (warning,) = nodes.drain_warnings(cluster.store, cluster.store.node(home))
    assert ("--stop-stateful" in warning) != stop_stateful
    cluster.fail_over()
    cluster.pass_time(5)
    assert bool(cluster.running("db")) != stop_stateful
    assert "which is drained. It can run there when" in cluster.pending("db")
    cluster.set_availability(home, ACTIVE)
    cluster.obey()
    assert node_of(cluster, "db") == home


def test_replicas_spread_and_keep_their_own_volumes(cluster) -> None:
    cluster.create_service("web", with_volume(cluster, replicas=3))
    cluster.obey()
    before = {task.slot: task.node_id for task in cluster.running("web")}
    assert sorted(before.values()) == ["a", "b", "c"]
    crash(cluster, "web")
    assert {task.slot: task.node_id for task in cluster.running("web")} == before
    cluster.report(cluster.running("web")[0], api.TASK_STATE_FAILED)
    cluster.scale("web", 1)
    cluster.pass_time(10)
    assert node_of(cluster, "web") == before[1]


@pytest.mark.parametrize(("per_node", "spread"), [(0, {"a": 3}), (1, {"a": 1, "b": 1, "c": 1})])
def test_multi_writer_replicas_share_a_volume_if_they_fit(cluster, per_node, spread) -> None:
    spec = with_volume(cluster, placement=api.Placement(max_replicas_per_node=per_node))
    start(cluster, "web", labelled(spec, MULTI_WRITER.label))
    cluster.scale("web", 3)
    cluster.obey()
    assert cluster.spread("web") == spread


def test_writer_joins_a_reader_that_came_first(cluster) -> None:
    reader = with_volume(cluster)
    reader.task.container.mounts[0].read_only = True
    home = start_on_busy_node(cluster, reader)
    assert start(cluster, "writer", with_volume(cluster)) == home


def test_volumes_on_different_nodes_are_named(cluster) -> None:
    start(cluster, "first", with_volume(cluster, "one", placement=on("a")))
    start(cluster, "second", with_volume(cluster, "two", placement=on("b")))
    spec = with_volume(cluster, "one")
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="two", target="/two")
    cluster.create_service("db", spec)
    assert "volume one is on a, and volume two is on b" in cluster.pending("db")
    assert "abandon" not in cluster.pending("db")


def test_volumes_that_a_service_mounts_together_share_a_node(cluster) -> None:
    both = with_volume(cluster, "one", replicas=0)
    both.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="two", target="/two")
    cluster.create_service("backup", both)
    home = start_on_busy_node(cluster, with_volume(cluster, "one"))
    assert start(cluster, "app", with_volume(cluster, "two")) == home


def start_later(cluster, name: str) -> str:
    cluster.scale(name, 1)
    cluster.obey()
    return node_of(cluster, name)


GPU = api.GenericResource(kind="gpu", count=1)
ARM = api.Platform(os="linux", architecture="arm64")
# Each entry has a change of the spec, and the change that makes a node suit it.
REQUIREMENTS = {
    "constraint": (lambda task: task.placement.CopyFrom(on("c")), lambda _: None),
    "host access": (
        lambda task: setattr(task.container, "privileged", True),
        lambda node: node.description.engine.allowed.append("privileged"),
    ),
    "platform": (
        lambda task: task.placement.platforms.append(ARM),
        lambda node: node.description.platform.CopyFrom(ARM),
    ),
    "gpu": (
        lambda task: task.resources.reservations.generic.append(GPU),
        lambda node: node.description.resources.generic.append(GPU),
    ),
}


@pytest.mark.parametrize("kind", REQUIREMENTS)
@pytest.mark.parametrize("first", ["one", "one:ro"])
def test_new_volume_goes_where_its_whole_group_can_run(cluster, kind: str, first: str) -> None:
    require, provide = REQUIREMENTS[kind]
    cluster.change_node("c", provide)
    others_on(cluster, "c", 5)
    cluster.fail_over(Scale(scored_nodes=1))
    picky = mounting(cluster, "two:ro", replicas=0)
    require(picky.task)
    cluster.create_service("picky", picky)
    cluster.create_service("link", mounting(cluster, "one", "two", replicas=0))
    assert start(cluster, "first", mounting(cluster, first)) == "c"
    assert start_later(cluster, "picky") == start_later(cluster, "link") == "c"


def test_new_volume_goes_where_its_group_has_room(cluster) -> None:
    cluster.add_node("large", cpus=8)
    others_on(cluster, "large", 5)
    cpus = api.ResourceRequirements(reservations=api.Resources(nano_cpus=3 * 10**9))
    cluster.create_service("second", mounting(cluster, "data", replicas=0, resources=cpus))
    assert start(cluster, "first", mounting(cluster, "data", resources=cpus)) == "large"
    assert start_later(cluster, "second") == "large"


def test_first_of_several_copies_suits_the_group(cluster) -> None:
    others_on(cluster, "c", 5)
    cluster.create_service("proxy", mounting(cluster, "data:ro", replicas=0, placement=on("c")))
    cluster.create_service("web", mounting(cluster, "data", replicas=2))
    cluster.obey()
    assert len(cluster.spread("web")) == 2
    assert start_later(cluster, "proxy") == "c"


def test_new_volume_joins_a_volume_that_is_only_read(cluster) -> None:
    cluster.create_service("both", mounting(cluster, "one", "two", replicas=0))
    home = start_on_busy_node(cluster, mounting(cluster, "one:ro"))
    assert start(cluster, "app", mounting(cluster, "two:ro")) == home
    assert start_later(cluster, "both") == home


def test_new_volume_joins_the_folder_of_a_colocated_service(cluster) -> None:
    cluster.unnamed_data["db"] = ["/srv/db"]
    spec = with_volume(cluster, "/srv/db")
    home = start_on_busy_node(cluster, spec)
    spec.annotations.name, spec.replicated.replicas = "db", 0
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="dumps", target="/dumps")
    cluster.update_service("db", spec)
    assert start(cluster, "dumper", mounting(cluster, "dumps")) == home


def test_group_that_no_node_suits_is_explained(cluster) -> None:
    cluster.create_service("second", mounting(cluster, "data", replicas=0, placement=on("b")))
    assert start(cluster, "first", mounting(cluster, "data", placement=on("a"))) == "a"
    cluster.scale("second", 1)
    assert "first, second share volumes, but no node can run" in cluster.pending("second")


def test_late_service_is_told_where_to_move_the_volume(cluster) -> None:
    home = start(cluster, "first", mounting(cluster, "data"))
    other = "b" if home == "a" else "a"
    cluster.change_node(other, REQUIREMENTS["host access"][1])
    late = mounting(cluster, "data")
    late.task.container.privileged = True
    cluster.create_service("late", late)
    assert f"`swarmctl volume move --to {other} data`" in cluster.pending("late")


def test_global_writer_outranks_a_global_reader(cluster) -> None:
    start(cluster, "old", with_volume(cluster, replicas=None, placement=on("b")))
    reader = with_volume(cluster, replicas=None)
    reader.task.container.mounts[0].read_only = True
    cluster.create_service("backup", reader)
    others_on(cluster, "b", 5)
    with pytest.raises(InvalidRequest, match="volume data on b, written by old"):
        nodes.remove(cluster.store, "b", True, "user")
    remove(cluster, "old")
    assert start(cluster, "db", with_volume(cluster)) == "b"


def test_folder_is_recorded_after_scaling_down_to_one(cluster) -> None:
    cluster.unnamed_data["db"] = ["/srv/db"]
    cluster.create_service("db", with_volume(cluster, "/srv/db", 2))
    cluster.obey()
    cluster.scale("db", 1)
    cluster.obey()
    assert [row.node_id for row in cluster.store.rows(api.VolumeRecord)] == [node_of(cluster, "db")]


def test_existing_folder_can_be_chosen(cluster) -> None:
    choose(cluster, CHOOSE, "c", volume="/srv/db/", force=False)
    assert start(cluster, "db", with_volume(cluster, "/srv/db")) == "c"


def test_replica_that_lost_its_volume_takes_no_siblings(cluster) -> None:
    cluster.create_service("db", with_volume(cluster, replicas=3))
    cluster.obey()
    choose(cluster, ABANDON, "b")
    assert cluster.spread("db") == {"": 1, "a": 1, "c": 1}


def test_renamed_replicas_take_one_volume_each(cluster) -> None:
    cluster.create_service("db", with_volume(cluster, replicas=2))
    cluster.obey()
    remove(cluster, "db")
    cluster.set_availability("b", DRAIN)
    cluster.create_service("renamed", with_volume(cluster, replicas=2))
    cluster.obey()
    assert cluster.spread("renamed") == {"": 1, "a": 1}


def test_anonymous_volume_outlives_its_service_if_it_is_named(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    home = start_on_busy_node(cluster, cluster.spec(1))
    start(cluster, "heir", with_volume(cluster, ANONYMOUS))
    remove(cluster, "db")
    stop_and_start(cluster, "heir")
    assert node_of(cluster, "heir") == home


def test_anonymous_volume_is_abandoned_by_prefix(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    home = start(cluster, "db", cluster.spec(1))
    lose(cluster, home)
    assert f"volume {ANONYMOUS[:12]} is on {home}" in cluster.pending("db")
    choose(cluster, ABANDON, volume=ANONYMOUS[:12])
    assert node_of(cluster, "db") != home


def test_task_leaves_volume_abandoned_during_its_assignment(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    home = start(cluster, "db", cluster.spec(1))
    cluster.set_availability(home, DRAIN)
    stop_and_start(cluster, "db")  # No old task on the node leads the reconciler to this replica.
    cluster.slow = True
    cluster.set_availability(home, ACTIVE)
    choose(cluster, ABANDON, volume=ANONYMOUS)
    cluster.deliver()
    assert home not in cluster.spread("db")


@pytest.mark.parametrize(("action", "expected"), [(ABANDON, "c"), (CHOOSE, "b")])
def test_choice_covers_a_stray_copy_of_an_anonymous_volume(cluster, action, expected) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    assert start(cluster, "db", cluster.spec(1)) == "a"
    have(cluster, "b", ANONYMOUS)
    others_on(cluster, expected, 3)
    choose(cluster, action, *("b" if action == CHOOSE else ""), volume=ANONYMOUS)
    assert node_of(cluster, "db") == expected


def test_volume_must_exist_until_a_user_removes_it(cluster) -> None:
    def must_exist() -> bool:
        return cluster.running("db")[0].volumes[0].must_exist

    home = start(cluster, "db", with_volume(cluster))
    assert not must_exist()
    stop_and_start(cluster, "db")
    assert must_exist()
    remove(cluster, "db")
    cluster.request(
        volumes.forget(cluster.store, [api.VolumeRemoval(name="data", node_id=home)], "")
    )
    start(cluster, "db", with_volume(cluster))
    assert not must_exist()


@pytest.mark.parametrize("before", [0, 1])
@pytest.mark.parametrize("source", ["data", "{{.Service.Name}}", "/srv/db"])
def test_scaling_to_several_writers_needs_the_label(cluster, before: int, source: str) -> None:
    cluster.unnamed_data["db"] = ["/srv/db"]
    start(cluster, "db", with_volume(cluster, source))
    old, new = (named(with_volume(cluster, source, count)) for count in (before, 2))
    with pytest.raises(InvalidRequest, match=f"{MULTI_WRITER.label}=true"):
        single_writer.check_scaling(cluster.store, old, new)
    single_writer.check_scaling(cluster.store, old, labelled(new, MULTI_WRITER.label))
    old, new = (named(with_volume(cluster, "d-{{.Task.Slot}}", count)) for count in (before, 2))
    single_writer.check_scaling(cluster.store, old, new)


def test_writers_of_separate_subpaths_get_no_warning(cluster) -> None:
    def part(subpath: str, name: str, replicas: int = 1) -> api.ServiceSpec:
        spec = named(with_volume(cluster, replicas=replicas), name)
        spec.task.container.mounts[0].volume_subpath = subpath
        return spec

    def warn(spec: api.ServiceSpec) -> str:
        return " ".join(single_writer.warn_of_writers(cluster.store, spec))

    start(cluster, "db", part("one", "db"))
    assert warn(part("two", "other")) == warn(part("{{.Task.Slot}}", "other", 2)) == ""
    assert "runs the same program" in warn(part("one/", "other"))
    assert "2 replicas write" in warn(part("two", "other", 2))


def test_other_ways_to_several_writers_get_a_warning(cluster) -> None:
    def warn(spec: api.ServiceSpec) -> str:
        return " ".join(single_writer.warn_of_writers(cluster.store, spec))

    start(cluster, "db", named(with_volume(cluster)))
    assert warn(named(with_volume(cluster))) == ""
    assert "2 replicas write to volume data" in warn(named(with_volume(cluster, replicas=2)))
    assert "Service db runs the same program" in warn(named(with_volume(cluster), "renamed"))
    spec = named(with_volume(cluster))
    spec.update.order = api.UPDATE_ORDER_START_FIRST
    assert "start-first" in warn(spec)
    assert warn(labelled(spec, MULTI_WRITER.label)) == ""


def test_new_volume_joins_its_group_with_a_tiny_sample(cluster) -> None:
    cluster.fail_over(Scale(scored_nodes=1))
    for name in "abc":
        start(cluster, f"db-{name}", with_volume(cluster, f"data-{name}", placement=on(name)))
        both = with_volume(cluster, f"data-{name}", replicas=0)
        both.task.container.mounts.add(
            type=api.MOUNT_TYPE_VOLUME, source=f"wal-{name}", target="/w"
        )
        cluster.create_service(f"both-{name}", both)
        assert start(cluster, f"log-{name}", with_volume(cluster, f"wal-{name}")) == name


def test_missing_label_is_empty_in_a_recorded_name(cluster) -> None:
    start(cluster, "db", with_volume(cluster, 'data{{index .Service.Labels "tier"}}'))
    assert [row.name for row in cluster.store.rows(api.VolumeRecord)] == ["data"]


def test_user_is_told_to_switch_a_down_node_off(cluster) -> None:
    lose(cluster, start(cluster, "db", with_volume(cluster)))
    assert "switch the machine off and run" in cluster.pending("db")
    with pytest.raises(InvalidRequest, match="switch that machine off"):
        choose(cluster, ABANDON, force=False)


def test_unknown_fuse_file_system_ties_its_task(cluster) -> None:
    spec = with_volume(cluster)
    spec.task.container.mounts[0].volume_options["type"] = "fuse.mergerfs"
    lose(cluster, start(cluster, "db", spec))
    assert not cluster.running("db")


def test_volume_that_is_declared_shared_ties_no_task(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.update_service("db", labelled(with_volume(cluster), SHARED_VOLUMES.label, "data"))
    running = cluster.running("db")
    choose(cluster, ABANDON)
    assert cluster.running("db") == running
    choose(cluster, UNDO)
    lose(cluster, "a")
    assert node_of(cluster, "db") == "b"
    assert not records.active_on_node(cluster.store, "b")


def test_volume_named_after_its_task_ties_no_task(cluster) -> None:
    lose(cluster, start(cluster, "db", with_volume(cluster, "d-{{.Task.ID}}")))
    assert node_of(cluster, "db") == "b"
    assert not cluster.store.rows(api.VolumeRecord)


def test_label_is_expanded_in_a_recorded_name(cluster) -> None:
    start(cluster, "db", labelled(with_volume(cluster, "d-{{.Service.Labels.x}}"), "x", "gold"))
    assert [row.name for row in cluster.store.rows(api.VolumeRecord)] == ["d-gold"]


@pytest.mark.parametrize("source", ["other", "d-{{.Node.ID}}"])
def test_volume_that_is_no_longer_mounted_ties_no_task(cluster, source: str) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.update_service("db", with_volume(cluster, source, placement=on("b")))
    cluster.obey()
    assert node_of(cluster, "db") == "b"


def test_reader_leaves_an_abandoned_volume_with_its_writer(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    start(cluster, "reader", mounting(cluster, "data:ro"))
    choose(cluster, ABANDON)
    assert node_of(cluster, "reader") == node_of(cluster, "db") != "a"


def test_replicas_ignore_the_folder_of_another_service(cluster) -> None:
    cluster.unnamed_data = {"db": ["/srv/db"], "web": ["/srv/db"]}
    start(cluster, "db", with_volume(cluster, "/srv/db"))
    assert len(spread_of(cluster, "web", with_volume(cluster, "/srv/db", 3))) == 3
    running = cluster.running("web")
    choose(cluster, ABANDON, volume="/srv/db")
    assert cluster.running("web") == running


@pytest.mark.parametrize("source", ["data", "data:ro"])
def test_global_service_doesnt_vouch_for_a_found_volume(cluster, source: str) -> None:
    have(cluster, "a")
    spread_of(cluster, "agent", mounting(cluster, source, replicas=None))
    assert spread_of(cluster, "db", with_volume(cluster)) == {"": 1}
    choose(cluster, ABANDON, "a")
    assert node_of(cluster, "db") == "b"
    remove(cluster, "db")
    choose(cluster, ABANDON, "b")
    assert spread_of(cluster, "pinned", with_volume(cluster, placement=on("a"))) == {"": 1}


def test_abandoned_volume_of_a_global_service_bars_no_node(cluster) -> None:
    start(cluster, "agent", with_volume(cluster, replicas=None, placement=on("a")))
    choose(cluster, ABANDON)
    assert start(cluster, "db", with_volume(cluster, placement=on("a"))) == "a"


@pytest.mark.parametrize("has_global_writer", [True, False])
def test_pinned_reader_adopts_the_volume_that_it_finds(cluster, has_global_writer: bool) -> None:
    have(cluster, "c")
    if has_global_writer:
        spread_of(cluster, "agent", with_volume(cluster, replicas=None))
    start(cluster, "reader", mounting(cluster, "data:ro", placement=on("c")))
    remove(cluster, "reader")
    assert start(cluster, "db", with_volume(cluster)) == "c"


def test_volume_that_a_reader_has_created_ties_no_task(cluster) -> None:
    start_on_busy_node(cluster, mounting(cluster, "data:ro"))
    have(cluster, "a")
    start(cluster, "second", mounting(cluster, "data:ro"))
    for name in ("db", "second"):
        cluster.scale(name, 0)
    cluster.create_service("writer", with_volume(cluster))
    assert cluster.spread("writer") == {"b": 1}


def test_volume_on_an_excluded_node_is_no_question(cluster) -> None:
    have(cluster, "a")
    elsewhere = api.Placement(constraints=["node.hostname!=a"])
    assert start(cluster, "db", with_volume(cluster, placement=elsewhere)) == "b"


@pytest.mark.parametrize(
    ("writers", "replicas", "placement", "spread"),
    [
        (3, 1, None, {"a": 1}),
        (2, 1, None, {"": 1}),
        (0, 1, on("b"), {"b": 1}),
        (0, 2, None, {"": 2}),
        (0, 3, None, {"a": 1, "b": 1, "c": 1}),
    ],
)
def test_new_service_never_guesses_among_idle_copies(cluster, writers, replicas, placement, spread):
    spread_of(cluster, "old", with_volume(cluster, replicas=3))
    cluster.scale("old", writers)
    spec = with_volume(cluster, replicas=replicas, placement=placement)
    assert spread_of(cluster, "new", spec) == spread


def test_replicas_that_share_a_volume_dont_split_over_copies(cluster) -> None:
    spread_of(cluster, "old", with_volume(cluster, replicas=2))
    remove(cluster, "old")
    spec = labelled(with_volume(cluster, replicas=2), MULTI_WRITER.label)
    assert spread_of(cluster, "new", spec) == {"": 2}


@pytest.mark.parametrize("source", ["data", "data:ro"])
@pytest.mark.parametrize(("per_node", "spread"), [(0, {"a": 2}), (1, {"a": 1, "b": 1})])
def test_replicas_share_another_services_only_copy(cluster, source, per_node, spread) -> None:
    start(cluster, "db", with_volume(cluster))
    limit = api.Placement(max_replicas_per_node=per_node)
    spec = mounting(cluster, source, replicas=2, placement=limit)
    assert spread_of(cluster, "web", spec) == spread


def test_replicas_wait_for_the_copy_on_a_removed_node(cluster) -> None:
    cluster.remove_node(start(cluster, "db", with_volume(cluster)))
    limit = api.Placement(max_replicas_per_node=1)
    cluster.create_service("web", with_volume(cluster, replicas=2, placement=limit))
    assert "volume data is on a, which was removed" in cluster.pending("web")


def test_replicas_spread_next_to_a_global_writer(cluster) -> None:
    start(cluster, "agent", with_volume(cluster, replicas=None, placement=on("a")))
    assert spread_of(cluster, "web", with_volume(cluster, replicas=2)) == {"a": 1, "b": 1}


def test_more_replicas_than_nodes_all_start(cluster) -> None:
    assert spread_of(cluster, "web", with_volume(cluster, replicas=4)) == {"a": 2, "b": 1, "c": 1}


@pytest.mark.parametrize(("per_node", "spread"), [(0, {"a": 2}), (1, {"a": 1, "b": 1})])
def test_tasks_of_a_job_share_a_volume_if_they_fit(cluster, per_node, spread) -> None:
    spec = with_volume(cluster, placement=api.Placement(max_replicas_per_node=per_node))
    spec.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=2, total_completions=2))
    assert spread_of(cluster, "job", spec) == spread


def test_volumes_of_each_replica_dont_gather_at_their_group(cluster) -> None:
    cluster.create_service("both", mounting(cluster, "one", "d-{{.Task.Slot}}", replicas=0))
    start_on_busy_node(cluster, mounting(cluster, "one"))
    spec = mounting(cluster, "d-{{.Task.Slot}}", replicas=2)
    assert spread_of(cluster, "web", spec) == {"b": 1, "c": 1}


@pytest.mark.parametrize("why", ["abandoned", "global writer", "global link", "former link"])
def test_volume_of_the_group_attracts_no_new_volume(cluster, why: str) -> None:
    link = mounting(cluster, "one", "two", replicas=None if why == "global link" else 0)
    link.task.placement.CopyFrom(on("nowhere"))
    cluster.create_service("link", link)
    replicas = None if why == "global writer" else 1
    start_on_busy_node(cluster, with_volume(cluster, "one", replicas, placement=on("a")))
    if why == "abandoned":
        choose(cluster, ABANDON, volume="one")
    if why == "former link":
        cluster.update_service("link", cluster.spec(0))
    assert start(cluster, "app", with_volume(cluster, "two")) == "b"


def test_new_volume_joins_data_at_the_end_of_a_chain(cluster) -> None:
    start_on_busy_node(cluster, mounting(cluster, "v0"))
    for number in range(8):
        link = mounting(cluster, f"v{number}", f"v{number + 1}", replicas=0)
        cluster.create_service(f"link{number}", link)
    remove(cluster, "db")
    assert start(cluster, "app", mounting(cluster, "v8")) == "a"


@pytest.mark.parametrize(("case", "node"), [("kept", "a"), ("abandoned", "b"), ("unmounted", "b")])
def test_new_volume_joins_only_data_that_a_colocated_service_needs(
    cluster, case: str, node: str
) -> None:
    cluster.unnamed_data["db"] = [] if case == "unmounted" else [ANONYMOUS]
    start_on_busy_node(cluster, with_volume(cluster))
    cluster.update_service("db", named(mounting(cluster, "dumps", replicas=0)))
    if case == "abandoned":
        choose(cluster, ABANDON, volume=ANONYMOUS)
    assert start(cluster, "dumper", mounting(cluster, "dumps")) == node


def test_only_a_new_volume_avoids_the_default_target(cluster) -> None:
    target = api.BackupTarget(id="t", name="disk", node_id="a", is_default=True)
    cluster.propose(lambda draft: draft.create(target))
    assert start(cluster, "db", with_volume(cluster)) == "b"
    cluster.unnamed_data["other"] = ["/srv/site"]
    start(cluster, "other", with_volume(cluster, "/srv/site", placement=on("c")))
    assert "a" in spread_of(cluster, "web", with_volume(cluster, "/srv/site", replicas=2))


@pytest.mark.parametrize("case", ["writer", "reader", "multi-writer"])
def test_task_waits_only_for_a_stopping_exclusive_writer(cluster, case: str) -> None:
    cluster.create_service("old", mounting(cluster, "data:ro" if case == "reader" else "data"))
    cluster.scale("old", 0)
    spec = with_volume(cluster, placement=on("a"))
    shares = "true" if case == "multi-writer" else "false"
    cluster.create_service("new", labelled(spec, MULTI_WRITER.label, shares))
    assert cluster.spread("new") == {"" if case == "writer" else "a": 1}


@pytest.mark.parametrize("image", ["nginx", "newer"])
def test_replica_waits_for_its_own_stopping_task(cluster, image: str) -> None:
    start(cluster, "db", with_volume(cluster))
    cluster.scale("db", 0)
    cluster.update_service("db", with_volume(cluster, image=image))
    (task,) = cluster.live("db")
    assert not (task.node_id and task.desired_state == api.TASK_STATE_RUNNING)
    cluster.obey()
    assert node_of(cluster, "db") == "a"


@pytest.mark.parametrize("order", [api.UPDATE_ORDER_START_FIRST, api.UPDATE_ORDER_STOP_FIRST])
def test_update_prepares_its_task_next_to_the_writer(cluster, order) -> None:
    start(cluster, "db", with_volume(cluster))
    spec = with_volume(cluster, image="newer")
    spec.update.order = order
    cluster.update_service("db", spec)
    assert [task.node_id for task in cluster.tasks("db")] == ["a", "a"]


def test_nodes_with_one_hostname_are_named_by_their_ids(cluster) -> None:
    lose(cluster, start(cluster, "db", with_volume(cluster)))
    for node, name in (("a", "pi"), ("b", "a")):
        cluster.change_node(node, lambda row: setattr(row.description, "hostname", "pi"))
        stop_and_start(cluster, "db")
        assert f"volume data is on {name}, which is down" in cluster.pending("db")


def test_removed_node_keeps_its_hostname(cluster) -> None:
    cluster.change_node("a", lambda row: setattr(row.description, "hostname", "pi"))
    cluster.remove_node(start(cluster, "db", with_volume(cluster)))
    assert "volume data is on pi, which was removed" in cluster.pending("db")


def test_node_label_chooses_among_copies(cluster) -> None:
    spread_of(cluster, "old", with_volume(cluster, replicas=3))
    remove(cluster, "old")
    cluster.change_node("b", lambda row: row.spec.annotations.labels.update(db="yes"))
    placement = api.Placement(constraints=["node.labels.db==yes"])
    assert start(cluster, "db", with_volume(cluster, placement=placement)) == "b"


@pytest.mark.parametrize(
    ("successor", "event", "waits"),
    [
        ({"desired_state": api.TASK_STATE_READY}, "stop", False),
        ({}, "", True),
        ({"revision": 2}, "", False),
        ({"revision": 2}, "stop", True),
        ({"revision": 2}, "replace", True),
        ({"service_id": "other"}, "", False),
        ({"service_id": "other"}, "remove", True),
    ],
)
def test_scheduler_holds_back_a_task_that_comes_too_early(cluster, successor, event, waits) -> None:
    """The orchestrator orders a replica's tasks. The scheduler must not rely on that."""
    start(cluster, "db", with_volume(cluster))
    (writer,) = cluster.running("db")
    assert not find_stopping_writer(cluster.store, writer, "a", ["data"])
    task = copy_with(writer, id="next", replaces=writer.id * (event == "replace"), **successor)
    if event == "stop":
        cluster.scale("db", 0)
    if event == "remove":
        cluster.slow = True
        cluster.remove_service("db")
    assert bool(find_stopping_writer(cluster.store, task, "a", ["data"])) == waits


def test_writer_starts_where_a_pinned_global_service_reads(cluster) -> None:
    start(cluster, "shipper", mounting(cluster, "data:ro", replicas=None, placement=on("c")))
    assert start(cluster, "db", with_volume(cluster)) == "c"


def test_single_replicas_templated_volume_joins_its_group(cluster) -> None:
    cluster.create_service("both", mounting(cluster, "one", "d-{{.Task.Slot}}", replicas=0))
    home = start_on_busy_node(cluster, mounting(cluster, "one"))
    assert start(cluster, "app", mounting(cluster, "d-{{.Task.Slot}}")) == home


def test_groups_data_outranks_the_needs_of_a_colocated_service(cluster) -> None:
    home = start_on_busy_node(cluster, mounting(cluster, "one"))
    cluster.create_service("both", mounting(cluster, "one", "two", replicas=0, placement=on("c")))
    assert start(cluster, "app", mounting(cluster, "two")) == home


def test_only_an_added_replica_may_join_a_sibling(cluster) -> None:
    spread_of(cluster, "web", with_volume(cluster, replicas=3))
    choose(cluster, ABANDON, "a")
    cluster.scale("web", 4)
    assert cluster.spread("web") == {"": 1, "b": 2, "c": 1}


def test_replicas_with_a_limit_per_node_get_their_own_copies(cluster) -> None:
    start(cluster, "db", with_volume(cluster))
    spec = with_volume(cluster, replicas=2, placement=api.Placement(max_replicas_per_node=2))
    assert spread_of(cluster, "web", spec) == {"a": 1, "b": 1}


def test_scaling_down_keeps_the_first_anonymous_volume(cluster) -> None:
    cluster.unnamed_data["db"] = [ANONYMOUS]
    start(cluster, "db", cluster.spec())
    cluster.unnamed_data["db"] = []
    cluster.scale("db", 2)
    cluster.obey()
    cluster.say_goodbye("a")
    cluster.scale("db", 1)
    assert [task.slot for task in cluster.live("db")] == [1]


def test_no_replica_starts_on_a_nodes_abandoned_volume(cluster) -> None:
    home = start(cluster, "db", with_volume(cluster, "d-{{.Node.ID}}"))
    choose(cluster, ABANDON, volume=f"d-{home}")
    cluster.scale("db", 3)
    assert home not in cluster.spread("db")
