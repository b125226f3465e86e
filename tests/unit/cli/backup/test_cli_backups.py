"""Tests for `swarmctl backup`, and for the restore of lost data."""

import io
import re
import tarfile
import time
from collections import defaultdict
from unittest.mock import Mock

import grpc
import pytest

from swarm import api
from swarm.cli.backup import restore
from swarm.cli.backup.lost import restore_lost
from swarm.client import Client, SwarmError
from swarm.client.operations.data import backups
from swarm.gateways.dashboard.methods import METHODS, Call
from swarm.model.time.times import format_local_time
from tests.support.hostile.saved_files import SAVE_BY_NAME

TAKEN_AT_NS = time.time_ns() - 3 * 3600 * 10**9
BACKUP, RESTORE = api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE
BLOG = api.DatasetOwner(name="blog", is_stack=True)


class Answers(dict):
    """Maps a method to its response, an error's text or a function. It records the requests."""

    def __init__(self) -> None:
        self.requests = defaultdict(list)

    def serve(self, name):
        def method(_manager, request, context):
            self.requests[name].append(request)
            answer = self.get(name, getattr(api, f"{name}Response")())
            if isinstance(answer, str):
                context.abort(grpc.StatusCode.FAILED_PRECONDITION, answer)
            return answer(request) if callable(answer) else answer

        return method

    def set_views(self, *views) -> None:
        self["CreateTransfer"] = api.CreateTransferResponse(transfers=views)
        self["ListTransfers"] = api.ListTransfersResponse(transfers=views[::-1])

    @property
    def started(self) -> list[api.CreateTransferRequest]:
        return [one for one in self.requests["CreateTransfer"] if not one.dry_run]


@pytest.fixture
def answers(manager_class, monkeypatch):
    made = Answers()
    names = (
        "CreateTransfer ListTransfers CancelTransfer ListBackups ListCoverage ListVolumes "
        "StackHistory CreateBackupTarget UpdateBackupTarget RemoveBackupTarget PruneBackups "
        "CopyStack ReadBackup"
    )
    for name in names.split():
        monkeypatch.setattr(manager_class, name, made.serve(name))
    return made


def view_of(kind, name, *, view=(), **fields) -> api.TransferView:
    backup = api.VolumeBackup(
        id=name, taken_at_ns=TAKEN_AT_NS, size_bytes=10**6, owner=BLOG, release=1
    )
    fields = {"phase": api.TRANSFER_PHASE_DONE, "owner": BLOG, "node_id": "w1"} | fields
    volumes = [{"name": f"blog_{name}"}]
    transfer = api.Transfer(id=name, kind=kind, volumes=volumes, backup=backup, **fields)
    shown = {"hostname": "beta", "to_hostname": "beta", "target_name": "offsite", **dict(view)}
    return api.TransferView(transfer=transfer, **shown)


def restore_of(name, *, view=(), **fields) -> api.TransferView:
    shown = {"services": [name], **dict(view)}
    return view_of(RESTORE, name, view=shown, generation_id="g1", **fields)


def test_backup_says_what_it_has_saved(answers, manager, swarmctl):
    answers.set_views(view_of(BACKUP, "db", paused_ns=10**8))
    shown = swarmctl("backup", "create", "blog")
    assert (shown.code, shown.out) == (
        0,
        "Backed up blog_db of stack blog, 1MB, to offsite as db. The pause took 100ms.\n",
    )


def test_backup_fails_if_one_of_its_datasets_does(answers, manager, swarmctl):
    answers.set_views(view_of(BACKUP, "db", error="Full."), view_of(BACKUP, "mail"))
    shown = swarmctl("backup", "create", "blog")
    assert (shown.code, shown.err) == (1, "The backup of stack blog failed: Full.\n")
    assert ("blog_db" in shown.out, "Backed up blog_mail" in shown.out) == (False, True)


def test_backups_are_listed_newest_first(answers, manager, swarmctl):
    found = [{"id": "old", "owner": BLOG, "release": 2}, {"id": "new", "owner": BLOG}]
    answers["ListBackups"] = api.ListBackupsResponse(backups=found)
    shown = swarmctl("backup", "ls", "--format", "{{.ID}} {{.Stack}} {{.Release}}", "blog")
    assert shown.out == "new blog \nold blog 2\n"


def test_list_without_a_name_has_each_latest_backup_once(answers, manager, swarmctl):
    shared = {"last_target": "offsite", "last": {"id": "new", "taken_at_ns": 2}}
    other = data_of("mail", last_target="spare", last={"id": "old", "taken_at_ns": 1})
    data = [data_of("db", **shared), data_of("files", **shared), other, data_of("x", problem="No.")]
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=data)
    assert swarmctl("backup", "ls", "-q").out == "new\nold\n"
    assert swarmctl("backup", "ls", "-q", "--target", "spare").out == "old\n"
    assert swarmctl("backup", "ls").err == "warning: No.\n"


def test_listing_a_mistyped_name_fails(answers, manager, swarmctl):
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=[data_of("db")])
    shown = swarmctl("backup", "ls", "typo")
    assert (shown.code, "typo has no backups" in shown.err) == (1, True)
    assert [swarmctl("backup", "ls", name).code for name in ("blog", "blog_db")] == [0, 0]


def test_restore_says_everything_before_it_asks(answers, manager, swarmctl):
    view = {"hostname": "gone", "is_lost": True}
    answers.set_views(restore_of("db", warning="Doubt.", replaces_silent=True, view=view))
    releases = [{"release": {"number": number}} for number in (1, 2)]
    answers["StackHistory"] = api.StackHistoryResponse(releases=releases)
    shown = swarmctl("backup", "restore", "blog")
    assert (shown.code, answers.started, shown.err.count("Doubt.")) == (1, [], 1)
    for text in (
        "Restore blog_db of stack blog on beta from a backup from 3 hours ago (db, taken ",
        "The present data stays on gone",
        "These services start on beta: db\n",
        "`swarmctl stack rollback --to 1 blog`",
        "Switch gone off first",
    ):
        assert text in shown.err


@pytest.mark.parametrize(
    ("rollbacks", "is_offered"),
    [([0], False), ([0, 0, 1], False), ([0, 0, 1, 0, 3], False), ([0, 0, 1, 2], True)],
)
def test_restore_offers_no_rollback_to_what_runs(answers, manager, swarmctl, rollbacks, is_offered):
    answers.set_views(restore_of("db"))
    releases = [{"release": {"number": n, "rollback_to": to}} for n, to in enumerate(rollbacks, 1)]
    answers["StackHistory"] = api.StackHistoryResponse(releases=releases)
    assert ("stack rollback" in swarmctl("backup", "restore", "blog").err) == is_offered


def test_restore_takes_the_backup_that_it_showed(answers, manager, swarmctl):
    answers.set_views(restore_of("db"))
    shown = swarmctl("backup", "restore", "--force", "--volume", "db", "blog")
    assert [(one.backup_id, one.volumes) for one in answers.started] == [("db", ["db"])]
    assert (shown.code, "`swarmctl stack deploy blog`" in shown.out) == (0, True)


def test_failed_restore_offers_no_undo(answers, manager, swarmctl):
    answers.set_views(restore_of("db", error="Full."))
    shown = swarmctl("backup", "restore", "--force", "blog")
    assert (shown.code, "undo" in shown.out, "Full." in shown.err) == (1, False, True)


@pytest.mark.parametrize(("error", "dry_runs"), [("", [True, False]), ("Full.", [True])])
def test_copy_is_deployed_only_after_its_restore(answers, manager, swarmctl, error, dry_runs):
    answers.set_views(view_of(RESTORE, "db", owner={"name": "staging"}, error=error))
    answers["CopyStack"] = api.CopyStackResponse(warnings=["Empty."])
    shown = swarmctl("backup", "restore", "--as", "staging", "blog")
    assert (shown.code, shown.err.count("Empty.")) == (bool(error), 1)
    assert answers.requests["CopyStack"][-1].stack == "blog"
    copies = [(one.release, one.as_name, one.dry_run) for one in answers.requests["CopyStack"]]
    assert copies == [(1, "staging", dry_run) for dry_run in dry_runs]


@pytest.mark.parametrize("flags", [(), ("--allow-outbound",)])
def test_copy_reaches_the_outside_only_if_asked(answers, manager, swarmctl, flags):
    answers.set_views(view_of(RESTORE, "db", owner={"name": "staging"}))
    answers["CopyStack"] = api.CopyStackResponse()
    shown = swarmctl("backup", "restore", *flags, "--as", "staging", "blog")
    assert [one.allow_outbound for one in answers.requests["CopyStack"]] == [bool(flags)] * 2
    assert ("can send mail" in shown.out) == bool(flags)
    assert swarmctl("backup", "restore", "--allow-outbound", "blog").code == 125


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({"domains": [{"port": 8000}]}, "port-forward staging_web :8000"),
        ({"endpoint": {"ports": [{"target_port": 80}]}}, "port-forward staging_web :80"),
        (
            {"endpoint": {"ports": [{"target_port": 53, "protocol": api.PROTOCOL_UDP}]}},
            "exec staging_db ls /",
        ),
    ],
)
def test_copy_ends_with_a_whole_command(answers, manager, swarmctl, monkeypatch, fields, command):
    def list_services(_client, stack: str) -> list[api.ServiceView]:
        web = api.ServiceView(
            service={"name": f"{stack}_web"}, spec=fields if stack == "blog" else {}
        )
        return [api.ServiceView(service={"name": f"{stack}_db"}), web]

    monkeypatch.setattr(restore, "services_of", list_services)
    monkeypatch.setattr(restore, "DeploymentDisplay", Mock())
    answers.set_views(view_of(RESTORE, "db", owner={"name": "staging"}))
    shown = swarmctl("backup", "restore", "--as", "staging", "blog")
    assert re.findall(r"`swarmctl ((?:port-forward|exec).*)`", shown.out) == [command]


def test_older_cluster_starts_a_copy_only_with_a_way_out(answers, manager, swarmctl):
    answers.set_views(view_of(RESTORE, "db", owner={"name": "staging"}))
    manager.cluster.cluster.feature_level = 5
    shown = swarmctl("backup", "restore", "--as", "staging", "blog")
    assert (shown.code, "can't isolate" in shown.err, answers.started) == (1, True, [])
    assert swarmctl("backup", "restore", "--allow-outbound", "--as", "staging", "blog").code == 0


def test_copy_with_a_used_name_restores_nothing(answers, manager, swarmctl):
    answers.set_views(restore_of("db"))
    answers["CopyStack"] = "Stack shop already exists."
    assert swarmctl("backup", "restore", "--force", "--as", "shop", "blog").code == 1
    assert answers.started == []


@pytest.mark.parametrize(
    "words",
    [
        ("restore", "-f", "--as", "", "blog"),
        ("restore", "-f", "-d", "--as", "copy", "blog"),
        ("restore", "-f", ""),
        ("create", ""),
        ("create", "--node", "beta"),
        ("cp", "blog", "out"),
    ],
)
def test_bad_command_sends_nothing(answers, manager, swarmctl, words):
    assert swarmctl("backup", *words).code
    assert not answers.requests


@pytest.mark.parametrize("flags", [["-f"], ["-f", "-q"]])
def test_restore_shows_its_warning_once(answers, manager, swarmctl, flags):
    answers.set_views(restore_of("db", warning="Doubt."))
    shown = swarmctl("backup", "restore", *flags, "blog")
    assert (shown.out + shown.err).count("Doubt.") == 1


def serve_archive(answers, *entries: tuple[str, bytes, str]) -> None:
    """Serve a tar archive. Each entry has a name, a type, and its content or a link's target."""
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for name, kind, text in entries:
            member = tarfile.TarInfo(name)
            member.type, member.linkname, member.mode = kind, text, 0o755
            member.size = len(text) if member.isfile() else 0
            archive.addfile(member, io.BytesIO(text.encode()))
    answers["ReadBackup"] = lambda _: iter([api.ReadBackupResponse(data=buffer.getvalue())])


@pytest.mark.parametrize(("target", "copy"), [("", "pics/a.png"), ("new", "new/a.png")])
def test_cp_copies_a_folder_as_docker_does(answers, manager, swarmctl, tmp_path, target, copy):
    serve_archive(answers, ("pics/", tarfile.DIRTYPE, ""), ("pics/a.png", tarfile.REGTYPE, "png"))
    shown = swarmctl("backup", "cp", "--backup", "ab", "blog:files/pics", str(tmp_path / target))
    assert (shown.code, (tmp_path / copy).read_text()) == (0, "png")
    (request,) = answers.requests["ReadBackup"]
    assert (request.name, request.path, request.backup_id) == ("blog", "files/pics", "ab")


def test_cp_ignores_the_name_in_the_archive(answers, manager, swarmctl, tmp_path):
    serve_archive(answers, (".bashrc", tarfile.REGTYPE, "png"))
    assert swarmctl("backup", "cp", "blog:files/a.png", str(tmp_path)).code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["a.png"]


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [("pics", tarfile.DIRTYPE, ""), ("pics/../evil", tarfile.REGTYPE, "x")],
        [("pics", tarfile.SYMTYPE, "."), ("pics/evil", tarfile.REGTYPE, "x")],
        [("pics", tarfile.DIRTYPE, ""), ("pics/evil", tarfile.LNKTYPE, "/etc/passwd")],
    ],
)
def test_cp_refuses_a_hostile_archive(answers, manager, swarmctl, tmp_path, entries):
    serve_archive(answers, *entries)
    assert swarmctl("backup", "cp", "blog:files/pics", str(tmp_path)).code == 1
    assert not [*tmp_path.glob("evil"), *tmp_path.glob("pics/evil")]


def data_of(name, node_id="gone", **fields) -> api.Coverage:
    full_name = name if name.startswith("/") else f"blog_{name}"
    saved = {"last_target": "offsite", "planned_target": "offsite", "last": {"id": name}}
    fields = {"owner": BLOG, **(fields or saved)}
    return api.Coverage(name=full_name, node_id=node_id, hostname=node_id, **fields)


def lose(answers, *data: api.Coverage, failing=()) -> None:
    """Serve this data, and let a restore bring an owner's data to w1 unless it is `failing`."""
    answers["ListCoverage"] = lambda _: api.ListCoverageResponse(coverage=data)

    def create(request):
        error = "No backup." if request.name in failing else ""
        for one in () if error or request.dry_run else data:
            one.node_id = "w1" if one.owner.name == request.name else one.node_id
        warning = "" if request.dry_run else "Hard links became copies."
        view = restore_of(request.name, error=error, replaces_silent=True, warning=warning)
        answers["ListTransfers"] = api.ListTransfersResponse(transfers=[view])
        return api.CreateTransferResponse(transfers=[view])

    answers["CreateTransfer"] = create


def run_restore_lost() -> None:
    with Client.from_env() as client:
        restore_lost(client)


def test_only_data_of_lost_nodes_is_restored(answers, manager):
    lose(
        answers,
        data_of("db"),
        data_of("/srv/photos"),
        data_of("alive", "w1", owner={"name": "shop"}),
        data_of("per-node", owner={"name": "logs", "service": "logs"}),
        data_of("member", owner={"name": "pg", "service": "pg", "slot": 2}),
    )
    run_restore_lost()
    started = [(one.name, one.only_lost, one.replace_silent) for one in answers.started]
    assert started == [("blog", True, True), ("pg", True, True)]


def test_restore_of_lost_data_shows_the_nodes_warning(answers, manager, capsys):
    lose(answers, data_of("db"))
    run_restore_lost()
    assert capsys.readouterr().err.count("Hard links became copies.") == 1


def test_failed_restore_of_lost_data_stops_no_other(answers, manager):
    lose(answers, data_of("db"), data_of("mail", owner={"name": "mail"}), failing=["blog"])
    with pytest.raises(SwarmError, match=r"(?s)blog_db of gone\.\nblog: .*No backup.*abandon"):
        run_restore_lost()
    assert [one.name for one in answers.started] == ["blog", "mail"]


def test_nothing_is_restored_before_all_nodes_report(answers, manager, cluster, monkeypatch):
    monkeypatch.setattr("swarm.client.operations.data.backups._REPORTS_TIMEOUT_S", 0)
    lose(answers, data_of("db"))
    cluster.cluster.incarnation = cluster.nodes["m1"].node.reported_incarnation = 2
    with pytest.raises(SwarmError, match="neither answer nor are down"):
        run_restore_lost()
    assert answers.started == []
    cluster.nodes["w1"].node.reported_incarnation = 2
    run_restore_lost()


def awaited_for(seconds: float) -> api.Coverage:
    data = data_of("db")
    data.awaited.MergeFrom(
        api.AwaitedData(hostnames=["gone"], wait_ns=int(seconds * 1e9), reference="blog")
    )
    return data


def test_late_node_keeps_its_data_and_delays_no_other(answers, manager, capsys, monkeypatch):
    late = awaited_for(300)
    lose(answers, late, data_of("mail", owner={"name": "mail"}))
    monkeypatch.setattr(backups, "time", clock := Mock(monotonic=time.monotonic))
    clock.sleep.side_effect = lambda _: setattr(late, "node_id", "w1")
    run_restore_lost()
    assert ([one.name for one in answers.started], clock.sleep.call_count) == (["mail"], 1)
    said = r"Waiting until .* UTC for gone .* run `swarmctl backup restore blog`"
    assert len(re.findall(said, capsys.readouterr().out)) == 1


def test_data_is_restored_when_its_wait_ends(answers, manager, monkeypatch):
    lose(answers, awaited_for(300))
    monkeypatch.setattr(backups, "time", clock := Mock())
    clock.monotonic.side_effect = lambda: 100.0 * clock.sleep.call_count
    run_restore_lost()
    assert ([one.name for one in answers.started], clock.sleep.call_count) == (["blog"], 3)


def test_second_run_waits_for_the_restore_of_the_first(answers, manager, capfd):
    ended = api.ListTransfersResponse(transfers=[restore_of("db")])
    listed = api.ListTransfersResponse(transfers=[restore_of("db", phase=0)])
    answers["ListTransfers"] = lambda request: ended if request.ids else listed
    run_restore_lost()
    assert (answers.started, "Restored blog_db" in capfd.readouterr().out) == ([], True)


def test_new_target_says_what_it_gets_and_what_not(answers, manager, swarmctl, tmp_path):
    target = api.BackupTarget(name="offsite", location="node:n3", node_id="n3", is_default=True)
    answers["CreateBackupTarget"] = api.CreateBackupTargetResponse(backup_target=target)
    data = [
        *(data_of(name, "w1") for name in ("db", "files")),
        data_of("mail", "n3", planned_target="offsite", problem="Move it."),
        api.Coverage(name="/mnt/nas", planned_target="offsite", problem="Backups lack /mnt/nas."),
    ]
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=data)
    volumes = [api.Volume(name=one.name, node_id="w1", size_bytes=6 * 10**8) for one in data[:2]]
    answers["ListVolumes"] = api.ListVolumesResponse(volumes=volumes)
    (tmp_path / "password").write_text("two words\n")
    words = ("--password-file", f"{tmp_path}/password", "offsite", "node:n3")
    shown = swarmctl("backup", "target", "add", *words)
    assert shown.out == "offsite\n"
    assert not answers.requests["CreateBackupTarget"][0].HasField("is_default")
    for text in (
        "all volumes that aren't on n3",
        "blog      2 volumes   1.2GB\n",
        "warning: Backups lack /mnt/nas.",
        "`swarmctl backup create`",
        "warning: Move it.",
    ):
        assert text in shown.err


def test_update_sends_only_what_was_given(answers, manager, swarmctl):
    answers["UpdateBackupTarget"] = api.UpdateBackupTargetResponse(warnings=["Ended."])
    assert swarmctl("backup", "target", "update", "offsite").code == 125
    assert swarmctl("backup", "target", "update", "--keep", "all", "offsite").code == 0
    assert swarmctl("backup", "target", "update", "--default=false", "offsite").err == (
        "warning: Ended.\n"
    )
    requests = answers.requests["UpdateBackupTarget"]
    assert [(one.keep, one.HasField("is_default")) for one in requests] == [
        ("all", False),
        ("", True),
    ]


def test_removing_a_target_prints_its_warnings(answers, manager, swarmctl):
    answers["RemoveBackupTarget"] = api.RemoveBackupTargetResponse(warnings=["Ended."])
    shown = swarmctl("backup", "target", "rm", "offsite")
    assert (shown.out, shown.err) == ("offsite\n", "warning: Ended.\n")


def test_prune_asks_and_deletes_only_what_it_listed(answers, manager, swarmctl):
    found = [{"series": "old"}, {"series": "old"}]
    answers["PruneBackups"] = api.PruneBackupsResponse(backups=found)
    shown = swarmctl("backup", "prune", "db")
    assert (shown.code, "series old: 2 backups" in shown.err) == (1, True)
    assert swarmctl("backup", "prune", "--force", "db").code == 0
    deletions = [one.series for one in answers.requests["PruneBackups"] if not one.dry_run]
    assert deletions == [["old"]]


@pytest.mark.parametrize(("flags", "code"), [([], 0), (["--strict"], 2)])
def test_drill_with_a_restore_fails_only_if_strict(
    manager_class, monkeypatch, request, flags, code
):
    result = api.DRILL_RESULT_NEEDS_RESTORE
    loss = api.Loss(name="n2", result=result, findings=[{"result": result, "problem": "Why."}])
    responses = [api.DrillResponse(losses_planned=1), api.DrillResponse(losses=[loss])]
    monkeypatch.setattr(manager_class, "Drill", lambda *_: iter(responses))
    request.getfixturevalue("manager")
    shown = request.getfixturevalue("swarmctl")("drill", *flags)
    assert (shown.code, shown.out.splitlines()[1]) == (code, "n2     needs a restore   Why.")
    assert "survives 0 of 1 loss. 1 would need a restore" in shown.out


@pytest.mark.parametrize(("flags", "code"), [([], 0), (["--strict"], 2)])
def test_drill_with_a_failover_fails_only_if_strict(
    manager_class, monkeypatch, request, flags, code
):
    loss = api.Loss(name="n2", findings=[{"service_name": "db", "problem": "it fails over."}])
    responses = [api.DrillResponse(losses_planned=1), api.DrillResponse(losses=[loss])]
    monkeypatch.setattr(manager_class, "Drill", lambda *_: iter(responses))
    request.getfixturevalue("manager")
    shown = request.getfixturevalue("swarmctl")("drill", *flags)
    words = " ".join(shown.out.splitlines()[1].split())
    assert (shown.code, words) == (code, "n2 survives db: it fails over.")


def test_backup_of_everything_continues_after_a_failure(answers, manager, swarmctl):
    planned = {"planned_target": "offsite", "node_id": "w1"}
    answers["ListCoverage"] = api.ListCoverageResponse(
        coverage=[
            api.Coverage(name="blog_db", owner=BLOG, **planned),
            api.Coverage(name="mail", owner={"name": "mail"}, **planned),
            api.Coverage(name="cache", is_excluded=True),
            api.Coverage(planned_target="offsite"),
        ]
    )
    answers.set_views(view_of(BACKUP, "db", error="Full."))
    shown = swarmctl("backup", "create")
    assert (shown.code, "stack blog failed: Full." in shown.err) == (1, True)
    assert [(one.kind, one.name) for one in answers.started] == [
        (BACKUP, "blog"),
        (BACKUP, "mail"),
        (api.TRANSFER_KIND_STATE_BACKUP, "_cluster"),
    ]


def test_deployers_backup_of_everything_skips_the_state(answers, manager, swarmctl):
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=[data_of("db", "w1")])
    answers.set_views(view_of(BACKUP, "db"))
    assert swarmctl("backup", "create").code == 0
    assert [one.name for one in answers.started] == ["blog"]


SNAPSHOT = api.VolumeBackup(
    id="5a" * 8, is_snapshot=True, taken_at_ns=TAKEN_AT_NS, owner=BLOG, before_release=3
)
SNAPSHOT_NAME = f"snapshot 5a5a5a5a5a5a of {format_local_time(TAKEN_AT_NS)}"


def serve_saved(answers, *errors: str) -> None:
    found = [{"id": "old", "taken_at_ns": 1}, {"id": "new", "taken_at_ns": TAKEN_AT_NS + 1}]
    answers["ListBackups"] = lambda request: api.ListBackupsResponse(
        backups=found, snapshots=[SNAPSHOT] if request.with_snapshots else [], errors=errors
    )


def test_snapshots_are_listed_among_the_backups(answers, manager, swarmctl):
    serve_saved(answers)
    rows = swarmctl("backup", "ls", "blog").out.splitlines()[1:]
    assert [row.split()[1] for row in rows] == ["backup", "snapshot", "backup"]
    assert rows[1].endswith("before release 3")


@pytest.mark.parametrize(
    ("flags", "ids"),
    [("", "new 5a5a5a5a5a5a old"), ("-f type=backup", "new old"), ("-f type=snapshot", "5a" * 6)],
)
def test_filter_chooses_the_type(answers, manager, swarmctl, flags, ids):
    serve_saved(answers)
    assert swarmctl("backup", "ls", "-q", *flags.split(), "blog").out.split() == ids.split()


def test_incomplete_list_is_printed_before_its_error(answers, manager, swarmctl):
    serve_saved(answers, "Node n2 doesn't answer.")
    shown = swarmctl("backup", "ls", "-q", "blog")
    assert (shown.code, len(shown.out.split())) == (1, 3)
    assert shown.err == "The list is incomplete.\nNode n2 doesn't answer.\n"


@pytest.mark.parametrize(
    "words",
    [
        ("ls", "-f", "type=copy", "blog"),
        ("ls", "-f", "name=blog", "blog"),
        ("ls", "-f", "type=snapshot"),
        ("restore", "-f", "--at", "", "blog"),
        ("restore", "-f", "--at", "2h", "blog", "5a"),
        ("cp", "--at", "", "blog:db", "-"),
        ("cp", "--at", "2h", "--backup", "5a", "blog:db", "-"),
    ],
)
def test_unclear_choice_sends_nothing(answers, manager, swarmctl, words):
    assert (swarmctl("backup", *words).code, answers.requests) == (125, {})


@pytest.mark.parametrize("command", ["restore -f --at 2h blog", "cp --at 2h blog:db -"])
def test_older_cluster_isnt_asked_for_a_time(answers, manager, swarmctl, command):
    manager.cluster.cluster.feature_level = 5
    shown = swarmctl("backup", *command.split())
    assert (shown.code, "cluster upgrade" in shown.err, answers.requests) == (1, True, {})


def test_restore_at_a_time_takes_the_snapshot_shown(answers, manager, swarmctl):
    (view := restore_of("db")).transfer.backup.CopyFrom(SNAPSHOT)
    answers.set_views(view)
    shown = swarmctl("backup", "restore", "-f", "--at", "2h", "blog")
    asked, started = answers.requests["CreateTransfer"]
    assert abs(time.time_ns() - asked.at_ns - 7200 * 10**9) < 60 * 10**9
    assert (started.backup_id, started.at_ns) == (SNAPSHOT.id, 0)
    assert "from a snapshot from 3 hours ago (5a5a5a5a5a5a, taken " in shown.out
    assert f"Restored blog_db of stack blog on beta from {SNAPSHOT_NAME}." in shown.out


def test_cp_names_its_snapshot_on_stderr(answers, manager, swarmctl):
    pieces = [api.ReadBackupResponse(source=SNAPSHOT), api.ReadBackupResponse(data=b"tar")]
    answers["ReadBackup"] = lambda _: iter(pieces)
    shown = swarmctl("backup", "cp", "--at", "1700000000", "blog:db", "-")
    assert (shown.out, shown.err) == ("tar", f"Reading {SNAPSHOT_NAME}.\n")
    assert answers.requests["ReadBackup"][0].at_ns == 1700000000 * 10**9


def test_dashboard_lists_snapshots_and_errors(answers, manager):
    serve_saved(answers, "No answer.")
    with Client.from_env() as client:
        (page,) = METHODS["Backups"](Call(client, {}, None, {"stack": "blog"}, None))
    rows = [(row["isSnapshot"], row["beforeRelease"]) for row in page["backups"]]
    assert (rows, page["errors"]) == ([(False, 0), (True, 3), (False, 0)], ["No answer."])


def add_target(swarmctl, folder, keys, password):
    (folder / "keys.env").write_bytes(keys)
    (folder / "password").write_bytes(password)
    files = (f"--env-file={folder}/keys.env", f"--password-file={folder}/password")
    return swarmctl("backup", "target", "add", *files, "offsite", "s3:https://s3.example/b")


@pytest.mark.parametrize("save", SAVE_BY_NAME.values(), ids=SAVE_BY_NAME)
def test_keys_and_password_are_read_however_saved(answers, manager, swarmctl, tmp_path, save):
    keys = "export AWS_ACCESS_KEY_ID=\"key\"\nAWS_SECRET_ACCESS_KEY='a$b' # ours\n"
    add_target(swarmctl, tmp_path, save(keys), save(" größe und mehr\n"))
    [request] = answers.requests["CreateBackupTarget"]
    assert dict(request.environment) == {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "a$b"}
    assert request.password == " größe und mehr"


@pytest.mark.parametrize(
    ("keys", "password", "said"),
    [
        (b"A=1\nKEY=a$hush", b"", "keys.env:2: KEY uses a variable, which isn't set."),
        (b"A=1", "hush größe".encode("latin-1"), "password:1: this isn't UTF-8 text."),
    ],
)
def test_misread_key_or_password_is_refused(swarmctl, manager, tmp_path, keys, password, said):
    done = add_target(swarmctl, tmp_path, keys, password)
    assert (done.code, said in done.err, "hush" in done.err) == (1, True, False)
