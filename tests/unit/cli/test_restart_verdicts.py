"""Each command that restarts a stack ends with its verdict, and succeeds only if it works."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.client.operations.data import transfers
from swarm.client.operations.waiting import health
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.cores.verdicts import Shop, check_stack

pytestmark = pytest.mark.story

URL = "https://shop.example.com"
REPLACED = (
    "The data in g_data of stack g was replaced. To undo that, run "
    "`swarmctl volume generation use old`."
)
MOVED = "The data in g_data of stack g was moved."
RESTORE = "backup restore --force g"
# Maps each command to its transfer's kind, and to what its error says that it has done.
COMMANDS = {
    RESTORE: (api.TRANSFER_KIND_RESTORE, REPLACED),
    "volume generation use --force older": (api.TRANSFER_KIND_RETURN, REPLACED),
    "volume abandon --force g_data": (api.TRANSFER_KIND_RESET, REPLACED),
    "volume move g": (api.TRANSFER_KIND_MOVE, MOVED),
    "node update --availability drain --move-volumes beta": (api.TRANSFER_KIND_MOVE, MOVED),
    "volume create --from old g_data": (
        api.TRANSFER_KIND_IMPORT,
        "The data in g_data of stack g was copied.",
    ),
    "compose -p g restart": (0, "Started g_db."),
    "compose -p g scale db=2": (0, "Scaled g_db."),
    "service update --force g_db": (0, "The change was made."),
    "service rollback g_db": (0, "The change was made."),
    "service scale g_db=2": (0, "The change was made."),
    "service promote g_db": (0, "The change was made."),
}


class Stack:
    """The fake manager runs the restarted service, and the real cores judge the stack."""

    def __init__(self, swarmctl) -> None:
        self.shop, self._swarmctl = Shop(), swarmctl
        self.view = api.TransferView()
        self.after_check: Callable[[], object] = lambda: self.shop.pass_time(10)

    def run(self, command: str):
        transfer = api.Transfer(
            id="t",
            kind=COMMANDS.get(command, [0])[0],
            owner={"name": "g", "is_stack": True},
            volumes=[{"name": "g_data"}],
            sources=["older"],
            node_id="w1",
            generation_id="old",
            phase=api.TRANSFER_PHASE_DONE,
            ended_at_ns=1,
            by_drain=True,
        )
        self.view = api.TransferView(transfer=transfer, services=["g_db"])
        return self._swarmctl(*command.split())

    def CheckHealth(self, _request, _context):
        answer = check_stack(self.shop, "g")
        self.after_check()
        return answer

    def CreateTransfer(self, _request, _context):
        return api.CreateTransferResponse(transfers=[self.view])

    def ListTransfers(self, request, _context):
        return api.ListTransfersResponse(transfers=[self.view] if request.with_progress else [])

    def DeployStack(self, _request, _context):
        return api.DeployStackResponse(changes=[{"table": api.TABLE_SERVICE, "name": "g_db"}])

    def EndCanaries(self, _request, _context):
        return api.EndCanariesResponse()


@pytest.fixture
def stack(manager_class, cluster, swarmctl, monkeypatch, request, tmp_path) -> Stack:
    made = Stack(swarmctl)
    for name in (name for name in dir(made) if name[0].isupper()):
        monkeypatch.setattr(manager_class, name, getattr(made, name), raising=False)
    request.getfixturevalue("manager")
    annotations = {"name": "g_db", "labels": {STACK_LABEL: "g"}}
    spec = api.ServiceSpec(annotations=annotations, replicated={"replicas": 1})
    cluster.previous[cluster.create(spec).id] = spec
    monkeypatch.setattr(health, "ERRORS_TOLERATED_NS", 0)
    monkeypatch.chdir(tmp_path)
    return made


@pytest.mark.parametrize("command", COMMANDS)
def test_working_stack_ends_with_its_verdict(stack, command):
    done = stack.run(command)
    assert (done.code, f"g: release 1 serves {URL}.\n" in done.out + done.err) == (0, True)


@pytest.mark.parametrize("command", COMMANDS)
def test_site_that_fails_since_the_restart_is_an_error(stack, command):
    stack.shop.forced_status = 500  # The leader's last visit has succeeded.
    done = stack.run(command)
    assert (done.code, COMMANDS[command][1] in done.err.splitlines()) == (1, True)
    assert f"\ng: doesn't work, because {URL} answers 500.\n" in done.err
    assert "has failed" not in done.err


def test_errors_before_the_restart_dont_count(stack, monkeypatch):
    monkeypatch.setattr(health, "ERRORS_TOLERATED_NS", 60 * 10**9)
    stack.shop.forced_status = 500
    stack.shop.pass_time(300)

    def recover() -> None:
        stack.shop.forced_status = 0
        stack.shop.pass_time(10)

    stack.after_check = recover
    assert stack.run(RESTORE).code == 0


def test_older_release_that_serves_is_no_error(stack):
    stack.shop.release("mistyped")
    done = stack.run(RESTORE)
    assert (done.code, f"g: release 1 still serves {URL}." in done.out) == (0, True)


def test_other_broken_service_follows_what_was_done(stack):
    stack.shop.release("crashes", has_data=True)
    done = stack.run(RESTORE)
    assert (done.code, done.err.splitlines()[0]) == (1, REPLACED)
    assert "Service g_db runs again." in done.out
    assert "g_web isn't running" in done.err


def test_service_that_cant_start_names_the_undo(stack, cluster, monkeypatch):
    monkeypatch.setattr("swarm.cli.service.change_flags._SCRIPT_TIMEOUT_S", 0.01)
    (task,) = cluster.tasks.values()
    task.status.state = api.TASK_STATE_PREPARING
    done = stack.run(RESTORE)
    assert (done.code, done.err.splitlines()[0]) == (1, REPLACED)
    assert "Last backup: " in done.err


def test_stopped_stack_is_no_error(stack):
    for name in ("g_web", "g_db"):
        stack.shop.scale(stack.shop.row(name).id, 0)
    stack.shop.pass_time(30)
    done = stack.run(RESTORE)
    assert (done.code, "g: is stopped." in done.out) == (0, True)


def test_stopping_a_service_asks_for_no_verdict(stack):
    stack.shop.forced_status = 500
    assert stack.run("service scale g_db=0").code == 0


def test_quick_transfer_is_noticed_quickly(monkeypatch):
    clock, running = Mock(), api.TransferView(transfer={"id": "t"})
    ended = api.TransferView(transfer={"id": "t", "phase": api.TRANSFER_PHASE_DONE})
    clock.monotonic = lambda: sum(call.args[0] for call in clock.sleep.call_args_list)
    monkeypatch.setattr(transfers, "time", clock)
    for takes_s, late_s in ((0.2, 0.03), (60, 0.25)):
        client, end = Mock(), clock.monotonic() + takes_s
        client.transfers.list = lambda *_, end=end, **__: [
            ended if clock.monotonic() >= end else running
        ]
        assert transfers.wait_for_transfers(client, [running]) == [ended]
        assert clock.monotonic() - end <= late_s
    assert clock.sleep.call_count < 300
