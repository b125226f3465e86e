"""Tests that managers refuse to remove volumes that are still needed."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarm import api
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft, Store
from swarm.model import volume_names
from swarm.model.volume_names import VolumeNames
from tests.support.cores.data_cluster import cluster_with_rows, db, shop


class ServiceWithVolumes:
    """A cluster with one service, in which each revision mounts a different volume."""

    def __init__(self, *sources: str) -> None:
        self.view = Draft(Store())
        last = len(sources)
        self.service = api.Service(id="s", name="db", revision=last, task_revision=last)
        self.service.previous_revision = max(last - 1, 0)
        self.view.create(self.service)
        for number, source in enumerate(sources, 1):
            row = api.ServiceRevision(id=f"s.{number}", service_id="s", revision=number)
            row.spec.CopyFrom(spec(source))
            self.view.create(row)

    def run(
        self,
        task_id: str,
        node_id: str,
        revision: int = 1,
        state: api.TaskState = api.TASK_STATE_RUNNING,
        desired: api.TaskState = api.TASK_STATE_RUNNING,
    ) -> None:
        task = api.Task(id=task_id, service_id="s", slot=1, node_id=node_id, revision=revision)
        task.desired_state = desired
        task.status.CopyFrom(api.TaskStatus(state=state))
        self.view.create(task)

    def users(self, name: str, node_id: str) -> str:
        """Return the users listed in the "volume is in use" error, or "" if the volume is free."""
        try:
            volumes.check_free(self.view, [api.VolumePlace(name=name, node_id=node_id)])
        except InvalidRequest as error:
            return error.message.removeprefix(f"remove {name}: volume is in use - [").rstrip("]")
        return ""


def spec(source: str) -> api.ServiceSpec:
    made = api.ServiceSpec()
    made.task.container.mounts.append(
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source=source, target="/v")
    )
    return made


def test_placeholder_in_a_name_matches_any_text() -> None:
    named = VolumeNames([spec("db.{{.Task.Slot}}-{{ .Node.Hostname }}"), spec("{{x}}log")])
    assert [name for name in ("db.1-a", "db.-", "dbx1-a", "log", "weblog") if name in named] == [
        "db.1-a",
        "db.-",
        "log",
        "weblog",
    ]


def test_name_is_compared_only_with_similar_templates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        volume_names, "_has_parts", has_parts := Mock(wraps=volume_names._has_parts)
    )
    named = VolumeNames(spec(f"db{n}-{{{{.Task.Slot}}}}") for n in range(100))
    assert [f"db{n}-1" in named for n in range(200)] == [True] * 100 + [False] * 100
    assert has_parts.call_count == 100


def test_bind_mounts_and_anonymous_volumes_have_no_name() -> None:
    bind = spec("data")
    bind.task.container.mounts[0].type = api.MOUNT_TYPE_BIND
    named = VolumeNames([bind, spec(""), None])
    assert "data" not in named
    assert "" not in named


def test_stopped_service_and_previous_spec_keep_volumes() -> None:
    cluster = ServiceWithVolumes("long-ago", "before", "now")
    named = volumes.referenced_names(cluster.view)
    assert [name in named for name in ("long-ago", "before", "now")] == [False, True, True]
    cluster.run("t1", "n1", revision=1)
    assert "long-ago" in volumes.referenced_names(cluster.view)


def test_service_with_a_long_history_keeps_its_volume() -> None:
    view = ServiceWithVolumes(*["old"] * 60, "now").view
    assert view.services_to_prune()
    assert "now" in volumes.referenced_names(view)


def test_tasks_of_removed_service_keep_their_volumes() -> None:
    cluster = ServiceWithVolumes("data")
    cluster.run("t1", "n1", desired=api.TASK_STATE_SHUTDOWN)
    cluster.view.delete(api.TABLE_SERVICE, "s")
    assert "data" in volumes.referenced_names(cluster.view)
    assert cluster.users("data", "n1") == "t1"


def test_volume_is_in_use_only_on_the_node_of_its_task() -> None:
    cluster = ServiceWithVolumes("data")
    cluster.run("t1", "n1")
    assert cluster.users("data", "n1") == "t1"
    assert cluster.users("data", "n2") == ""
    assert cluster.users("other", "n1") == ""


def test_volume_of_stopped_service_is_in_use_on_all_nodes() -> None:
    cluster = ServiceWithVolumes("data")
    cluster.run("t1", "n1", state=api.TASK_STATE_SHUTDOWN, desired=api.TASK_STATE_SHUTDOWN)
    assert [cluster.users("data", node) for node in ("n1", "n2")] == ["service db"] * 2


@pytest.mark.parametrize(
    ("node_id", "state"), [("", api.TASK_STATE_PENDING), ("n1", api.TASK_STATE_FAILED)]
)
def test_pending_task_keeps_its_volume_in_use(node_id: str, state: api.TaskState) -> None:
    """A volume is in use by an unscheduled task, and by a failed task that awaits its restart."""
    cluster = ServiceWithVolumes("data")
    cluster.run("t1", node_id, state=state)
    assert cluster.users("data", "n1") == "t1"


def test_unnamed_volume_is_needed_while_service_exists() -> None:
    """`volume prune` must keep the data even while the service is scaled to 0."""
    cluster = cluster_with_rows()
    with pytest.raises(InvalidRequest, match=cluster.task().id):
        cluster.remove_volume("g_db.d")
    cluster.deploy(db(replicas=0))
    needed = volumes.NeededVolumes(cluster.store)
    places = [("a", "g_db.d"), ("b", "g_db.d"), ("a", "other")]
    assert [needed.has(*place) for place in places] == [True, False, False]
    with pytest.raises(InvalidRequest, match="service g_db"):
        cluster.remove_volume("g_db.d")
    cluster.down()
    assert not volumes.NeededVolumes(cluster.store).has("a", "g_db.d")


def test_unnamed_volume_of_a_removed_replica_can_go() -> None:
    cluster = cluster_with_rows(replicas=2)
    cluster.deploy(db())
    cluster.remove_volume("g_db.2.d")
    assert cluster.list_places() == [("a", "g_db.d")]


@pytest.mark.parametrize(
    ("source", "name", "is_mounted"),
    [
        ("ab{{x}}ba", "aba", False),
        ("{{x}}a{{x}}a", "a", False),
        ("{{x}}b{{x}}a{{x}}", "ab", False),
        ("{{x}}{{y}}", "", True),
        ("{{x}}a" * 30 + "{{x}}b{{x}}", "a" * 200, False),
        ("{{x}}a" * 30 + "{{x}}b{{x}}", "a" * 200 + "b", True),
        ("a" + "{" * 200_000, "b", False),
    ],
    ids=range(7),
)
def test_template_is_matched_without_backtracking(source: str, name: str, is_mounted: bool) -> None:
    assert (name in VolumeNames([spec(source)])) == is_mounted


def test_spec_is_read_once_for_many_volumes(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ServiceWithVolumes("data-{{.Task.Slot}}")
    for number in range(3):
        cluster.run(f"t{number}", "n1")
    read_spec = Mock(wraps=cluster.view.spec)
    monkeypatch.setattr(cluster.view, "spec", read_spec)
    names = ["a", "b", "c", "data-1", "data-1"]
    with pytest.raises(InvalidRequest, match=r"remove data-1: .* \[t0, t1, t2\]"):
        volumes.check_free(cluster.view, [api.VolumePlace(name=n, node_id="n1") for n in names])
    assert read_spec.call_count == 1


def test_definition_is_in_use_by_a_task_on_any_node() -> None:
    cluster = ServiceWithVolumes("data")
    cluster.view.create(api.Node(id="n1"))
    cluster.run("t1", "n1")
    assert cluster.users("data", "") == "t1"


def test_volumes_on_several_nodes_are_checked_separately() -> None:
    cluster = ServiceWithVolumes("data")
    cluster.run("t1", "n1")
    places = [api.VolumePlace(name="data", node_id="n2"), api.VolumePlace(name="x", node_id="n1")]
    volumes.check_free(cluster.view, places)


def test_prune_spares_a_named_volume_only_while_it_is_needed() -> None:
    def is_needed() -> bool:
        return volumes.NeededVolumes(cluster.store).has("a", "g_data")

    cluster = shop()
    cluster.deploy(db("g_data:/d", replicas=0))
    assert is_needed()
    cluster.down()
    assert not is_needed()
    cluster.held.add("send")
    cluster.transfer("move")
    assert is_needed()


def test_volume_that_has_moved_since_the_listing_stays() -> None:
    cluster = shop()
    place = api.VolumePlace(name="g_data", node_id="a")
    place.generation_id = cluster.dataset().generation.id
    cluster.down()
    cluster.transfer("move")
    with pytest.raises(InvalidRequest, match="Volume g_data has moved"):
        volumes.check_free(cluster.store, [api.VolumePlace(generation_id="x", node_id="a"), place])


def test_unnamed_volume_can_go_once_its_service_has_left_it() -> None:
    cluster = cluster_with_rows("g_log:/x")
    cluster.allow_leaving("g_db.d")
    cluster.deploy(db("g_log:/x", "g_data:/d"))
    cluster.remove_volume("g_db.d")
    assert cluster.list_places() == [("a", "g_data g_log")]


def test_unnamed_volume_is_in_use_until_its_task_has_ended() -> None:
    cluster = cluster_with_rows()
    task = cluster.task()
    cluster.silent.add("a")
    cluster.remove_service(task.service_id)
    with pytest.raises(InvalidRequest, match=task.id):
        cluster.remove_volume("g_db.d")


def test_removed_volume_isnt_taken_over_later() -> None:
    cluster = shop()
    cluster.transfer("reset", volumes=["g_data"])
    cluster.down()
    cluster.remove_volume("g_files")
    assert not cluster.dataset().generation.takes


@pytest.mark.parametrize(("name", "continues"), [("g_files", False), ("g_new", True)])
def test_series_ends_only_if_its_backups_have_the_volume(name: str, continues: bool) -> None:
    cluster = shop()
    cluster.transfer("backup")
    cluster.transfer("import", "-", as_name="g_new")
    cluster.down()
    cluster.remove_volume(name)
    assert bool(cluster.dataset().backup.series) == continues
