"""`volumes_from` shows another service's unnamed volumes. The managers' real rules place them."""

import json
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import NotFoundError, SwarmError
from swarm.client.operations.stacks.shared_volumes import share_unnamed_volumes
from swarm.manager.api.calls.views import service_view
from swarm.manager.core.controlapi.data.volumes import with_datasets
from tests.support.cores.data_cluster import DataCluster
from tests.support.fakes.compose_files import Files

SAVER = {"image": "box", "volumes_from": ["db"]}


class Project(DataCluster):
    """The stack `g`. The cluster stores the image `box`, and a registry has the others."""

    def __init__(self) -> None:
        super().__init__()
        self.answer = api.ResolvedImage(digest="sha256:1", knows_volumes=True, volumes=["/d/"])
        self.box_volumes: dict[str, dict] = {}

    def get_image(self, reference: str) -> api.GetImageResponse:
        if reference != "box":
            raise NotFoundError("no such image")
        config = json.dumps({"config": {"Volumes": self.box_volumes}})
        return api.GetImageResponse(config=config.encode())

    def load(self, *only: str, **services: dict) -> list[api.ServiceSpec]:
        services = {"db": {"image": "db"}} | services
        text = json.dumps({key: one | {"network_mode": "none"} for key, one in services.items()})
        stack = Files().stack(f"services: {text}", name="g")
        stack = stack.only(only) if only else stack
        volumes = SimpleNamespace(volumes=list(with_datasets(self.store, {}, self.now_ns)))
        client = SimpleNamespace(
            images=SimpleNamespace(get=self.get_image, resolve=lambda _: [self.answer]),
            volumes=SimpleNamespace(list=lambda: volumes),
        )
        running = [service_view(row, self.store) for row in self.store.services()]
        share_unnamed_volumes(client, stack, running)
        return stack.services


def mounts_of(spec: api.ServiceSpec) -> list[tuple[str, str, bool]]:
    return [(one.source, one.target, one.read_only) for one in spec.task.container.mounts]


@pytest.mark.parametrize("is_later", [False, True])
def test_saver_sees_the_rows_in_the_images_volume(is_later: bool) -> None:
    project = Project()
    if is_later:
        project.deploy(*project.load())
    project.deploy(*project.load(saver=SAVER))
    project.rows().append("row")
    assert (project.rows("g_saver"), project.list_places()) == (["row"], [("a", "g_db.d")])
    project.down()
    project.deploy(*project.load(saver=SAVER))
    assert project.rows() == project.rows("g_saver") == ["row"]
    (volume,) = with_datasets(project.store, {}, project.now_ns)
    assert (volume.service_name, volume.target) == ("g_db", "/d")


def test_volumes_pass_through_a_chain_of_services() -> None:
    project = Project()
    project.box_volumes = {"/box": {}, "/d": {}, "/own": {}, "/run": {}}
    middle = SAVER | {"volumes": ["/cache"], "tmpfs": "/run"}
    last = {"image": "box", "volumes_from": ["saver:ro"], "volumes": ["/srv:/own"]}
    assert sorted(mounts_of(project.load(saver=middle, last=last)[-1])) == [
        ("/srv", "/own", False),
        ("g_db.d", "/d", True),
        ("g_saver.box", "/box", True),
        ("g_saver.cache", "/cache", True),
    ]


def test_data_stays_visible_if_the_image_moves_its_volume() -> None:
    project = Project()
    project.deploy(*project.load())
    project.answer.volumes[:] = ["/d/18"]
    assert mounts_of(project.load(saver=SAVER)[-1]) == [("g_db.d", "/d", False)]


def test_silent_registry_stops_only_a_new_image() -> None:
    project = Project()
    project.deploy(*(before := project.load(saver=SAVER)))
    project.answer = api.ResolvedImage(failure=api.RESOLVE_FAILURE_UNREACHABLE, error="Down.")
    assert project.load(saver=SAVER) == before
    with pytest.raises(SwarmError, match=r"volumes of image db:2 are unknown\. Down\."):
        project.load(db={"image": "db:2"}, saver=SAVER)


def test_service_without_its_dependencies_needs_them_deployed() -> None:
    project = Project()
    with pytest.raises(SwarmError, match="from g_db, which isn't deployed"):
        project.load("g_saver", saver=SAVER)
    project.deploy(*project.load())
    assert mounts_of(*project.load("g_saver", saver=SAVER)) == [("g_db.d", "/d", False)]


@pytest.mark.parametrize(
    ("name", "mode"), [("db", "global"), ("db", "replicated-job"), ("saver", "global")]
)
def test_volume_that_would_be_empty_is_refused(name: str, mode: str) -> None:
    services = {"db": {"image": "db"}, "saver": dict(SAVER)}
    services[name]["deploy"] = {"mode": mode}
    with pytest.raises(SwarmError, match="can't share the unnamed volume at /d"):
        Project().load(**services)
