"""Tests for `swarmctl system info`, `events`, `df` and `prune`."""

from swarm import api


def test_prune_removes_containers_and_images(
    manager_class, monkeypatch, request, cluster, swarmctl
) -> None:
    asked = []

    def prune(_self, request, _context):
        asked.append(request.all)
        return api.PruneImagesResponse(reclaimed_bytes=1000)

    monkeypatch.setattr(manager_class, "PruneImages", prune)
    monkeypatch.setattr(manager_class, "ListImages", lambda *_: api.ListImagesResponse())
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


def test_df_shows_stacks_and_names_a_silent_node(
    manager_class, monkeypatch, request, swarmctl
) -> None:
    items = [
        api.DiskItem(
            kind=api.DISK_ITEM_KIND_VOLUME,
            name="data",
            size_bytes=500,
            stacks=["shop"],
            in_use=True,
        ),
        api.DiskItem(name="web:1", size_bytes=200, shared_bytes=50, stacks=["blog", "shop"]),
        api.DiskItem(
            kind=api.DISK_ITEM_KIND_SNAPSHOTS, name="s", size_bytes=30, stacks=["shop"], in_use=True
        ),
    ]
    disks = [api.Disk(used_bytes=900, free_bytes=100, used_percent=90)]
    usages = [
        api.NodeDiskUsage(hostname="n1", disks=disks, items=items),
        api.NodeDiskUsage(hostname="n2", error="it is down"),
    ]
    monkeypatch.setattr(manager_class, "DiskUsage", lambda *_: iter(usages), raising=False)
    request.getfixturevalue("manager")
    done = swarmctl("system", "df", "-v")
    assert [" ".join(line.split()) for line in done.out.splitlines() if line.startswith("n1")] == [
        "n1 900B (90%) 100B 200B 0B 500B 30B 0B 0B 170B 150B",
        "n1 shop 100B 0B 500B 30B 630B",
        "n1 blog 100B 0B 0B 0B 100B",
        "n1 volume data shop 500B true",
        "n1 image web:1 blog,shop 200B false",
        "n1 snapshots s shop 30B true",
    ]
    assert done.code == 1
    assert "n2 (it is down)" in done.err


def test_deployer_prunes_only_own_objects(
    manager_class, monkeypatch, request, cluster, swarmctl
) -> None:
    user = {"annotations": {"name": "ci"}, "role": api.USER_ROLE_DEPLOYER, "stacks": ["shop"]}
    images = [
        api.Image(id="own", user_id="ci", names=["shop/web:1"]),
        api.Image(id="shared", user_id="ci", names=["shop/web:2", "bank/web:1"]),
        api.Image(id="foreign"),
    ]
    asked = []
    answers = {
        "GetCaller": lambda *_: api.GetCallerResponse(user={"id": "ci", "spec": user}),
        "ListImages": lambda *_: api.ListImagesResponse(images=images),
        "PruneImages": lambda _, one, __: asked.extend(one.image_ids) or api.PruneImagesResponse(),
    }
    for method, answer in answers.items():
        monkeypatch.setattr(manager_class, method, answer)
    request.getfixturevalue("manager")
    for name in ("shop_old", "bank_old"):
        swarmctl("run", "-d", "--name", name, "demo:1")
        cluster.networks[name] = api.Network(id=name, spec={"annotations": {"name": name}})
    for task in cluster.tasks.values():
        task.status.state = api.TASK_STATE_FAILED
    done = swarmctl("system", "prune", "-af")
    assert (done.code, asked) == (0, ["own"]), done.err
    assert [service.name for service in cluster.services.values()] == ["bank_old"]
    assert {"shop_old", "bank_old"} & set(cluster.networks) == {"bank_old"}
