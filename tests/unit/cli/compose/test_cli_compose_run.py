"""What `compose run` and `restart` change in a stack. A real store judges their requests."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.compose import run, start
from swarm.client.operations.files import file_images
from swarm.client.operations.stacks import deployments
from swarm.compose.files import persistent_paths
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.stacks import stack_rollback
from tests.support.fakes.builder import DeployingManagers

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
    configs: [note, inline]
    volumes: ["./conf:/conf:ro", "./extra.conf:/conf/extra:ro", "./empty:/empty:ro", "./site:/site",
              "./uploads:/uploads"]
    depends_on:
      db: {condition: service_started}
      migrate: {condition: service_completed_successfully}
  shell: {image: app, profiles: [tools], depends_on: [db]}
  report: {build: web, profiles: [tools]}
  test: {image: app, profiles: [tools], depends_on: [shell]}
secrets: {key: {file: key}}
configs: {note: {file: note}, inline: {content: deployed}}
volumes: {data: }
"""


class Shop(DeployingManagers):
    served_calls = (*DeployingManagers.served_calls, "ServiceHistory")

    def ServiceHistory(self, request, _context):
        store, key = self.cluster.store, request.reference
        rows = (store.revision_row(key, number) for number in store.revisions_of_service(key))
        return api.ServiceHistoryResponse(revisions=rows)

    def read_files(self, spec: api.ServiceSpec) -> dict[str, str]:
        """Return the content of each secret and config of a spec, by its target."""
        get, container = self.cluster.store.get, spec.task.container
        rows = {one.file.name: get(api.Secret, one.secret_id) for one in container.secrets}
        rows |= {one.file.name: get(api.Config, one.config_id) for one in container.configs}
        return {target: row.spec.data.decode() for target, row in rows.items()}

    def run_once(self, *words: str) -> api.ServiceSpec:
        """Return the spec of a one-off container, after checking that nothing else has changed."""
        store = self.cluster.store

        def list_others() -> list[object]:
            return [*store.rows(api.Network), *store.rows(api.Release), *self.list_views()]

        before, name = list_others(), f"shop_once{store.store_version}"
        self.run("compose", "run", "-d", "--name", name, *words)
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
    monkeypatch.setattr(start, "wait_until_started", lambda *_, **__: None)
    request.getfixturevalue("manager")
    monkeypatch.chdir(tmp_path)

    monkeypatch.setattr(file_images, "_upload", made.upload)

    def write_files(word: str) -> None:
        Path("compose.yaml").write_text(SHOP.replace("deployed", word))
        Path("web/Dockerfile").write_text("FROM python\nCOPY . /app\n")
        for path in ("web/main.py", "conf/site", "site/index", "extra.conf", "key", "note"):
            Path(path).write_text(word)

    for folder in ("web", "conf", "empty", "site", "uploads"):
        Path(folder).mkdir()
    # A folder with another owner than a new volume's needs a helper, which this manager can't run.
    found = Path("uploads").stat()
    usual = found.st_mode, found.st_uid, found.st_gid
    monkeypatch.setattr(persistent_paths, "_NEW_VOLUME", usual)
    write_files("deployed")
    made.run("stack", "deploy", "--detach", "shop")
    write_files("unfinished")
    made.built.clear()
    return made


def test_run_has_the_files_settings_and_the_built_image(shop: Shop) -> None:
    spec, web = shop.run_once("web", "ls"), shop.spec_of("web")
    container = spec.task.container
    assert (container.env, container.args, shop.built) == (["LEVEL=unfinished"], ["ls"], [])
    assert {*shop.read_files(spec).values()} == {"unfinished"}
    assert (container.image, spec.depends_on) == (web.task.container.image, web.depends_on)


def test_restart_names_the_edits_that_go_live(shop: Shop) -> None:
    sent = "Sent your version of ./conf, ./extra.conf, ./site."
    assert sent in shop.swarmctl("compose", "restart", "web").err
    assert "your version" not in shop.swarmctl("compose", "restart", "web").err


def test_generated_name_is_not_a_taken_one(shop: Shop, monkeypatch) -> None:
    endings = iter(["aa", "aa", "bb"])
    monkeypatch.setattr(run, "secrets", Mock(token_hex=lambda _: next(endings)))
    printed = [shop.swarmctl("compose", "run", "-d", "db").out for _ in range(2)]
    assert printed == ["shop_db-run-aa\n", "shop_db-run-bb\n"]


def test_run_may_use_the_volume_of_a_running_service(shop: Shop) -> None:
    assert shop.run_once("db").task.container.mounts[0].source == "shop_data"


def test_project_with_another_name_is_shown_the_stack(shop: Shop) -> None:
    Path("compose.yaml").write_text(SHOP.replace("name: shop", "name: checkout"))
    hint = "isn't deployed. If you mean the stack shop, use `swarmctl compose -p shop`."
    assert hint in shop.swarmctl("compose", "exec", "db", "ls").err
    assert hint not in shop.swarmctl("compose", "-p", "new", "exec", "db", "ls").err
    assert hint in shop.swarmctl("compose", "run", "-d", "db").err


def test_volume_flag_replaces_a_sent_folder(shop: Shop) -> None:
    assert "/conf/site" not in shop.read_files(shop.run_once("-v", "data:/conf", "web"))


def test_build_gives_only_the_command_a_new_image(shop: Shop) -> None:
    image = shop.run_once("--build", "web").task.container.image
    assert image == f"app:latest@{images.resolve(shop.cluster.store, 'app').id}"
    assert image != shop.spec_of("web").task.container.image


def test_run_has_the_image_that_was_built_last(shop: Shop) -> None:
    shop.run("compose", "build", "web")
    assert shop.run_once("web").task.container.image != shop.spec_of("web").task.container.image


@pytest.mark.parametrize("name", ["web", "shell"])
def test_run_after_a_rollback_has_the_deployed_image(shop: Shop, name: str) -> None:
    cluster, good = shop.cluster, shop.spec_of("web").task.container.image
    shop.run("stack", "deploy", "--detach", "shop")
    request = api.RollbackStackRequest(name="shop", to=1)
    cluster.apply([stack_rollback.rollback(cluster.store, request, cluster.ids, 0, "ann")[0]])
    assert shop.run_once(name).task.container.image == good
    assert shop.run_once("--build", "web").task.container.image != good


def test_service_of_a_profile_builds_only_a_missing_image(shop: Shop) -> None:
    assert shop.run_once("shell").task.container.image == f"app:latest@{shop.image_of('web')}"
    assert not shop.run_once("--no-deps", "test").depends_on
    assert not shop.built
    assert shop.run("compose", "run", "-d", "report") == ["report"]


def test_run_starts_missing_and_stopped_dependencies(shop: Shop) -> None:
    shop.run("compose", "up", "--no-start", "--scale", "db=0", "db")
    shop.run("compose", "run", "-d", "test")
    assert [shop.spec_of(name).replicated.replicas for name in ("db", "shell")] == [1, 1]


def test_volume_that_others_mount_isnt_renewed(shop: Shop, monkeypatch) -> None:
    volume = api.Volume(name="shop_data", service_name="shop_web")
    monkeypatch.setattr(deployments, "list_anonymous_volumes", lambda *_: [volume])
    before = shop.list_views()
    assert "can't be renewed while" in shop.swarmctl("compose", "up", "-d", "-V", "web").err
    assert shop.list_views() == before


def test_restart_brings_edited_files_and_nothing_else(shop: Shop) -> None:
    before = shop.spec_of("web").task.container
    Path("empty/new").write_text("unfinished")
    Path("data").write_text("unfinished")
    text = Path("compose.yaml").read_text()
    Path("compose.yaml").write_text(text.replace('["./conf:', '["./data:/added:ro", "./conf:'))
    assert shop.run("compose", "restart", "web") == []
    after, files = shop.spec_of("web").task.container, shop.read_files(shop.spec_of("web"))
    assert (after.env, after.image) == (before.env, before.image)
    assert files.pop("/inline") == "deployed"
    targets = ("key", "/note", "/conf/site", "/conf/extra", "/empty/new", "/.swarm/site/index")
    assert files == dict.fromkeys(targets, "unfinished")
    assert shop.read_files(shop.spec_of("db")) == {"key": "deployed"}


def test_restart_brings_the_first_file_of_a_writable_folder(shop: Shop) -> None:
    Path("uploads/first").write_text("new")
    assert shop.swarmctl("compose", "restart", "web").err.count("keep their") == 0
    assert shop.read_files(shop.spec_of("web"))["/.swarm/uploads/first"] == "new"


@pytest.mark.parametrize(
    ("missing", "flags", "kept", "warning"),
    [
        ("conf", "", "/conf/site", "keep their deployed ./conf, because the path is missing"),
        ("extra.conf", "", "/conf/extra", "keep their deployed ./extra.conf"),
        ("site", "", "/.swarm/site/index", "keep their deployed ./site"),
        ("key", "", "/conf/site", "keep their deployed files. compose.yaml:"),
        ("compose.yaml", "-p shop", "/conf/site", "keep their deployed files"),
        ("web", "-p shop", "/conf/site", "add -f"),
    ],
)
def test_restart_without_a_file_keeps_the_deployed_one(shop, missing, flags, kept, warning) -> None:
    (shutil.rmtree if Path(missing).is_dir() else Path.unlink)(Path(missing))
    done = shop.swarmctl("compose", *flags.split(), "restart", "web")
    # Without the key, the project can't be read, so its edits are unknown.
    assert (done.code, warning in done.err) == (int(missing == "key"), True), done
    assert shop.read_files(shop.spec_of("web"))[kept] == "deployed"
    assert shop.spec_of("web").task.force_update == 1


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


def test_deployment_and_run_share_an_unnamed_volume(shop: Shop) -> None:
    services = """services:
  store: {image: swarm/demo, volumes: [/rows]}
  saver: {image: swarm/demo, volumes_from: ["store:ro"]}
"""
    Path("compose.yaml").write_text(SHOP.replace("services:\n", services))
    shop.run("stack", "deploy", "--detach", "shop")
    for spec in (shop.spec_of("saver"), shop.run_once("saver")):
        (mount,) = spec.task.container.mounts
        assert (mount.source, mount.target, mount.read_only) == ("shop_store.rows", "/rows", True)


def test_run_reads_its_env_file_like_compose(shop: Shop) -> None:
    Path("job.env").write_text('export PASSWORD="two words"\nLEVEL=dry # or real\n')
    spec = shop.run_once("--env-from-file", "job.env", "web")
    assert sorted(spec.task.container.env) == ["LEVEL=dry", "PASSWORD=two words"]


def test_restart_without_a_project_has_no_edits_to_miss(shop, monkeypatch) -> None:
    Path("compose.yaml").unlink()
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "shop")
    done = shop.swarmctl("compose", "restart", "web")
    assert (done.code, "keep their deployed files" in done.err) == (0, True), done
