"""The rows about backups and nodes."""

from swarm import api
from swarm.gateways.dashboard.rows import _node_row, coverage_row

STATE = api.Coverage()


def test_oldest_backup_counts_and_excluded_data_does_not():
    found = [
        api.Coverage(is_recent=True, last={"taken_at_ns": 9_000_000}),
        api.Coverage(name="db", is_recent=True, last={"taken_at_ns": 5_000_000}),
        api.Coverage(name="cache", is_excluded=True),
    ]
    row = coverage_row(found, has_target=True)
    assert (row["oldestAt"], row["lacking"]) == (5, [])


def test_volumes_are_named_before_the_state():
    row = coverage_row([STATE, api.Coverage(name="db")], has_target=True)
    assert row["lacking"] == ["db", "the cluster's state"]


def test_cluster_without_volumes_needs_no_target():
    assert not coverage_row([STATE], has_target=False)["hasData"]


def test_node_with_a_full_disk_has_its_condition():
    condition = {"kind": api.CONDITION_KIND_DISK, "message": "has a full disk"}
    node = api.Node(status={"state": api.NODE_STATE_READY}, description={"conditions": [condition]})
    assert _node_row(node)["conditions"][0].startswith("has a full disk")
