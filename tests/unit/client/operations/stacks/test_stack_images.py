"""Tests that a stack keeps its images until somebody asks. The managers' real rules answer."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client.operations.stacks.stacks import resolve_images
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.controlapi.stacks.stack_images import StackImages
from tests.support.cores.stacks_with_users import StacksWithUsers
from tests.support.fakes.compose_files import Files
from tests.support.users import ROOT

V1, V2, V3 = (f"sha256:{digit * 64}" for digit in "123")
LINUX = api.Platform(os="linux", architecture="amd64")


def copy_of(digest: str, letter: str = "c") -> str:
    """Return the id under which the cluster stores a pulled image."""
    return digest[:-1] + letter


class Project(StacksWithUsers):
    """The stack `pr-1`, whose services have the image `db`. Its tag leads to `digest`."""

    def __init__(self) -> None:
        super().__init__()
        self.files, self.digest, self.warnings = Files(), V1, []
        owner = api.DatasetOwner(name="pr-1", is_stack=True)
        self.add_rows(api.Dataset(id="data", owner=owner, volumes=[{"name": "pr-1_data"}]))

    def resolve(self, queries):
        for query in queries:
            answer = api.ResolvedImage(digest=self.digest, platforms=[LINUX])
            if not self.digest:
                answer = api.ResolvedImage(failure=api.RESOLVE_FAILURE_UNREACHABLE, error="Down.")
            answer = images.prefer_pulled(self.store, query.reference, answer)
            StackImages(self.store, query.stack).add_kept(query, answer)
            yield answer

    def up(self, when: str = "policy", names: str = "db", **keys: str) -> list[str]:
        """Deploy these services, and return their digests."""
        service = {"image": "db", "network_mode": "none", **keys}
        loaded = self.files.stack(f"services: {dict.fromkeys(names.split(), service)}", name="pr-1")
        client = SimpleNamespace(images=SimpleNamespace(resolve=self.resolve))
        self.warnings = [one for each in resolve_images(client, loaded, [], when) for one in each]
        request = api.DeployStackRequest(name="pr-1", services=loaded.services, prune=True)
        self.change(lambda: stack.deploy(self.store, request, self.ids, self.now_ns, "ci")[0])
        return [self.spec(name).task.container.image.partition("@")[2] for name in names.split()]

    def down(self) -> None:
        self.change(lambda: stack.remove(self.store, "pr-1", "ci")[0])

    def pull(self, letter: str = "c") -> None:
        image = api.Image(id=copy_of(self.digest, letter), names=["db:latest"])
        image.config_digest, image.pulled_at_ns = copy_of(self.digest, "f"), self.now_ns
        image.registry_digests["db:latest"] = self.digest
        self.change(lambda: images.register(self.store, [image], "root"), ROOT)

    def change(self, build, caller: api.Caller | None = None) -> None:
        self.write(caller or self.deployer, build)
        self.now += 1

    def spec(self, name: str = "db") -> api.ServiceSpec:
        return self.store.current_spec(self.store.service_by_name(f"pr-1_{name}").id)


@pytest.fixture
def project() -> Project:
    made = Project()
    assert made.up() == [V1]
    return made


def test_edit_keeps_the_image_and_warns(project):
    project.digest = V2
    assert project.up(user="ada") == [V1]
    assert "newer version of image db:latest" in project.warnings[0]
    assert (project.up("always"), project.warnings) == ([V2], [])


def test_new_service_gets_the_image_of_its_stack(project):
    project.digest = V2
    assert project.up(names="db worker") == [V1, V1]


def test_renamed_service_keeps_its_image(project):
    project.digest = V2
    assert project.up(names="other", image="db:2") == [V2]
    assert project.up(names="postgres") == [V1]


def test_image_outlasts_the_stack_while_its_data_does(project):
    before = project.spec()
    project.down()
    project.digest = V2
    assert project.up() == [V1]
    assert project.spec() == before
    assert project.warnings


def test_image_outlasts_a_rollback_that_removes_it(project):
    assert project.up(names="cache", image="cache") == [V1]
    back = api.RollbackStackRequest(name="pr-1", to=1)
    project.change(lambda: stack_rollback.rollback(project.store, back, project.ids, 0, "ci")[0])
    project.digest = V2
    assert project.up(names="cache", image="cache") == [V1]


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("later", [V2, V3, ""], ids=["same", "moved", "unreachable"])
def test_pulled_image_is_deployed(project, later, is_down):
    project.digest = V2
    project.pull()
    if is_down:
        project.down()
    project.digest = later
    assert project.up() == [copy_of(V2)]
    assert bool(project.warnings) == (later == V3)


@pytest.mark.parametrize("when", ["policy", "always"])
def test_pull_of_the_same_content_changes_nothing(project, when):
    before = project.spec()
    project.pull()
    project.up(when)
    assert (project.spec(), project.warnings) == (before, [])


@pytest.mark.parametrize("when", ["policy", "always"])
def test_second_copy_of_the_same_content_changes_nothing(project, when):
    project.digest = V2
    project.pull()
    project.up()
    project.pull("d")
    assert project.up(when) == [copy_of(V2)]
    # The name is removed, so only the registry answers.
    row = project.store.image(copy_of(V2, "d"))
    project.change(lambda: images.remove(project.store, row.id, True, "root").transaction, ROOT)
    assert (project.up(when), project.warnings) == ([copy_of(V2)], [])


@pytest.mark.parametrize("later", [V2, V3, ""])
def test_older_copy_never_replaces_a_newer_image(project, later):
    project.pull()
    project.digest = V2
    assert project.up("always") == [V2]
    project.digest = later
    assert project.up() == [V2]


def test_rollback_lasts_until_the_next_pull(project):
    project.digest = V2
    project.pull()
    project.up()
    assert project.up(image=f"db:latest@{V1}") == [V1]
    assert project.up() == [V1]
    project.pull()
    assert project.up() == [copy_of(V2)]
