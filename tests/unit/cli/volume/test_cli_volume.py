"""Tests for listing and removing volumes across nodes with `swarmctl volume`."""

import io
import json
import time

import pytest

from swarm import api
from tests.support.fakes.rejections import reject_as_in_use

ANONYMOUS = {"com.docker.volume.anonymous": ""}


@pytest.fixture
def removed(manager_class, monkeypatch):
    """Record the volumes named in each removal request."""
    found = [
        api.Volume(name="data", hostname="beta", in_use=True, labels={"of": "web"}),
        api.Volume(name="data", hostname="alpha", labels={"of": "web"}),
        api.Volume(name="data10", hostname="alpha", dangling=True, labels={"of": "db", "keep": ""}),
        api.Volume(name="data2", hostname="alpha", dangling=True),
        api.Volume(name="cafe", hostname="alpha", dangling=True, labels=ANONYMOUS),
    ]
    for volume in found:
        volume.driver, volume.node_id = "local", f"id-of-{volume.hostname}"
    asked = []

    def remove(_self, request, context):
        places = [(place.name, place.node_id.removeprefix("id-of-")) for place in request.volumes]
        if request.dry_run:
            return api.RemoveVolumesResponse()
        asked.append((request.dangling, places))
        if ("data", "beta") in places:
            said = "remove data: volume is in use - [t1]"
            reject_as_in_use(context, said)
        # A node that is still deleting data omits the last volume from its response.
        gone = [
            api.VolumeRemoval(name=place.name, node_id=place.node_id, reclaimed_bytes=1000)
            for place in request.volumes
            if place.name != "data10" or request.dangling
        ]
        return api.RemoveVolumesResponse(removals=gone)

    answer = api.ListVolumesResponse(volumes=found, missing_nodes=["gamma"])
    monkeypatch.setattr(manager_class, "ListVolumes", lambda *_: answer, raising=False)
    monkeypatch.setattr(manager_class, "RemoveVolumes", remove, raising=False)
    return asked


MISSING = "This list may be incomplete, because these nodes can't be reached: gamma\n"


def test_volumes_of_all_nodes_are_listed(removed, manager, swarmctl):
    shown = swarmctl("volume", "ls")
    assert [line.rstrip() for line in shown.out.splitlines()] == [
        "DRIVER    VOLUME NAME   NODE      STANDBY   LAST BACKUP   STATUS",
        "local     cafe          alpha",
        "local     data          alpha",
        "local     data          beta",
        "local     data2         alpha",
        "local     data10        alpha",
    ]
    assert shown.err == MISSING


@pytest.mark.parametrize(
    ("filters", "names"),
    [
        ([], ["cafe", "data", "data2", "data10"]),
        (["name=data1"], ["data10"]),
        (["dangling=true"], ["cafe", "data2", "data10"]),
        (["dangling=0", "label=of"], ["data"]),
        (["label=of=web", "label=keep"], []),
        (["node=beta"], ["data"]),
    ],
)
def test_quiet_ls_lists_each_name_once(removed, manager, swarmctl, filters, names):
    words = [word for text in filters for word in ("-f", text)]
    assert swarmctl("volume", "ls", "-q", *words).out.split() == names


def test_invalid_filter_is_rejected(removed, manager, swarmctl):
    assert (
        swarmctl("volume", "ls", "-f", "dangling=x").err
        == "Invalid dangling filter: 'x'. Choose from true, false, 1, 0.\n"
    )


def test_inspect_shows_each_node_that_has_it(removed, manager, swarmctl):
    shown = swarmctl("volume", "inspect", "-f", "{{.Name}} {{.Node}}", "data", "nosuch")
    assert (shown.code, shown.out) == (1, "data alpha\ndata beta\n")
    assert shown.err == f"{MISSING}Error: no such volume: nosuch\n"


def test_rm_removes_a_volume_from_all_nodes_or_one(removed, manager, swarmctl):
    everywhere = swarmctl("volume", "rm", "-f", "data", "data2", "data2")
    assert (everywhere.code, everywhere.out) == (1, "data2\n")
    said = (
        "Error: remove data: volume is in use - [t1]. "
        "Remove the service or container that mounts it, or deploy that service without it.\n"
    )
    assert everywhere.err == MISSING + said
    assert swarmctl("volume", "rm", "-f", "--node", "alpha", "data").code == 0
    assert removed == [
        (False, [("data", "alpha"), ("data", "beta")]),
        (False, [("data2", "alpha")]),
        (False, [("data", "alpha")]),
    ]


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["rm", "data2"], 1, "This deletes the data in volume data2 on alpha.\nTo continue, add"),
        (["rm", "--plan", "data"], 2, "remove volume data on alpha\nremove volume data on beta\n"),
        (["prune", "--plan", "-f"], 2, "remove volume cafe on alpha\nPlan: 1 to remove."),
        (["prune"], 0, "This will remove the data in volume cafe on alpha."),
    ],
)
def test_data_is_named_before_it_is_removed(
    removed, manager, swarmctl, monkeypatch, words, code, text
):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    shown = swarmctl("volume", *words)
    assert (shown.code, removed) == (code, [])
    assert text in shown.out + shown.err


def test_rm_of_missing_volume(removed, manager, swarmctl):
    assert swarmctl("volume", "rm", "nosuch").err == f"{MISSING}Error: no such volume: nosuch\n"
    forced = swarmctl("volume", "rm", "-f", "nosuch")
    assert (forced.code, forced.out, removed) == (0, "nosuch\n", [])


def test_rm_fails_if_a_node_has_not_confirmed(removed, manager, swarmctl):
    shown = swarmctl("volume", "rm", "-f", "data10")
    assert (shown.code, shown.out) == (1, "")
    assert "Node alpha hasn't confirmed yet that volume data10 is removed" in shown.err


@pytest.mark.parametrize(
    ("words", "names"),
    [
        (["-af"], ["cafe", "data2", "data10"]),
        (["-af", "--filter", "label!=keep"], ["cafe", "data2"]),
        (["-af", "--filter", "label=of=web"], []),
        (["-f"], ["cafe"]),
        (["-f", "--filter", "label=of=db"], []),
        (["-a"], []),  # The user doesn't confirm the prompt.
    ],
)
def test_prune_removes_named_volumes_only_with_all(removed, manager, swarmctl, words, names):
    shown = swarmctl("volume", "prune", *words)
    assert removed == ([(True, [(name, "alpha") for name in names])] if names else [])
    for name in names:
        assert f"\n{name} on alpha\n" in shown.out


def test_prune_rejects_the_until_filter(removed, manager, swarmctl):
    """The `until` filter is rejected because some volumes have no creation time."""
    assert (
        "invalid filter 'until'" in swarmctl("volume", "prune", "-af", "--filter", "until=1h").err
    )
    assert removed == []


@pytest.fixture
def removed_generations(manager_class, monkeypatch):
    """Serve a volume whose last backup failed and three generations, and record the removals."""
    last = api.VolumeBackup(id="a", taken_at_ns=time.time_ns() - 9 * 3600 * 10**9)
    coverage = api.Coverage(
        planned_target="offsite", last_target="offsite", last=last, problem="S3 is full."
    )
    place = {"node_id": "m1", "hostname": "alpha"}
    answer = api.ListVolumesResponse(volumes=[api.Volume(name="data", coverage=coverage, **place)])
    same = {"owner": {"name": "db"}, "volumes": ["data"]}
    generations = [
        api.GenerationView(id="g1", size_bytes=2000, **same, **place),
        api.GenerationView(id="g1", node_id="w1", hostname="beta", **same),
        api.GenerationView(id="g2", state=api.GENERATION_STATE_CURRENT, **same, **place),
    ]
    asked = []

    def remove(_self, request, _context):
        (place,) = request.volumes
        if place.generation_id == "g2":
            return api.RemoveVolumesResponse(removals=[{"refusal": "It is current."}])
        asked.extend([] if request.dry_run else [(place.name, place.generation_id, place.node_id)])
        is_confirmed = not request.dry_run and place.node_id == "m1"
        return api.RemoveVolumesResponse(removals=[{}] * is_confirmed)

    listed = api.ListGenerationsResponse(generations=generations)
    monkeypatch.setattr(manager_class, "ListVolumes", lambda *_: answer)
    monkeypatch.setattr(manager_class, "ListGenerations", lambda *_: listed)
    monkeypatch.setattr(manager_class, "RemoveVolumes", remove)
    return asked


def test_failed_backup_is_shown_with_its_reason(removed_generations, manager, swarmctl):
    shown = swarmctl("volume", "ls")
    assert "offsite, 9 hours ago (see the warning)" in shown.out
    assert shown.err == "warning: S3 is full.\n"
    assert swarmctl("volume", "inspect", "-f", "{{.Backup.Error}}", "data").out == "S3 is full.\n"


def test_generations_are_listed_with_state_and_size(removed_generations, manager, swarmctl):
    shown = swarmctl("volume", "generation", "ls", "--format", "{{.ID}} {{.State}} {{.Size}}")
    assert shown.out == "g1 older 2kB\ng1 older \ng2 current \n"


@pytest.mark.parametrize(
    ("words", "error", "nodes"),
    [
        ("--node alpha g1", "deletes a generation of service db (data) on alpha", []),
        ("-f g1", "Several generations begin with g1", []),
        ("-f g3", "No node has reported", []),
        ("g2", "It is current.", []),
        ("-f --node beta g1", "hasn't confirmed", ["w1"]),
        ("-f --node alpha g1", "", ["m1"]),
    ],
)
def test_generation_is_removed_only_with_consent(
    removed_generations, manager, swarmctl, words, error, nodes
):
    shown = swarmctl("volume", "generation", "rm", *words.split())
    assert (shown.code, error in shown.err) == (bool(error), True)
    assert removed_generations == [("", "g1", node) for node in nodes]


def test_abandon_for_a_service_starts_no_transfer(manager_class, monkeypatch, request):
    asked = []

    def leave(_self, message, _context):
        asked.append((message.service, message.names))
        return api.LeaveVolumesResponse()

    monkeypatch.setattr(manager_class, "LeaveVolumes", leave)
    request.getfixturevalue("manager")
    swarmctl, words = request.getfixturevalue("swarmctl"), ("volume", "abandon", "--service", "db")
    assert (swarmctl(*words, "--plan", "data").code, asked) == (125, [])
    assert (swarmctl(*words, "data").code, asked) == (0, [("db", ["data"])])


@pytest.fixture
def lost(manager_class, monkeypatch):
    """Serve a volume whose node was removed."""
    volume = api.Volume(name="data", node_id="w1", hostname="gone", is_lost=True, node_removed=True)
    removal = api.VolumeRemoval(name="data", node_id="w1")
    methods = {
        "ListVolumes": lambda *_: api.ListVolumesResponse(volumes=[volume]),
        "RemoveVolumes": lambda _self, request, _context: api.RemoveVolumesResponse(
            removals=[] if request.dry_run else [removal]
        ),
    }
    for name, method in methods.items():
        monkeypatch.setattr(manager_class, name, method)


def test_rm_says_that_a_removed_node_keeps_the_data(lost, manager, swarmctl):
    assert "deletes the cluster's record" in swarmctl("volume", "rm", "data").err
    assert "stays on that machine" in swarmctl("volume", "rm", "-f", "data").err


@pytest.fixture
def with_standbys(manager_class, monkeypatch):
    stuck = {"hostname": "beta", "mode": "auto", "problem": "No copy."}
    standby_by_name = {
        "a": {"hostname": "beta", "mode": "auto", "copy_age_ns": 0},
        "b": {"hostname": "beta", "mode": "manual", "copy_age_ns": 3 * 3600 * 10**9},
        "c": stuck,
        "d": stuck,
        "e": {"mode": "auto", "problem": "No node."},
        "f": {"mode": "off"},
        "plain": None,
    }
    volumes = [api.Volume(name=name, standby=one) for name, one in standby_by_name.items()]
    answer = api.ListVolumesResponse(volumes=volumes)
    monkeypatch.setattr(manager_class, "ListVolumes", lambda *_: answer, raising=False)


def test_ls_shows_standbys_and_warns_once_of_each(with_standbys, manager, swarmctl):
    shown = swarmctl("volume", "ls", "--format", "{{.Name}}:{{.Standby}}")
    assert shown.out.splitlines() == [
        "a:beta, 0 s old",
        "b:beta, 3 hours old",
        "c:beta, no known copy",
        "d:beta, no known copy",
        "e:none",
        "f:",
        "plain:",
    ]
    assert shown.err == swarmctl("volume", "ls", "-q").err == ""
    assert swarmctl("volume", "ls").err == "warning: No copy.\nwarning: No node.\n"


def test_inspect_shows_the_standby(with_standbys, manager, swarmctl):
    fresh, stuck, plain = json.loads(swarmctl("volume", "inspect", "a", "c", "plain").out)
    same = {"Node": "beta", "Failover": "auto", "IsFailingOver": False}
    assert fresh["Standby"] == same | {"CopyAge": 0, "Warning": ""}
    assert stuck["Standby"] == same | {"CopyAge": None, "Warning": "No copy."}
    assert "Standby" not in plain
