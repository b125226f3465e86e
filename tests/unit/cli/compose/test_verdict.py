"""A deployment, `explain stack` and the dashboard show one verdict, and it is true."""

from functools import partial
from pathlib import Path

import pytest

from swarm import api
from swarm.client import Client
from swarm.client.endpoints import parse_endpoints
from swarm.client.operations.stacks import deployments
from swarm.gateways.dashboard.methods import METHODS, Call
from swarm.manager.core.alerts.causes import describe_releases
from swarm.manager.core.controlapi.stacks import releases
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.cores.verdicts import Shop, check_stack

pytestmark = pytest.mark.story

URL = "https://shop.example.com"
UNDO = (
    "To go back, run `swarmctl stack rollback g`. The release may have changed the data. To undo "
    "that too, run `swarmctl stack rollback --with-data g`."
)
PAUSED = "Release 2 has failed, because the update of g_web paused."
SERVES = f"g: release 1 serves {URL}."
SURVIVES = (
    "Survives a dead machine: yes, with a failover after 5 minutes. It would lose about the last "
    "10 s of writes."
)
BACKUP = "Last backup: 9 hours ago, in offsite."
SNAPSHOTS = "Snapshots: every hour, and before each release."
OPEN = "Open to the internet: shop.example.com."


def break_copies(shop: Shop) -> None:
    shop.copy_errors[shop.pair()[0]] = {shop.dataset().id: "The disk is full."}
    shop.pass_time(12)


def lose_database(shop: Shop) -> None:
    shop.held.add("take_over")
    shop.forced_status = 500
    shop.lose(shop.pair()[0])
    shop.pass_time(80)


def fail_backup(shop: Shop) -> None:
    shop.result_by_action["back_up"] = {"error": "The bucket refuses the key."}
    shop.transfer("backup")


# Each story has the beginning of each line, the worst level, and whether a release serves.
STORIES = {
    "good release": (
        lambda shop: shop.release("v2"),
        [f"g: release 2 serves {URL}.", SURVIVES, BACKUP, SNAPSHOTS, OPEN],
        "good",
        True,
    ),
    "mistyped image": (
        lambda shop: shop.release("mistyped"),
        [f"g: release 1 still serves {URL}. {PAUSED}", SURVIVES, BACKUP, SNAPSHOTS, OPEN],
        "bad",
        True,
    ),
    "crash beside a healthy database": (
        lambda shop: shop.release("crashes", has_data=True),
        [
            f"g: doesn't work, because {URL} answers 502 and g_web isn't running. {PAUSED} {UNDO}",
            "Survives a dead machine: unknown until its services run.",
            "Last backup: never for g_files.",
            SNAPSHOTS,
            OPEN,
        ],
        "bad",
        False,
    ),
    "site answers 500": (
        lambda shop: shop.release("answers-500"),
        [
            f"g: doesn't work, because {URL} answers 500. Release 2 has failed. {UNDO}",
            SURVIVES,
            BACKUP,
            SNAPSHOTS,
            OPEN,
        ],
        "bad",
        False,
    ),
    "no standby": (
        break_copies,
        [
            SERVES,
            "Survives a dead machine: no. The volume g_data has no current standby. The copy on a",
            BACKUP,
            SNAPSHOTS,
            OPEN,
        ],
        "bad",
        True,
    ),
    "wait for a failover": (
        lose_database,
        [
            f"g: doesn't work, because {URL} answers 500 and g_db isn't running.",
            "Survives a dead machine: b is down. The data is failing over to a, which takes over",
            BACKUP,
            "Snapshots: no new ones. Node b, which has the data, is down.",
            OPEN,
            "2 other problems: Node b: This node went down. See `swarmctl explain cluster`.",
        ],
        "bad",
        False,
    ),
    "failed backup": (
        fail_backup,
        [SERVES, SURVIVES, f"{BACKUP} The backup of the volume g_data failed.", SNAPSHOTS, OPEN],
        "bad",
        True,
    ),
}


@pytest.mark.parametrize("story", STORIES)
def test_all_views_agree(story, manager_class, cluster, monkeypatch, swarmctl, request, tmp_path):
    act, beginnings, worst, serves = STORIES[story]
    act(shop := Shop())
    lines = shop.verdict()
    assert [line[: len(text)] for line, text in zip(lines, beginnings, strict=True)] == beginnings

    answer = check_stack(shop, "g")
    monkeypatch.setattr(manager_class, "CheckHealth", lambda *_: answer)
    for name in ("DeployStack", "RollbackStack"):
        method = staticmethod(partial(_change_nothing, name))
        monkeypatch.setattr(manager_class, name, method, raising=False)
    host = request.getfixturevalue("manager").host
    # The stack's tasks are in `answer`, so only the wait for its sites is left.
    cluster.create(api.ServiceSpec(annotations={"name": "g_web", "labels": {STACK_LABEL: "g"}}))
    monkeypatch.setattr(deployments, "wait_for_services", lambda *_, **__: {})
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text("services: {web: {image: web}}")
    printed = [lines[0], *(f"  {line}" for line in lines[1:])]

    for command in ("deploy --resolve-image=never", "rollback"):
        done = swarmctl("stack", *command.split(), "g")
        assert (done.out + done.err).splitlines()[-len(lines) :] == printed
        assert done.code == (1 if "Release 2 has failed" in lines[0] or not serves else 0)
    assert swarmctl("explain", "stack", "g").out.splitlines()[: len(lines)] == printed
    with Client(parse_endpoints([host])) as client:
        (page,) = METHODS["Verdict"](Call(client, {}, None, {"stack": "g"}, None))
    assert [row["text"] for row in page["lines"]] == lines
    assert min(row["level"] for row in page["lines"]) == worst

    history = releases.history(shop.store, "g", shop.now_ns)
    assert any(view.is_serving for view in history) == serves
    message = " ".join(describe_releases(shop.store, "g", shop.now_ns))
    assert serves or not ("still serves" in message or "is serving." in message)


def _change_nothing(method: str, *_):
    return getattr(api, f"{method}Response")()
