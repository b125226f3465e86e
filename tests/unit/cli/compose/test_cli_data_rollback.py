"""`stack rollback --with-data` says what it gives up, asks, and names its undo."""

import time

import pytest

from swarm import api
from swarm.cli.framework import pruning
from swarm.client import Client
from swarm.client.operations.stacks import deployments
from swarm.gateways.dashboard.changes import plan_change
from swarm.gateways.dashboard.rows import release_row
from swarm.manager.api.data.transfers import to_transfer_view
from swarm.manager.core.controlapi.stacks import data_rollbacks, releases, stack_rollback
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.times import format_local_time
from tests.support.cores.verdicts import Shop, check_stack

pytestmark = pytest.mark.story

UNDO = (
    "The data of release 2 is kept. To undo the rollback, run "
    "`swarmctl stack rollback --with-data --to 2 g`."
)


class Managers:
    """Answers with the real cores, after a release that has damaged the data."""

    def __init__(self, swarmctl) -> None:
        self.shop, self._swarmctl = Shop(), swarmctl
        self.shop.rows()[:] = ["order"]
        self.shop.release("answers-500", has_data=True)
        self.shop.rows()[:] = ["damage"]
        self.sent: list[api.RollbackStackRequest] = []

    def run(self, *flags: str):
        return self._swarmctl("stack", "rollback", "--with-data", *flags, "g")

    def state(self) -> tuple[int, list[str]]:
        return self.shop.store.releases_of("g")[-1].number, self.shop.rows()

    def RollbackStack(self, request, _context):
        shop, store = self.shop, self.shop.store
        self.sent += [] if request.dry_run else [request]
        if data_rollbacks.is_done(store, request):
            return data_rollbacks.describe_done(store, "g")
        found = shop.pools.list_snapshots()
        planned, warnings = data_rollbacks.plan_restores(store, request, found, shop.ids)
        checked, answer = stack_rollback.rollback(store, request, shop.ids, shop.now_ns, "ann")
        answer.warnings.extend(warnings)
        answer.release.CopyFrom(store.releases_of("g")[-1])
        answer.transfers.extend(to_transfer_view(store, row) for row in planned)
        if not request.dry_run:
            shop.submit(data_rollbacks.store_restores(store, checked, planned, shop.now_ns))
        return answer

    def ListTransfers(self, request, _context):
        store = self.shop.store
        views = [to_transfer_view(store, store.get(api.Transfer, key)) for key in request.ids]
        self.shop.pass_time(10)
        return api.ListTransfersResponse(transfers=views)

    def CheckHealth(self, _request, _context):
        self.shop.pass_time(10)
        return check_stack(self.shop, "g")

    def StackHistory(self, _request, _context):
        shown = releases.history(self.shop.store, "g", self.shop.now_ns)
        return api.StackHistoryResponse(releases=shown)


@pytest.fixture
def managers(manager_class, cluster, swarmctl, monkeypatch, request) -> Managers:
    made = Managers(swarmctl)
    for name in (name for name in dir(made) if name[0].isupper()):
        monkeypatch.setattr(manager_class, name, getattr(made, name), raising=False)
    request.getfixturevalue("manager")
    # The stack's tasks are in the cores, so only the wait for its health is left.
    cluster.create(api.ServiceSpec(annotations={"name": "g_web", "labels": {STACK_LABEL: "g"}}))
    monkeypatch.setattr(deployments, "wait_for_services", lambda *_, **__: {})
    return made


def test_script_is_told_what_it_would_give_up(managers, monkeypatch):
    (snapshot,) = (one for one in managers.shop.pools.list_snapshots() if one.before_release == 2)
    monkeypatch.setattr(time, "time_ns", lambda: snapshot.taken_at_ns + 20 * 60 * 10**9)
    done = managers.run()
    since = format_local_time(snapshot.taken_at_ns)
    assert (done.code, managers.sent, managers.state()) == (1, [], (2, ["damage"]))
    assert done.err.splitlines() == [
        "Return stack g to release 1, with its data.",
        f"You give up all writes since {since} (20 minutes ago) to: g_data",
        "These services change: g_web",
        "The whole stack stops for a moment. The present data is kept, so you can undo this.",
        "Services give up these volumes, which are kept: g_files.",
        "These volumes keep their present data: g_files.",
        "To continue, add --force.",
    ]


@pytest.mark.parametrize(("agrees", "state"), [(True, (3, ["order"])), (False, (2, ["damage"]))])
def test_terminal_is_asked(managers, monkeypatch, agrees, state):
    monkeypatch.setattr(pruning.sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(pruning.click, "confirm", lambda *_, **__: agrees)
    done = managers.run()
    assert (done.code, managers.state()) == (int(not agrees), state)
    assert "You give up all writes" in done.out


def test_rollback_ends_with_the_verdict_and_its_undo(managers):
    done = managers.run("--force")
    assert (done.code, managers.state()) == (0, (3, ["order"]))
    assert [(one.to, one.with_data) for one in managers.sent] == [(1, True)]
    assert "\ng: release 3 serves https://shop.example.com.\n" in done.out
    assert (done.out.splitlines()[-1], "nothing has changed" in done.out) == (UNDO, False)
    assert done.err.count("keep their present data") == 1


def test_undo_returns_the_replaced_release_although_it_fails(managers):
    managers.run("--force")
    done = managers.run("--force", "--to", "2")
    assert (done.code, managers.state()) == (1, (4, ["damage"]))
    assert "The code and the data have returned to release 2.\n" in done.err
    assert done.err.endswith("`swarmctl stack rollback --with-data --to 3 g`.\n")


def test_second_rollback_changes_nothing(managers):
    managers.run("--force")
    managers.shop.rows().append("new order")
    done = managers.run("--force")
    assert (done.code, managers.state()) == (0, (3, ["order", "new order"]))
    assert ("has already returned" in done.err, "To undo" in done.out) == (True, False)


def test_failed_transfer_says_that_nothing_has_changed(managers):
    managers.shop.result_by_action["clone"] = {"error": "Input/output error"}
    done = managers.run("--force")
    assert (done.code, managers.state()) == (1, (2, ["damage"]))
    assert "The rollback of stack g failed: " in done.err
    assert done.err.endswith("Neither the code nor the data has changed.\n")


def test_plan_changes_nothing(managers):
    done = managers.run("--plan")
    assert (done.code, managers.sent, "You give up" in done.out) == (2, [], True)


def test_detached_rollback_doesnt_wait(managers):
    managers.shop.held.add("clone")
    done = managers.run("--force", "--detach")
    assert (done.code, len(managers.sent), managers.state()) == (0, 1, (2, ["damage"]))
    assert "continues in the background" in done.out


def test_older_cluster_gets_no_dry_run_that_it_would_obey(managers, cluster):
    cluster.cluster.feature_level = 5
    done = managers.run("--force")
    assert (done.code, "cluster upgrade" in done.err, managers.sent) == (1, True, [])


@pytest.mark.parametrize("flags", ["--force", "--with-data --plan --format json"])
def test_flags_without_an_effect_are_refused(swarmctl, flags):
    assert swarmctl("stack", "rollback", *flags.split(), "g").code == 125


def test_history_shows_the_data(managers, swarmctl):
    managers.run("--force")
    header, *rows = swarmctl("stack", "history", "g").out.splitlines()
    assert ("SNAPSHOT" in header, [" kept " in row for row in rows]) == (True, [False, True, True])
    assert "rollback to 1 with data; " in rows[0]
    shown = map(release_row, managers.StackHistory(None, None).releases)
    flags = [(row["hasSnapshot"], row["withData"]) for row in shown]
    assert flags == [(True, False), (True, False), (False, True)]


def test_dashboard_asks_the_same_question(managers):
    question = managers.run().err.splitlines()[:-1]
    with Client.from_env() as client:
        asked = {"kind": "rollbackStack", "stack": "g", "release": 1, "withData": True}
        change = plan_change(client, asked)
        assert ([*change.plan["Notes"], *change.plan["Warnings"]], managers.sent) == (question, [])
        change.apply(client)
    managers.shop.pass_time(30)
    assert managers.state() == (3, ["order"])
