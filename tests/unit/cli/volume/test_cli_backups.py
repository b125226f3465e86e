"""Tests for the backups of stacks, for `volume restore --lost`, and for backup targets."""

import time
from collections import defaultdict

import pytest

from swarm import api

TAKEN_AT_NS = time.time_ns() - 3 * 3600 * 10**9
SET_ID = "s" * 25
BACKUP, RESTORE = api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE


class Answers(dict):
    """Maps a method to its response, or to a function that makes one. It records the requests."""

    def __init__(self) -> None:
        self.requests = defaultdict(list)

    def serve(self, name):
        def method(_manager, request, _context):
            self.requests[name].append(request)
            answer = self.get(name, getattr(api, f"{name}Response")())
            return answer(request) if callable(answer) else answer

        return method

    def set_parts(self, *parts) -> None:
        self["CreateTransfer"] = api.CreateTransferResponse(transfer=parts[0], parts=parts)
        self["ListTransfers"] = api.ListTransfersResponse(transfers=parts[::-1])

    @property
    def started(self) -> list[api.CreateTransferRequest]:
        return [one for one in self.requests["CreateTransfer"] if not one.dry_run]


@pytest.fixture
def answers(manager_class, monkeypatch):
    made = Answers()
    names = (
        "CreateTransfer ListTransfers CancelTransfer ListBackups ListCoverage ListVolumes "
        "StackHistory CreateBackupTarget UpdateBackupTarget RemoveBackupTarget PruneBackups"
    )
    for name in names.split():
        monkeypatch.setattr(manager_class, name, made.serve(name))
    return made


def part_of(kind, name, *, is_together=True, view=(), **fields) -> api.TransferView:
    part = api.BackupPart(set_id=SET_ID, release=1, is_together=is_together)
    backup = api.VolumeBackup(id=name, taken_at_ns=TAKEN_AT_NS, size_bytes=10**6, part=part)
    fields = {"ended_at_ns": 1, "stack": "blog", "set_id": SET_ID, "node_id": "w1"} | fields
    transfer = api.Transfer(
        id=name, kind=kind, volumes=[f"blog_{name}"], repository=name, backup=backup, **fields
    )
    shown = {"hostname": "beta", "to_hostname": "beta", "target_name": "offsite", **dict(view)}
    return api.TransferView(transfer=transfer, **shown)


def restore_of(name, *, view=(), **fields) -> api.TransferView:
    shown = {"replaced": [f"blog_{name}"], "services": [name], "kept_id": "k", **dict(view)}
    return part_of(RESTORE, name, view=shown, **fields)


def test_stack_backup_sums_up_its_parts(answers, manager, swarmctl):
    answers.set_parts(
        part_of(BACKUP, "db", paused_ns=10**8, view={"left_out": ["/srv/photos"]}),
        part_of(BACKUP, "files", paused_ns=3 * 10**8),
    )
    shown = swarmctl("stack", "backup", "blog")
    assert (shown.code, shown.out.splitlines()[-1]) == (
        0,
        "Backed up stack blog (2MB) as ssssssssssss. The longest pause took 300ms.",
    )
    assert "swarm.backup.folders=/srv/photos" in shown.err


def test_incomplete_stack_backup_fails_and_names_its_parts(answers, manager, swarmctl):
    answers.set_parts(
        part_of(BACKUP, "db", error="Full."),
        part_of(BACKUP, "files", is_together=False),
        part_of(BACKUP, "mail"),
    )
    shown = swarmctl("stack", "backup", "blog")
    assert (shown.code, "Backed up stack" in shown.out) == (1, False)
    assert shown.err.splitlines()[:3] == [
        "The backup of stack blog is incomplete.",
        "The backup of blog_db failed: Full.",
        "The backup of blog_files on beta missed the common pause.",
    ]


def test_stack_backups_are_listed_newest_first(answers, manager, swarmctl):
    found = [api.StackBackup(id="old", is_whole=True), api.StackBackup(id="new")]
    answers["ListBackups"] = api.ListBackupsResponse(stack_backups=found)
    shown = swarmctl("stack", "backups", "--format", "{{.ID}} {{.Status}}", "blog")
    assert shown.out == "new incomplete\nold whole\n"


def test_listing_a_mistyped_repository_fails(answers, manager, swarmctl):
    shown = swarmctl("volume", "backups", "--from", "offsite/typo")
    assert (shown.code, "offsite/typo has no backups" in shown.err) == (1, True)
    assert swarmctl("volume", "backups", "--from", "offsite", "data").code == 0


def test_stack_restore_says_everything_before_it_asks(answers, manager, swarmctl):
    answers.set_parts(
        restore_of("db", warning="Doubt."),
        restore_of("files", warning="Doubt.", view={"node_down": True, "hostname": "gone"}),
    )
    releases = [{"release": {"number": number}} for number in (1, 2)]
    answers["StackHistory"] = api.StackHistoryResponse(releases=releases)
    shown = swarmctl("stack", "restore", "blog")
    assert (shown.code, answers.started, shown.err.count("Doubt.")) == (1, [], 1)
    for text in (
        "taken 3 hours ago",
        "replaces the present data of blog_files",
        "stop while the data is replaced: db\n",
        "`swarmctl stack rollback --to 1 blog`",
        "Switch gone off first",
    ):
        assert text in shown.err


@pytest.mark.parametrize(
    ("rollbacks", "is_offered"),
    [([0], False), ([0, 0, 1], False), ([0, 0, 1, 0, 3], False), ([0, 0, 1, 2], True)],
)
def test_restore_offers_no_rollback_to_what_runs(answers, manager, swarmctl, rollbacks, is_offered):
    answers.set_parts(restore_of("db"))
    releases = [{"release": {"number": n, "rollback_to": to}} for n, to in enumerate(rollbacks, 1)]
    answers["StackHistory"] = api.StackHistoryResponse(releases=releases)
    assert ("stack rollback" in swarmctl("stack", "restore", "blog").err) == is_offered


def test_stack_restore_takes_the_backup_that_it_showed(answers, manager, swarmctl):
    answers.set_parts(restore_of("db"), restore_of("files"))
    shown = swarmctl("stack", "restore", "--force", "blog")
    assert (shown.code, [one.backup_id for one in answers.started]) == (0, [SET_ID])
    assert "`swarmctl stack restore --undo blog`" in shown.out


def test_failed_stack_restore_offers_no_undo(answers, manager, swarmctl):
    answers.set_parts(restore_of("db", error="Full."), restore_of("files", error="Other."))
    shown = swarmctl("stack", "restore", "--force", "blog")
    assert (shown.code, "--undo" in shown.out, "Full." in shown.err) == (1, False, True)


def test_restore_as_a_new_stack_says_how_to_deploy_it(answers, manager, swarmctl):
    answers.set_parts(part_of(RESTORE, "db", stack="staging"))
    shown = swarmctl("stack", "restore", "--as", "staging", "blog")
    assert (shown.code, "--undo" in shown.out) == (0, False)
    assert "`swarmctl stack deploy -c FILE staging`" in shown.out


@pytest.mark.parametrize("words", [("--as", "", "blog"), ("--undo", "blog", "abc"), ("",)])
def test_bad_stack_restore_sends_nothing(answers, manager, swarmctl, words):
    assert swarmctl("stack", "restore", "--force", *words).code
    assert not answers.requests


@pytest.mark.parametrize("flags", [["-f"], ["-f", "-q"]])
def test_volume_restore_shows_its_warning_once(answers, manager, swarmctl, flags):
    answers.set_parts(restore_of("db", stack="", set_id="", warning="Doubt."))
    shown = swarmctl("volume", "restore", *flags, "blog_db")
    assert (shown.out + shown.err).count("Doubt.") == 1


def test_cancel_ends_a_set_with_one_call(answers, manager, swarmctl):
    answers.set_parts(*(part_of(BACKUP, name, ended_at_ns=0) for name in ("db", "files")))
    assert swarmctl("stack", "backup", "--cancel", "shop").code == 1
    shown = swarmctl("stack", "backup", "--cancel", "blog")
    assert shown.out == "Cancelled the backup of stack blog.\n"
    assert len(answers.requests["CancelTransfer"]) == 1


def data_of(name, node_id="gone", **fields) -> api.Coverage:
    full_name = name if name.startswith("/") else f"blog_{name}"
    saved = {"last_target": "offsite", "planned_target": "offsite", "last": {"id": name}}
    return api.Coverage(
        name=full_name,
        alias=full_name,
        node_id=node_id,
        hostname=node_id,
        service_name="web",
        stack="blog",
        **(fields or saved),
    )


def lose(answers, *data: api.Coverage, is_whole=True) -> None:
    """Serve this data, of which that on the node "gone" is lost, and let each restore succeed."""
    volumes = [
        api.Volume(name=one.name, node_id="gone", hostname="gone", is_lost=True, coverage=one)
        for one in data
        if one.node_id == "gone" and not one.name.startswith("/")
    ]
    answers["ListVolumes"] = api.ListVolumesResponse(volumes=volumes)
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=data)
    answers["ListBackups"] = api.ListBackupsResponse(stack_backups=[{"is_whole": is_whole}])
    part_by_name = {one.name: part_of(RESTORE, one.last.id or "x", node_id="gone") for one in data}
    for name, view in part_by_name.items():
        view.transfer.volumes[:] = [name]

    def create(request):
        names = [request.volume] if request.volume else [c.name for c in data if c.last_target]
        return api.CreateTransferResponse(parts=[part_by_name[name] for name in names])

    answers["CreateTransfer"] = create
    answers["ListTransfers"] = api.ListTransfersResponse(transfers=part_by_name.values())


@pytest.mark.parametrize(
    ("data", "is_whole", "restored"),
    [
        ([data_of("db"), data_of("files")], True, ["blog"]),
        ([data_of("db"), data_of("files")], False, ["blog_db", "blog_files"]),
        ([data_of("db"), data_of("files"), data_of("mail", "w1")], True, ["blog_db", "blog_files"]),
        ([data_of("db")], True, ["blog_db"]),
    ],
)
def test_lost_stack_returns_as_one_if_all_is_lost(
    answers, manager, swarmctl, data, is_whole, restored
):
    lose(answers, *data, is_whole=is_whole)
    assert swarmctl("volume", "restore", "--lost", "--force").code == 0
    assert [one.stack or one.volume for one in answers.started] == restored


def test_lost_folder_is_restored_only_if_it_has_backups(answers, manager, cluster, swarmctl):
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.replicated.replicas = 1
    cluster.create(spec)
    lose(answers, data_of("/srv/photos"), data_of("/srv/cache", is_recent=False))
    assert swarmctl("volume", "restore", "--lost", "--force").code == 0
    assert [one.volume for one in answers.started] == ["/srv/photos"]


def test_lost_volume_that_is_left_out_gets_its_own_advice(answers, manager, swarmctl):
    lose(answers, data_of("cache", is_excluded=True), data_of("db"))
    shown = swarmctl("volume", "restore", "--lost", "--force")
    assert (shown.code, [one.volume for one in answers.started]) == (1, ["blog_db"])
    assert "swarm.backup=none" in shown.err
    assert "`swarmctl volume abandon blog_cache`" in shown.err


def test_second_run_waits_for_the_restore_of_the_first(answers, manager, swarmctl):
    lose(answers, data_of("db"))
    ended = answers["ListTransfers"]
    running = part_of(RESTORE, "db", ended_at_ns=0, view={"node_down": True})
    listed = api.ListTransfersResponse(transfers=[running])
    answers["ListTransfers"] = lambda request: ended if request.ids else listed
    shown = swarmctl("volume", "restore", "--lost", "--force")
    assert (shown.code, answers.started, "Restored blog_db" in shown.out) == (0, [], True)


def test_new_target_says_what_it_gets_and_what_not(answers, manager, swarmctl, tmp_path):
    target = api.BackupTarget(name="offsite", location="node:n3", node_id="n3", is_default=True)
    answers["CreateBackupTarget"] = api.CreateBackupTargetResponse(backup_target=target)
    data = [
        *(data_of(name, "w1") for name in ("db", "files")),
        data_of("mail", "n3", planned_target="offsite", problem="Move it."),
        data_of("/srv/photos", is_recent=False),
    ]
    answers["ListCoverage"] = api.ListCoverageResponse(coverage=data)
    volumes = [api.Volume(name=one.name, node_id="w1", size_bytes=6 * 10**8) for one in data[:2]]
    answers["ListVolumes"] = api.ListVolumesResponse(volumes=volumes)
    (tmp_path / "password").write_text("two words\n")
    words = ("--password-file", f"{tmp_path}/password", "offsite", "node:n3")
    shown = swarmctl("backup-target", "add", *words)
    assert shown.out == "offsite\n"
    assert not answers.requests["CreateBackupTarget"][0].HasField("is_default")
    for text in (
        "all volumes that aren't on n3",
        "blog      2 volumes   1.2GB\n",
        "swarm.backup.folders=/srv/photos",
        "`swarmctl cluster backup`",
        "warning: Move it.",
    ):
        assert text in shown.err


def test_update_sends_only_what_was_given(answers, manager, swarmctl):
    answers["UpdateBackupTarget"] = api.UpdateBackupTargetResponse(warnings=["Ended."])
    assert swarmctl("backup-target", "update", "offsite").code == 125
    assert swarmctl("backup-target", "update", "--keep", "all", "offsite").code == 0
    assert swarmctl("backup-target", "update", "--default=false", "offsite").err == (
        "warning: Ended.\n"
    )
    requests = answers.requests["UpdateBackupTarget"]
    assert [(one.keep, one.HasField("is_default")) for one in requests] == [
        ("all", False),
        ("", True),
    ]


def test_removing_a_target_prints_its_warnings(answers, manager, swarmctl):
    answers["RemoveBackupTarget"] = api.RemoveBackupTargetResponse(warnings=["Ended."])
    shown = swarmctl("backup-target", "rm", "offsite")
    assert (shown.out, shown.err) == ("offsite\n", "warning: Ended.\n")


def test_prune_asks_and_deletes_only_what_it_listed(answers, manager, swarmctl):
    found = [{"series": "old"}, {"series": "old", "part": {"set_id": "abc"}}]
    answers["PruneBackups"] = api.PruneBackupsResponse(backups=found)
    shown = swarmctl("backup-target", "prune", "offsite/db")
    assert (shown.code, "series old: 2 backups" in shown.err) == (1, True)
    assert "become incomplete: abc." in shown.err
    assert swarmctl("backup-target", "prune", "--force", "offsite/db").code == 0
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


def test_cluster_backup_continues_after_a_failure(answers, manager, swarmctl):
    planned = {"planned_target": "offsite", "node_id": "w1"}
    answers["ListCoverage"] = api.ListCoverageResponse(
        coverage=[
            api.Coverage(name="blog_db", stack="blog", **planned),
            api.Coverage(name="mail", **planned),
            api.Coverage(name="cache", is_excluded=True),
            api.Coverage(planned_target="offsite"),
        ]
    )
    answers.set_parts(part_of(BACKUP, "db", error="Full."))
    shown = swarmctl("cluster", "backup")
    assert (shown.code, "stack blog: " in shown.err) == (1, True)
    assert [(one.kind, one.stack or one.volume) for one in answers.started] == [
        (BACKUP, "blog"),
        (BACKUP, "mail"),
        (api.TRANSFER_KIND_STATE_BACKUP, ""),
    ]
