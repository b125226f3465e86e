"""Tests for `swarmctl volume backup`, `restore` and `move`, and for drains that move volumes."""

import io
import time
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.cli.output.progress import ProgressDisplay

BACKUP = api.VolumeBackup(id="ab" * 32, taken_at_ns=time.time_ns() - 3 * 3600 * 10**9)
DRAIN = ("node", "update", "--availability", "drain", "--move-volumes", "beta")


def view_of(kind, *, replaced=(), services=(), **fields) -> api.TransferView:
    fields = {"id": "t1", "volumes": ["data"], "repository": "db", "node_id": "w1", **fields}
    return api.TransferView(
        transfer=api.Transfer(kind=kind, backup=BACKUP, **fields),
        hostname="beta",
        to_hostname="alpha",
        target_name="offsite",
        replaced=replaced,
        services=services,
    )


class Script:
    """Records the requests. Each listing takes the next of `listings`, and the last one stays."""

    def __init__(self) -> None:
        self.listings: list[list[api.TransferView]] = []
        self.created: list[api.CreateTransferRequest] = []
        self.cancelled: list[str] = []

    def create(self, request, _context):
        self.created.append(request)
        return api.CreateTransferResponse(transfer=self.listings[0][0], parts=self.listings[0])

    def list(self, _request, _context):
        views = self.listings.pop(0) if len(self.listings) > 1 else self.listings[0]
        return api.ListTransfersResponse(transfers=views)

    def cancel(self, request, _context):
        self.cancelled.append(request.id)
        return api.CancelTransferResponse()


@pytest.fixture
def script(manager_class, monkeypatch):
    made = Script()
    monkeypatch.setattr(manager_class, "CreateTransfer", made.create)
    monkeypatch.setattr(manager_class, "ListTransfers", made.list)
    monkeypatch.setattr(manager_class, "CancelTransfer", made.cancel)
    monkeypatch.setattr("swarm.client.operations.transfers._POLL_S", 0)
    monkeypatch.setattr("swarm.cli.node.drain._PAUSE_S", 0)
    return made


def test_backup_shows_its_progress_and_its_result(script, manager, swarmctl):
    running = view_of(api.TRANSFER_KIND_BACKUP, phase=api.TRANSFER_PHASE_COPYING)
    running.progress.MergeFrom(
        api.TransferProgress(activity="uploading", done_bytes=10**6, total_bytes=10**9)
    )
    done = view_of(api.TRANSFER_KIND_BACKUP, ended_at_ns=1, paused_ns=12_300_000, warning="Old.")
    script.listings = [[running], [running], [done]]
    shown = swarmctl("volume", "backup", "data")
    assert (shown.code, shown.err) == (0, "warning: Old.\n")
    assert shown.out.splitlines() == [
        "backup of data: uploading, 1MB of 1GB",
        "Backed up data to offsite/db as abababababab. The pause took 13ms.",
    ]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"error": "The disk is full."}, "The move of data failed: The disk is full.\n"),
        ({"cancelled": True}, "The move of data was cancelled.\n"),
    ],
)
def test_unfinished_move_fails_the_command(script, manager, swarmctl, fields, error):
    script.listings = [[view_of(api.TRANSFER_KIND_MOVE, ended_at_ns=1, **fields)]]
    shown = swarmctl("volume", "move", "data")
    assert (shown.code, shown.err) == (1, error)


def test_interrupt_cancels_nothing_and_says_how_to(script, manager, swarmctl, monkeypatch):
    def interrupt(*_arguments, **_flags):
        raise KeyboardInterrupt

    monkeypatch.setattr("swarm.client.client.Transfers.list", interrupt)
    script.listings = [[view_of(api.TRANSFER_KIND_MOVE)]]
    shown = swarmctl("volume", "move", "data")
    assert (shown.code, script.cancelled) == (130, [])
    assert "`swarmctl volume move --cancel --node beta data`" in shown.out


@pytest.mark.parametrize("verb", ["backup", "restore", "move"])
def test_plan_makes_only_a_dry_run(script, manager, swarmctl, verb):
    script.listings = [[view_of(api.TRANSFER_KIND_MOVE, services=["db"], replaced=["data"])]]
    shown = swarmctl("volume", verb, "--plan", "data")
    assert (shown.code, [request.dry_run for request in script.created]) == (2, [True])
    assert shown.out.endswith(": db\nNothing was changed.\n")


@pytest.mark.parametrize(
    ("replaced", "flags", "code"), [(["data"], [], 1), (["data"], ["-f"], 0), ([], [], 0)]
)
def test_restore_asks_only_if_it_replaces_data(script, manager, swarmctl, replaced, flags, code):
    script.listings = [[view_of(api.TRANSFER_KIND_RESTORE, replaced=replaced, ended_at_ns=1)]]
    shown = swarmctl("volume", "restore", *flags, "data")
    assert shown.code == code
    assert "backup abababababab of offsite/db, taken 3 hours ago" in shown.out + shown.err
    started = [request.backup_id for request in script.created if not request.dry_run]
    assert started == ([] if code else [BACKUP.id])


def test_move_fails_if_its_service_does_not_run(script, manager, cluster, swarmctl, monkeypatch):
    monkeypatch.setattr("swarm.cli.service.change_flags._SCRIPT_TIMEOUT_S", 0.01)
    spec = api.ServiceSpec(annotations=api.Annotations(name="db"))
    spec.replicated.replicas = 1
    cluster.place = lambda *_: None
    cluster.create(spec)
    script.listings = [[view_of(api.TRANSFER_KIND_MOVE, ended_at_ns=1, services=["db", "gone"])]]
    shown = swarmctl("volume", "move", "data")
    assert (shown.code, shown.out) == (1, "Moved data from beta to alpha.\n")
    assert "Service db is not ready" in shown.err


def test_cancel_takes_only_the_named_running_transfer(script, manager, swarmctl):
    script.listings = [
        [
            view_of(api.TRANSFER_KIND_MOVE, id="ended", ended_at_ns=1),
            view_of(api.TRANSFER_KIND_BACKUP, id="backup"),
            view_of(api.TRANSFER_KIND_MOVE, id="other", volumes=["data2"]),
            view_of(api.TRANSFER_KIND_MOVE, id="wanted", volumes=["a", "data"]),
        ]
    ]
    assert swarmctl("volume", "move", "--cancel", "data").code == 0
    assert swarmctl("volume", "move", "--cancel", "--node", "alpha", "data").code == 1
    assert swarmctl("volume", "restore", "--cancel", "data").code == 1
    assert script.cancelled == ["wanted"]


def test_drain_ignores_a_move_that_failed_earlier(script, manager, swarmctl, cluster):
    old = view_of(api.TRANSFER_KIND_MOVE, id="old", by_drain=True, ended_at_ns=1, error="Full.")
    new = view_of(api.TRANSFER_KIND_MOVE, by_drain=True, ended_at_ns=2)
    script.listings = [[old], [old, new]]
    shown = swarmctl(*DRAIN)
    assert shown.out == "beta\nMoved data from beta to alpha.\nverify: Node beta is empty\n"
    assert cluster.nodes["w1"].node.spec.drain.move_volumes


def test_drain_waits_for_volumes_and_fails_with_a_move(script, manager, swarmctl, cluster):
    cluster.nodes["w1"].volumes_to_move.append("data")
    failed = view_of(api.TRANSFER_KIND_MOVE, by_drain=True, ended_at_ns=1, error="Full.")
    script.listings = [[], [], [], [failed]]
    shown = swarmctl(*DRAIN)
    assert (shown.code, shown.out) == (1, "beta\nvolumes left: data\n")
    assert shown.err.startswith("The move of data failed: Full.\nThe drain continues.")


def test_target_gets_its_secrets_from_files(manager_class, monkeypatch, request, tmp_path):
    asked = []

    def create(_self, message, _context):
        asked.append((message.password, dict(message.environment)))
        return api.CreateBackupTargetResponse(backup_target=api.BackupTarget(name=message.name))

    monkeypatch.setattr(manager_class, "CreateBackupTarget", create)
    monkeypatch.setattr(manager_class, "ListCoverage", lambda *_: api.ListCoverageResponse())
    request.getfixturevalue("manager")
    swarmctl = request.getfixturevalue("swarmctl")
    (tmp_path / "password").write_text("two words\n")
    (tmp_path / "keys").write_text("# S3\nAWS_ACCESS_KEY_ID=a=b\n")
    words = ("backup-target", "add", "offsite", "node:beta", "--env-file", f"{tmp_path}/keys")
    assert "Give it with --password-file" in swarmctl(*words).err
    shown = swarmctl(*words, "--password-file", f"{tmp_path}/password")
    assert (shown.out, asked) == ("offsite\n", [("two words", {"AWS_ACCESS_KEY_ID": "a=b"})])
    assert "outside the cluster" in shown.err


def test_terminal_redraws_a_copy_with_a_bar():
    out = io.StringIO()
    display = ProgressDisplay(out, tty=True)
    display.update_copy("pass 1", 0, 0)
    display.update_copy("pass 1", 500, 1000)
    assert out.getvalue().endswith(
        "\x1b[1A\r\x1b[2Kpass 1, 500B of 1kB\n\r\x1b[2K[==========>          ]\n"
    )


COPY = ("volume", "create", "--from", "data", "new")


def copy_view(**fields) -> api.TransferView:
    return view_of(api.TRANSFER_KIND_COPY, volumes=["data", "new"], services=["db"], **fields)


def test_copy_in_a_script_names_the_stopped_services(script, manager, swarmctl):
    script.listings = [[copy_view(phase=api.TRANSFER_PHASE_STOPPING)], [copy_view(ended_at_ns=1)]]
    shown = swarmctl(*COPY)
    assert (shown.code, shown.out) == (0, "new\n")
    assert "Scaled db to 0" in shown.err


def test_copy_at_a_terminal_asks_before_it_starts(script, manager, swarmctl, monkeypatch):
    terminal = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("swarm.cli.framework.pruning.sys", terminal)
    monkeypatch.setattr("click.confirm", lambda *_, **__: False)
    script.listings = [[copy_view()]]
    assert "This stops db" in swarmctl(*COPY).err
    assert [request.dry_run for request in script.created] == [True]


def test_interrupt_cancels_a_copy(script, manager, swarmctl, monkeypatch):
    def interrupt(*_arguments):
        raise KeyboardInterrupt

    monkeypatch.setattr("swarm.cli.volume.create_from.show_transfer", interrupt)
    script.listings = [[copy_view()], [copy_view(ended_at_ns=1, cancelled=True)]]
    shown = swarmctl(*COPY)
    assert (shown.code, shown.err) == (1, "The copy of data to new was cancelled.\n")
    assert script.cancelled == ["t1"]
