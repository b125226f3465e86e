"""`compose run` changes nothing else in a stack that exists. A real store judges its request."""

from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.cli.compose import run
from swarm.client.operations.service_states import ServiceState
from swarm.manager.core.controlapi import images
from tests.support.fakes.builder import Builder

SHOP = """\
name: shop
services:
  db: {image: swarm/demo, secrets: [key], volumes: ["data:/data"]}
  migrate: {build: web, image: app}
  web:
    build: web
    image: app
    environment: {LEVEL: deployed}
    secrets: [key]
    volumes: ["./conf:/conf:ro"]
    depends_on:
      db: {condition: service_started}
      migrate: {condition: service_completed_successfully}
  shell: {image: app, profiles: [tools], depends_on: [db]}
  report: {build: web, profiles: [tools]}
  test: {image: app, profiles: [tools], depends_on: [shell]}
secrets: {key: {file: key}}
volumes: {data: }
"""


class Shop(Builder):
    served_calls = (
        *Builder.served_calls,
        "ListServices",
        "GetService",
        "ListNetworks",
        "ListVolumes",
    )

    def list_views(self) -> list[api.ServiceView]:
        store = self.cluster.store
        return [api.ServiceView(service=s, spec=store.current_spec(s.id)) for s in store.services()]

    def ListServices(self, request, _context):
        wanted, views = set(request.references), self.list_views()
        found = [v for v in views if not wanted or wanted & {v.service.name, v.service.id}]
        return api.ListServicesResponse(services=found)

    def GetService(self, request, context):
        for view in self.list_views():
            if request.reference in (view.service.name, view.service.id):
                return api.GetServiceResponse(service=view)
        return context.abort(grpc.StatusCode.NOT_FOUND, "no such service")

    def ListNetworks(self, _request, _context):
        return api.ListNetworksResponse(networks=self.cluster.store.rows(api.Network))

    def ListVolumes(self, _request, _context):
        return api.ListVolumesResponse()

    def run_once(self, *words: str) -> api.ServiceSpec:
        """Return the spec of a one-off container, after checking that nothing else has changed."""
        store = self.cluster.store

        def list_others() -> list[object]:
            tables = api.Secret, api.Network, api.Release
            rows = [row for table in tables for row in store.rows(table)]
            return [*rows, *self.list_views(), images.resolve(store, "app").id]

        before, name = list_others(), f"shop_once{store.store_version}"
        self.result = self.swarmctl("compose", "run", "-d", "--name", name, *words)
        assert self.result.code == 0, self.result.err
        (view,) = (one for one in list_others() if one not in before)
        assert len(list_others()) == len(before) + 1
        return view.spec


@pytest.fixture
def shop(tmp_path, monkeypatch, manager_class, request) -> Shop:
    """Deploy the stack, and then change everything in its folder."""
    made = Shop(lambda *words: request.getfixturevalue("swarmctl")(*words))
    for name in Shop.served_calls:
        monkeypatch.setattr(manager_class, name, getattr(made, name))
    for name in ("wait_for_dependencies", "await_start"):
        monkeypatch.setattr(run, name, lambda *_: None)
    request.getfixturevalue("manager")
    monkeypatch.chdir(tmp_path)

    def write_files(word: str) -> None:
        Path("compose.yaml").write_text(SHOP.replace("deployed", word))
        Path("web/Dockerfile").write_text("FROM python\nCOPY . /app\n")
        for path in ("web/main.py", "conf/site", "key"):
            Path(path).write_text(word)

    for folder in ("web", "conf"):
        Path(folder).mkdir()
    write_files("deployed")
    made.run("stack", "deploy", "--detach", "shop")
    write_files("unfinished")
    made.built.clear()
    return made


def test_run_copies_the_deployed_service(shop: Shop) -> None:
    spec = shop.run_once("web", "ls")
    web = next(view.spec for view in shop.list_views() if view.service.name == "shop_web")
    container, deployed = spec.task.container, web.task.container
    assert (container.env, container.args, shop.built) == (["LEVEL=deployed"], ["ls"], [])
    assert (container.image, container.secrets) == (deployed.image, deployed.secrets)
    assert len(container.secrets) == 2
    assert spec.depends_on == web.depends_on


def test_run_may_use_the_volume_of_a_running_service(shop: Shop) -> None:
    assert shop.run_once("db").task.container.mounts[0].source == "shop_data"


def test_project_with_another_name_is_shown_the_stack(shop: Shop) -> None:
    Path("compose.yaml").write_text(SHOP.replace("name: shop", "name: checkout"))
    hint = "isn't deployed. If you mean the stack shop, use `swarmctl compose -p shop`."
    assert hint in shop.swarmctl("compose", "exec", "db", "ls").err
    assert hint not in shop.swarmctl("compose", "-p", "new", "exec", "db", "ls").err
    assert hint in shop.swarmctl("compose", "run", "-d", "db").err


def test_volume_flag_replaces_a_sent_folder(shop: Shop) -> None:
    container = shop.run_once("-v", "data:/conf", "web").task.container
    assert [one.secret_name for one in container.secrets] == ["shop_key"]


def test_build_gives_only_the_command_a_new_image(shop: Shop) -> None:
    image = shop.run_once("--build", "web").task.container.image
    assert [one.names for one in shop.built] == [["shop-web:run"]]
    assert image == f"app:latest@{images.resolve(shop.cluster.store, 'shop-web:run').id}"


def test_service_of_a_profile_gets_the_deployed_image(shop: Shop) -> None:
    assert shop.run_once("shell").task.container.image == f"app:latest@{shop.image_of('web')}"
    assert "Add --build" in shop.swarmctl("compose", "run", "report").err
    assert "compose up -d shell`, or add --no-deps" in shop.swarmctl("compose", "run", "test").err
    assert not shop.run_once("--no-deps", "test").depends_on
    assert not shop.built


def test_stopped_dependency_stays_stopped(shop: Shop) -> None:
    Path("compose.yaml").write_text(SHOP.replace("db: {image", "db: {scale: 0, image"))
    shop.run("stack", "deploy", "--detach", "shop")
    assert not shop.run_once("shell").depends_on
    assert "Service db is stopped" in shop.result.err


def test_unfinished_update_leaves_the_serving_version_to_run() -> None:
    old, new = (api.ServiceSpec(task={"container": {"image": tag}}) for tag in ("old", "new"))
    task = api.TaskView(task={"revision": 1, "status": {"state": api.TASK_STATE_RUNNING}}, spec=old)
    view = api.ServiceView(service={"revision": 2, "stable_revision": 1}, spec=new)
    assert run._copy_serving_spec(ServiceState(view, [task])) == old
    assert run._copy_serving_spec(ServiceState(view, [])) == new


def test_command_gets_no_autoscaling_routes_or_snapshot_commands(shop: Shop) -> None:
    settings = """\
    labels: {traefik.enable: "false", caddy: shop.example.com, team: a}
    deploy:
      labels:
        swarm.autoscale.cpu: "0.5"
        swarm.autoscale.min: "3"
        swarm.autoscale.max: "5"
        swarm.snapshot.before: sync
"""
    Path("compose.yaml").write_text(SHOP.replace("  web:\n", f"  web:\n{settings}"))
    shop.run("stack", "deploy", "--detach", "shop")
    spec = shop.run_once("web", "migrate")
    assert spec.replicated.replicas == 1
    labels = {*spec.annotations.labels, *spec.task.container.labels}
    assert not labels & {"swarm.autoscale.cpu", "swarm.snapshot.before", "traefik.enable", "caddy"}
    assert "team" in labels


def test_admin_without_a_build_keeps_the_deployers_image(shop: Shop) -> None:
    shop.user.spec.stacks.append("shop")
    shop.user.spec.role = api.USER_ROLE_DEPLOYER
    shop.run("stack", "deploy", "--detach", "shop")
    of_deployer = shop.image_of("web")
    shop.user.spec.role = api.USER_ROLE_ADMIN
    shop.run("compose", "create", "--no-build")
    assert shop.image_of("web") == of_deployer
