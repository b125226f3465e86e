"""The page says how the latest backup and the latest restore have ended."""

from swarm import api
from swarm.gateways.dashboard.transfers import list_transfer_rows

ADMIN = api.User(spec={"role": api.USER_ROLE_ADMIN})
BACKUP, RESTORE = api.TRANSFER_KIND_BACKUP, api.TRANSFER_KIND_RESTORE


def view(kind, stack="shop", phase=api.TRANSFER_PHASE_DONE, **fields) -> api.TransferView:
    owner, volumes = {"name": stack, "is_stack": True}, [{"name": f"{stack}_db"}]
    transfer = api.Transfer(kind=kind, phase=phase, owner=owner, volumes=volumes, **fields)
    return api.TransferView(transfer=transfer, target_name="offsite", to_hostname="a")


def shown(*views, user=ADMIN) -> list[tuple[str, str]]:
    return [(row["level"], row["text"]) for row in list_transfer_rows(views, user)]


def test_latest_of_each_kind_is_shown_newest_first():
    failed, saved = view(BACKUP, error="No key."), view(BACKUP, backup={"id": "b1"})
    assert shown(failed, view(RESTORE, error="No room."), saved) == [
        ("good", "Backed up shop_db of stack shop to offsite as b1."),
        ("bad", "The restore of stack shop failed: No room."),
    ]


def test_restore_is_under_way_and_then_names_its_undo():
    assert shown(view(RESTORE, phase=api.TRANSFER_PHASE_STOPPING)) == [
        ("busy", "The restore of stack shop is under way (stopping the tasks).")
    ]
    assert "`swarmctl volume generation use g1`" in shown(view(RESTORE, generation_id="g1"))[0][1]


def test_other_peoples_transfers_are_left_out():
    anna = api.User(spec={"role": api.USER_ROLE_VIEWER, "stacks": ["blog"]})
    ((_, text),) = shown(view(BACKUP), view(BACKUP, "blog"), user=anna)
    assert "blog_db" in text
