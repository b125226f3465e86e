"""Tests for `swarmctl system info`, `events` and `prune`."""

from swarm import api


def test_prune_removes_containers_and_images(
    manager_class, monkeypatch, request, cluster, swarmctl
) -> None:
    asked = []

    def prune(_self, request, _context):
        asked.append(request.all)
        return api.PruneImagesResponse(reclaimed_bytes=1000)

    monkeypatch.setattr(manager_class, "PruneImages", prune)
    request.getfixturevalue("manager")
    made = swarmctl("run", "-d", "demo:1").out
    next(iter(cluster.tasks.values())).status.state = api.TASK_STATE_FAILED
    assert swarmctl("system", "prune", "-f", "--filter", "until=x").code == 1
    assert not asked
    assert cluster.services
    done = swarmctl("system", "prune", "-af")
    assert done.out == f"Deleted Containers:\n{made}Total reclaimed space: 1kB\n"
    assert (asked, cluster.services) == ([True], {})


def test_prune_removes_anonymous_volumes_on_request(
    manager_class, monkeypatch, request, cluster, swarmctl
) -> None:
    labels = {"com.docker.volume.anonymous": ""}
    found = [
        api.Volume(name=name, node_id="m1", dangling=True, labels=labels)
        for name in ("cafe", "beef")
    ]
    del found[1].labels["com.docker.volume.anonymous"]
    monkeypatch.setattr(
        manager_class,
        "ListVolumes",
        lambda *_: api.ListVolumesResponse(volumes=found),
        raising=False,
    )
    gone = api.RemoveVolumesResponse(removals=[api.VolumeRemoval(name="cafe", node_id="m1")])
    monkeypatch.setattr(manager_class, "RemoveVolumes", lambda *_: gone, raising=False)
    monkeypatch.setattr(manager_class, "PruneImages", lambda *_: api.PruneImagesResponse())
    request.getfixturevalue("manager")
    assert "Deleted Volumes:\ncafe on" in swarmctl("system", "prune", "-f", "--volumes").out
    refused = swarmctl("system", "prune", "-f", "--volumes", "--filter", "until=1h")
    assert "invalid filter 'until'" in refused.err


def test_info_and_events_are_also_system_subcommands(manager, swarmctl) -> None:
    form = ("--format", "{{.Name}}")
    assert swarmctl("system", "info", *form) == swarmctl("info", *form)
    assert "Get real time events" in swarmctl("system", "events", "--help").out
