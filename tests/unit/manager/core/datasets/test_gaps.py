"""A backup has all that its stack can write, or it fails and says what it lacks."""

import re

import pytest

from swarm import api
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import Store
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_EXCLUDE,
    BACKUP_FOLDERS,
    MULTI_WRITER,
    SHARED_VOLUMES,
)
from tests.support.cores.data_cluster import DataCluster, add_target, db
from tests.support.cores.placement import labelled
from tests.support.cores.standby_cluster import StandbyCluster
from tests.support.cores.verdicts import check_stack

pytestmark = pytest.mark.story

FOLDERS = ("/srv/photos", "/etc/app", "/etc")
KINDS = {
    "/srv/app.sqlite": api.PATH_KIND_FILE,
    "/etc/hosts": api.PATH_KIND_FILE,
    "/etc/localtime": api.PATH_KIND_FILE,
    "/mnt/nas": api.PATH_KIND_REMOTE,
    "/srv/db.socket": api.PATH_KIND_SPECIAL,
    "/srv/memory": api.PATH_KIND_VOLATILE,
}


def start(*specs: api.ServiceSpec) -> DataCluster:
    cluster = DataCluster()
    cluster.kind_by_path |= KINDS
    for spec in specs:
        sources = [mount.source for mount in spec.task.container.mounts]
        cluster.unnamed_data[spec.annotations.name] = [one for one in sources if one in FOLDERS]
    add_target(cluster, schedule="manual")
    cluster.deploy(*specs)
    return cluster


def web(source: str, replicas: int | None = 1, **options: str) -> api.ServiceSpec:
    spec = db(f"{source}:/d", name="g_web", replicas=replicas)
    spec.task.container.mounts[0].volume_options.update(options)
    return spec


def list_saved(cluster: DataCluster) -> list[str]:
    return sorted(name for one in cluster.repositories["g"] for name in one.volumes)


@pytest.mark.parametrize("path", ["/srv/photos", "/etc/app", "/srv/app.sqlite"])
@pytest.mark.parametrize(("replicas", "nodes"), [(1, 1), (None, 2)])
def test_nodes_path_is_saved_without_a_label(path: str, replicas: int | None, nodes: int) -> None:
    cluster = start(web(path, replicas))
    assert cluster.transfer("backup").error == ""
    assert (list_saved(cluster), cluster.list_problems()) == ([path] * nodes, [])
    datasets = cluster.store.rows(api.Dataset)
    assert {one.is_file for row in datasets for one in row.volumes} == {path in KINDS}


@pytest.mark.parametrize(
    "spec",
    [
        *map(web, ("/srv/db.socket", "/srv/memory", "/etc/localtime", "/var/run/docker.sock")),
        web("g_memory", type="tmpfs", device="tmpfs"),
        labelled(web("/mnt/nas"), BACKUP.label, "none"),
    ],
)
def test_what_is_no_data_is_not_missed(spec: api.ServiceSpec) -> None:
    cluster = start(db("g_data:/d"), spec)
    assert cluster.transfer("backup").error == ""
    assert (list_saved(cluster), cluster.list_problems()) == (["g_data"], [])


@pytest.mark.parametrize(
    ("spec", "label", "reason"),
    [
        (web("g_nfs", type="nfs", device=":/x"), "nfs", "has a driver or options"),
        (web("/mnt/nas"), "/mnt/nas", "is on a file server"),
        (web("/etc"), "/etc/", "belongs to the node's system"),
        (web("/etc/hosts"), "/etc/hosts", "belongs to the node's system"),
        (web("/srv/photos", 2), "/srv/photos", "other files on each node"),
        (web("/srv/unknown"), "/srv/unknown", "restart the service"),
        (web("g_{{.Task.ID}}"), "g_{{.Task.ID}}", "another name in each task"),
        (labelled(web("g_all"), SHARED_VOLUMES.label, "g_all"), "g_all", "is shared"),
        (labelled(web("/etc/app"), SHARED_VOLUMES.label, "/etc/app"), "/etc/app", "is shared"),
    ],
)
def test_gap_fails_the_backup_until_a_label_declares_it(spec, label: str, reason: str) -> None:
    cluster, name = start(db("g_data:/d"), spec), spec.task.container.mounts[0].source
    (problem,) = cluster.list_problems()
    failed = cluster.transfer("backup")
    assert f"It lacks {name}." in failed.error
    assert reason in failed.error
    assert reason in problem
    # The database is saved all the same, and a restore says what it can't bring back.
    assert (cluster.dataset().backup.last.volumes, failed.backup.lacks) == (["g_data"], [name])
    cluster.plan("restore")
    assert cluster.warnings[-1].endswith(f"lacks {name}.")

    cluster.deploy(db("g_data:/d"), labelled(spec, BACKUP_EXCLUDE.label, f"other, {label}"))
    assert (cluster.transfer("backup").error, cluster.list_problems()) == ("", [])


@pytest.mark.parametrize(("path", "replicas"), [("/etc", 1), ("/etc/hosts", 1), ("/srv/photos", 2)])
def test_label_includes_the_systems_and_the_replicas_paths(path: str, replicas: int) -> None:
    cluster = start(labelled(web(path, replicas), BACKUP_FOLDERS.label, path))
    assert cluster.transfer("backup").error == ""
    assert (list_saved(cluster), cluster.list_problems()) == ([path] * replicas, [])


def test_label_leaves_out_one_volume_of_a_service() -> None:
    cluster = start(labelled(db("g_data:/d", "g_cache:/c"), BACKUP_EXCLUDE.label, "cache"))
    assert (cluster.transfer("backup").error, list_saved(cluster)) == ("", ["g_data"])


def test_stack_with_only_a_gap_says_so() -> None:
    with pytest.raises(InvalidRequest, match="A backup can't have /mnt/nas"):
        start(web("/mnt/nas")).plan("backup")


def test_backup_has_the_volume_of_another_owner() -> None:
    cluster = start(db("g_data:/d"))
    shared = [labelled(one, MULTI_WRITER.label, "true") for one in (web("h_x"), db("h_x:/d"))]
    shared[1].annotations.name = "h_db"
    cluster.deploy(shared[1], name="h")
    cluster.deploy(db("g_data:/d"), shared[0])
    assert [row.repository for row in cluster.plan("backup")] == ["g", "h"]


def test_path_that_the_node_cant_read_fails_the_backup() -> None:
    cluster = start(db("g_data:/d"))
    cluster.result_by_action["back_up"] = {"shortfall": "It lacks /srv/x."}
    assert cluster.transfer("backup").error == "It is incomplete, and was kept. It lacks /srv/x."
    assert "is incomplete. It lacks /srv/x" in cluster.list_problems()[0]
    cluster.result_by_action.clear()
    assert (cluster.transfer("backup").error, cluster.list_problems()) == ("", [])


def test_written_file_keeps_the_data_on_its_node() -> None:
    cluster = start(db("g_data:/d", "/srv/app.sqlite:/f"))
    with pytest.raises(InvalidRequest, match=r"the file /srv/app\.sqlite.* add `:ro`"):
        cluster.plan("move")


def test_advice_keeps_the_names_that_labels_have() -> None:
    spec = labelled(db("g_data:/d", "/mnt/nas:/n", "/etc:/e"), BACKUP_EXCLUDE.label, "/mnt/nas")
    (problem,) = start(spec).list_problems()
    assert f"{BACKUP_EXCLUDE.label}=/mnt/nas,/etc. " in problem
    assert problem.endswith(f"{BACKUP_FOLDERS.label}=/etc.")


@pytest.mark.parametrize("path", ["/srv/app.sqlite", "/srv/photos"])
def test_advice_on_a_pinned_path_leads_to_a_standby(path: str) -> None:
    cluster, spec = StandbyCluster(), db("g_data:/d", f"{path}:/f")
    cluster.kind_by_path |= KINDS
    cluster.unnamed_data["g_db"] = [path] * (path in FOLDERS)
    spec = labelled(spec, BACKUP_EXCLUDE.label, "cache")
    spec.task.placement.constraints.append("node.hostname==a")
    add_target(cluster, schedule="manual")
    cluster.deploy(spec)
    (problem,) = cluster.list_problems()
    assert "can't run g_db until you change or remove the constraint node.hostname==a." in problem
    (advised,) = re.findall(r"add the labels (\S+) and (\S+)\. ", problem)
    spec.annotations.labels.update(label.split("=") for label in advised)
    assert BACKUP_EXCLUDE.value_in(spec) == {"cache", path}
    cluster.deploy(spec)
    assert cluster.transfer("backup").error == ""
    (problem,) = cluster.list_problems()
    assert ("node.hostname==a" in problem, path in problem) == (True, False)
    spec.task.ClearField("placement")
    cluster.deploy(spec)
    assert cluster.list_problems()[0].endswith("`swarmctl volume move g`.")
    cluster.transfer("move")
    assert (all(cluster.pair()), cluster.list_problems()) == (True, [])


def drill_notes(cluster: DataCluster) -> str:
    store = Store.from_image(cluster.store.snapshot(1, 1, api.ConfState()))
    drill = Drill(store, api.DrillRequest(), cluster.ids, cluster.now_ns)
    return " ".join(drill.overview.notes)


def test_file_that_one_backup_missed_is_not_called_unsaved(monkeypatch) -> None:
    path = "/srv/app.sqlite"
    cluster = start(db("g_data:/d", f"{path}:/f"))
    cluster.transfer("backup")
    run = cluster._run

    def miss_file(*arguments) -> api.StepResult:
        result = run(*arguments)
        if result and path in result.backup.volumes:
            result.backup.volumes.remove(path)
            result.shortfall = f"It lacks {path}."
        return result

    with monkeypatch.context() as patch:
        patch.setattr(cluster, "_run", miss_file)
        assert cluster.transfer("backup").error.endswith(f"was kept. It lacks {path}.")
    line = check_stack(cluster, "g").verdict[2]
    assert f"ago, but it lacks {path}." in line.text
    assert (line.level, "`swarmctl backup ls g`" in line.text) == (api.VERDICT_LEVEL_BAD, True)
    assert f"an incomplete last backup: {path}" in drill_notes(cluster)
    cluster.transfer("backup")
    assert check_stack(cluster, "g").verdict[2].level == api.VERDICT_LEVEL_GOOD


def test_drill_forgets_the_paths_of_a_removed_stack() -> None:
    cluster = start(db("g_data:/d", "/srv/photos:/p"))
    assert "/srv/photos" in drill_notes(cluster)
    cluster.down()
    notes = drill_notes(cluster)
    assert ("g_data" in notes, "/srv/photos" in notes) == (True, False)
