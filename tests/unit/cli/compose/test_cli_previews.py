"""The client's steps for a preview touch nothing of production, and leave no clone behind."""

from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.stacks import stack
from swarm.model.stacks.project_files import IMPORTED_LABEL, PATH_LABEL
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.fakes.builder import DeployingManagers

SHOP = ("stack", "deploy", "--detach", "shop")
PREVIEW = ("stack", "deploy", "--detach", "--data-from", "shop", "pr-1")
BUILT = "services: {web: {build: ., image: 'acme/web:latest', ports: ['8080:80']}}"


def volume_of(owner: str, name: str, **fields) -> api.Volume:
    return api.Volume(name=name, node_id="m1", owner={"name": owner, "is_stack": True}, **fields)


class Managers(DeployingManagers):
    """Each clone succeeds immediately, and has the volume pr-1_data and an older generation."""

    served_calls = (
        *DeployingManagers.served_calls,
        *("CreateTransfer", "ListTransfers", "ListGenerations", "RemoveVolumes", "RemoveStack"),
        *("RemoveImage", "Watch", "ListTasks"),
    )

    def __init__(self, swarmctl) -> None:
        super().__init__(swarmctl)
        self.clones: list[api.CreateTransferRequest] = []
        self.removed: list[str] = []
        self.knows_previews = True
        self.clone = api.TransferView(transfer={"id": "t", "phase": api.TRANSFER_PHASE_DONE})

    def DeployStack(self, request, context):
        if not self.knows_previews:
            request.ClearField("data_from")
        return super().DeployStack(request, context)

    def CreateTransfer(self, request, _context):
        if not request.dry_run:
            self.clones.append(request)
            self.volumes.append(volume_of("pr-1", "pr-1_data"))
        return api.CreateTransferResponse(transfers=[self.clone])

    def ListTransfers(self, _request, _context):
        return api.ListTransfersResponse(transfers=[self.clone])

    def ListGenerations(self, request, _context):
        older = api.GenerationView(id="older", owner={"name": request.name, "is_stack": True})
        of_service = api.GenerationView(id="of a service", owner={"name": request.name})
        return api.ListGenerationsResponse(generations=[older, of_service])

    def RemoveVolumes(self, request, _context):
        self.removed += (one.name or one.generation_id for one in request.volumes)
        removals = ({"name": one.name, "node_id": one.node_id} for one in request.volumes)
        return api.RemoveVolumesResponse(removals=removals)

    def RemoveStack(self, request, _context):
        source = find_source(self.cluster.store, request.name)
        transaction, changes = stack.remove(self.cluster.store, request.name, "me")
        self.cluster.apply([transaction])
        return api.RemoveStackResponse(changes=changes, data_from=source)

    def RemoveImage(self, request, context):
        if images.find(self.cluster.store, request.reference) is None:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such image")
        removal = images.remove(self.cluster.store, request.reference, False, "me")
        self.cluster.apply([removal.transaction])
        return api.RemoveImageResponse()

    def Watch(self, _request, _context):
        yield api.WatchResponse(current=True)

    def ListTasks(self, _request, _context):
        return api.ListTasksResponse()

    def container_of(self, name: str) -> api.ContainerSpec:
        store = self.cluster.store
        return store.current_spec(store.service_by_name(name).id).task.container


@pytest.fixture
def managers(tmp_path, monkeypatch, manager_class, request, swarmctl) -> Managers:
    made = Managers(swarmctl)
    for name in made.served_calls:
        monkeypatch.setattr(manager_class, name, getattr(made, name))
    request.getfixturevalue("manager")
    made.add_image("box:latest")
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    Path("Dockerfile").write_text("FROM python\n")
    Path("compose.yaml").write_text(BUILT)
    made.run(*SHOP)
    return made


def test_build_gets_none_of_productions_names(managers):
    production = managers.container_of("shop_web").image
    commands = (PREVIEW, (*SHOP[:3], "pr-1"), ("compose", "-p", "pr-1", "build"))
    for number, words in enumerate(commands):
        Path("Dockerfile").write_text(f"FROM python\nARG A{number}\n")
        assert managers.run(*words) == ["pr-1-web"]
        assert managers.built[-1].names == ["pr-1-web:latest"]
    assert managers.container_of("pr-1_web").image != production
    Path("Dockerfile").write_text("FROM python\n")
    assert (managers.run(*SHOP), managers.container_of("shop_web").image) == ([], production)
    assert [(one.name, one.as_name) for one in managers.clones] == [("shop", "pr-1")]


def test_preview_pulls_nothing_and_needs_no_external_volume(managers):
    managers.published.add("postgres")
    db = "{image: postgres, pull_policy: always, volumes: ['pg:/d'], x-domains: ['a.test:80']}"
    Path("compose.yaml").write_text(f"services: {{db: {db}}}\nvolumes: {{pg: {{external: true}}}}")
    count = len(managers.cluster.store.images())
    managers.run(*PREVIEW)
    assert [one.source for one in managers.container_of("pr-1_db").mounts] == ["pr-1_pg"]
    assert len(managers.cluster.store.images()) == count


def test_imported_path_finds_its_clone(managers):
    labels = {STACK_LABEL: "shop", PATH_LABEL: "./pg", IMPORTED_LABEL: "stamp"}
    managers.volumes.append(volume_of("shop", "shop_pg-1234", labels=labels))
    Path("compose.yaml").write_text("services: {db: {image: box, volumes: ['./pg:/d']}}")
    for _ in range(2):
        managers.run(*PREVIEW)
        (mount,) = managers.container_of("pr-1_db").mounts
        assert (mount.source, mount.volume_labels[STACK_LABEL]) == ("pr-1_pg-1234", "pr-1")


def test_plan_and_diff_clone_nothing(managers):
    planned = managers.swarmctl(*PREVIEW, "--plan")
    assert planned.code == 2
    assert all(text in planned.out + planned.err for text in ("clone of the data", "port 8080"))
    assert managers.swarmctl("stack", "diff", "--data-from", "shop", "pr-1").code == 2
    assert managers.clones == []
    managers.run(*PREVIEW)
    assert managers.swarmctl("stack", "diff", "pr-1").out == "Stack pr-1 is up to date.\n"


@pytest.mark.parametrize(
    ("source", "name", "error"),
    [("", "pr-1", "is empty"), ("shpo", "pr-1", "no stack shpo"), ("shop", "shop", "already has")],
)
def test_wrong_source_is_refused_before_a_build(managers, source, name, error):
    Path("Dockerfile").write_text("FROM python\nARG A\n")
    assert error in managers.refuse(*SHOP[:3], "--data-from", source, name)


def test_manager_that_ignores_the_field_gets_no_deployment(managers):
    managers.knows_previews = False
    assert "needs this version's features" in managers.refuse(*PREVIEW)


def test_refused_stack_gets_no_clone_and_keeps_no_image(managers):
    secret, before = "secrets: {key: {external: true}}", list(managers.cluster.store.images())
    Path("Dockerfile").write_text("FROM python\nARG A\n")
    Path("compose.yaml").write_text(f"services: {{db: {{build: ., secrets: [key]}}}}\n{secret}")
    assert "secret not found" in managers.swarmctl(*PREVIEW).err
    assert managers.built[-1].names == ["pr-1-db:latest"]
    assert (managers.clones, list(managers.cluster.store.images())) == ([], before)


def test_failed_clone_is_removed(managers):
    managers.clone.transfer.error = "The disk is full."
    assert "The disk is full." in managers.swarmctl(*PREVIEW).err
    assert "pr-1_data" in managers.removed
    assert not managers.cluster.store.services_of_stack("pr-1")


def test_removal_frees_only_a_previews_data(managers):
    managers.volumes += [volume_of("shop", "shop_data"), volume_of("pr-1", "saved")]
    managers.volumes.append(api.Volume(name="a" * 64, node_id="m1", owner={"name": "pr-1"}))
    managers.run(*PREVIEW)
    done = managers.swarmctl("stack", "rm", "pr-1", "shop")
    assert (done.code, managers.removed) == (0, ["older", "pr-1_data"])
    assert "Removing volume pr-1_data\nThe preview pr-1 is removed, with its data" in done.out
