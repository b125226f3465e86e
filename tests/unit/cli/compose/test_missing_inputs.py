"""A deployment replaces no missing volume or variable with something empty."""

from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.cli.compose import run
from swarm.client import Client, SwarmError
from swarm.gateways.dashboard import changes
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.store.objects import wrap
from tests.support.fakes.builder import DeployingManagers

DEPLOY = ("stack", "deploy", "--detach", "shop")
RUN = ("compose", "run", "-d")
EXTERNAL = "{services: {db: {image: box, volumes: ['pg:/d']}}, volumes: {pg: {external: true}}}"


class Managers(DeployingManagers):
    served_calls = (*DeployingManagers.served_calls, "StackHistory")

    def StackHistory(self, request, context):
        if not (store := self.cluster.store).releases_of(request.name):
            context.abort(grpc.StatusCode.NOT_FOUND, "no releases")
        return api.StackHistoryResponse(releases=releases.history(store, request.name, 1))


@pytest.fixture
def managers(tmp_path, monkeypatch, manager_class, request, swarmctl) -> Managers:
    made = Managers(swarmctl)
    for name in made.served_calls:
        monkeypatch.setattr(manager_class, name, getattr(made, name))
    for name in ("wait_for_dependencies", "await_start"):
        monkeypatch.setattr(run, name, lambda *_: None)
    request.getfixturevalue("manager")
    made.add_image("box:latest")
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    Path("Dockerfile").write_text("FROM python\nARG A\n")
    return made


def write(keys: str, others: str = "") -> None:
    Path("compose.yaml").write_text(f"services: {{web: {{image: box, {keys}}}}}\n{others}")


@pytest.mark.parametrize(
    "words", [DEPLOY, (*DEPLOY, "--plan"), ("compose", "up", "-d"), ("compose", "run", "db")]
)
def test_missing_external_volume_is_refused(managers, words):
    Path("compose.yaml").write_text(EXTERNAL)
    assert "compose.yaml:1: The external volume pg doesn't exist." in managers.refuse(*words)
    managers.volumes.append(api.Volume(name="pg"))
    managers.run(*DEPLOY)


@pytest.mark.parametrize("words", [DEPLOY, (*DEPLOY, "--plan"), ("compose", "up", "-d")])
@pytest.mark.parametrize(
    ("name", "command"),
    [("edge", "network create --attachable edge"), ("traefik-public", "addon enable https")],
)
def test_missing_external_network_names_its_remedy(managers, words, name, command):
    write(f"networks: [{name}]", f"networks: {{{name}: {{external: true}}}}")
    error = managers.refuse(*words)
    assert f"compose.yaml:2: The external network {name} doesn't exist." in error
    assert f"`swarmctl {command}`" in error


@pytest.mark.parametrize("name", ["bridge", "host"])
def test_dockers_own_network_is_not_missing(managers, name):
    write("networks: [own]", f"networks: {{own: {{external: true, name: {name}}}}}")
    managers.run(*DEPLOY)
    assert managers.cluster.store.service_by_name("shop_web") is not None


def test_missing_external_secret_names_its_command(managers):
    write("secrets: [key]", "secrets: {key: {external: true}}")
    assert "`swarmctl secret create key FILE`" in managers.refuse(*DEPLOY)


def test_external_volume_may_be_unused_or_another_stacks(managers):
    write("user: a", "volumes: {pg: {external: true}}")
    managers.run(*DEPLOY)
    write("volumes: ['pg:/d']", "volumes: {pg: {name: pg}}")
    managers.run("stack", "deploy", "--detach", "other")
    Path("compose.yaml").write_text(EXTERNAL)
    managers.run(*DEPLOY)


def test_dashboard_refuses_the_same(managers):
    write("environment: {A: '${DB_PASSWORD}'}")
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    for text, error in ((EXTERNAL, "volume pg"), (Path("compose.yaml").read_text(), "DB_PASSWORD")):
        with Client.from_env() as client, pytest.raises(SwarmError, match=error):
            changes._deploy_stack(client, {"name": "shop", "text": text})


@pytest.mark.parametrize(
    ("keys", "others"),
    [
        ("environment: {A: '${DB_PASSWORD}'}", ""),
        ("environment: ['URL=pg://me:${DB_PASSWORD}@db']", ""),
        ("environment: [DB_PASSWORD]", ""),
        ("environment: {DB_PASSWORD: }", ""),
        ("env_file: web.env", ""),
        ("command: 'redis --requirepass ${DB_PASSWORD}'", ""),
        ("command: 'redis ${DB_PASSWORD:+--requirepass $DB_PASSWORD}'", ""),
        ("environment: ['A${DB_PASSWORD}=c']", ""),
        ("environment: ['${DB_PASSWORD:+A=c}']", ""),
        ("labels: ['a${DB_PASSWORD}.b=c']", ""),
        ("networks: {n: {aliases: ['a${DB_PASSWORD}']}}", "networks: {n: {}}"),
        ("env_file: 'web${DB_PASSWORD}.env'", ""),
        ("user: '${DB_PASSWORD}'", ""),
        ("labels: {a: '${DB_PASSWORD}'}", ""),
        ("deploy: {labels: ['a=${DB_PASSWORD}']}", ""),
        ("healthcheck: {test: 'ping ${DB_PASSWORD}'}", ""),
        ("volumes: ['d:/d']", "volumes: {d: {name: 'd-${DB_PASSWORD}'}}"),
        ("configs: [c]", "configs: {c: {content: 'key=${DB_PASSWORD}'}}"),
        ("build: {context: ., args: {A: '${DB_PASSWORD}'}}, pull_policy: build", ""),
        ("build: {context: ., args: [DB_PASSWORD]}, pull_policy: build", ""),
    ],
)
def test_unset_variable_must_not_empty_a_value(managers, keys, others):
    write(keys, others)
    Path("web.env").write_text("A=${DB_PASSWORD}")
    Path("webhorse.env").write_text("B=1")
    for _ in range(2):  # A value that has always been empty loses nothing.
        managers.run(*DEPLOY)
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    Path(".env").unlink()
    error = managers.refuse(*DEPLOY)
    assert "The variable DB_PASSWORD isn't set" in error
    assert "horse" not in error
    Path(".env").write_text("DB_PASSWORD=")
    managers.run(*DEPLOY)


def test_variable_inside_another_one_counts(managers, monkeypatch):
    write("environment: {A: '${URL}'}")
    Path(".env").write_text("URL=pg://me:${DB_PASSWORD}@db")
    with monkeypatch.context() as patch:
        patch.setenv("DB_PASSWORD", "horse")
        managers.run(*DEPLOY)
    assert ".env:1: The variable DB_PASSWORD isn't set" in managers.refuse(*DEPLOY)


@pytest.mark.parametrize("password", ["x7$Kq9Tail", "$Kq9Tail", "x7${Kq9Tail}z", "x$KQ9_TAIL"])
@pytest.mark.parametrize("keys", ["environment: {A: '%s'}", "command: 'a %s'", "env_file: .env"])
def test_end_of_a_password_is_never_shown(managers, keys, password):
    def deploy(text: str):
        write(keys.replace("%s", text))
        Path(".env").write_text(f"A={text}")
        return managers.swarmctl(*DEPLOY)

    results = [deploy(text) for text in (password, password.replace("$", "$$"), password)]
    assert [one.code for one in results] == [0, 0, 1]
    assert "the one after $ in" in results[0].err
    assert "tail" not in "".join(one.out + one.err for one in results).lower()


@pytest.mark.parametrize("line", ["PASSWORD=horse", "A=horse"], ids=["adds", "overrides"])
def test_missing_optional_env_file_must_not_remove_values(managers, line):
    write("env_file: [base.env, {path: own.env, required: false}]")
    for text in ("A=one\nB=two", "A=other"):  # A file that was missing before takes nothing.
        Path("base.env").write_text(text)
        managers.run(*DEPLOY)
    Path("own.env").write_text(line)
    managers.run(*DEPLOY)
    Path("own.env").unlink()
    error = managers.refuse(*DEPLOY)
    assert "The env file own.env is missing" in error
    assert "horse" not in error
    Path("own.env").touch()
    managers.run(*DEPLOY)
    assert managers.spec_of("web").task.container.env == ["A=other"]


def test_default_and_unrelated_edit_need_no_variable(managers):
    write("environment: ['A=${X_A:-}', 'B=${X_B-b}', 'C=${X_C:+c}', D, DE=1]")
    Path(".env").write_text("X_A=horse\nX_B=horse")
    managers.run(*DEPLOY)
    Path(".env").unlink()
    write("environment: ['A=${X_A:-}', 'B=${X_B-b}', 'C=${X_C:+c}', D]")
    done = managers.swarmctl(*DEPLOY)
    assert (done.code, "X_C" in done.err) == (0, False)
    assert sorted(managers.spec_of("web").task.container.env) == ["A=", "B=b", "C=", "D"]


@pytest.mark.parametrize(
    ("keys", "others"),
    [
        ("environment: {A: '${DB_PASSWORD}'}", ""),
        ("environment: [DB_PASSWORD]", ""),
        ("command: 'redis --requirepass ${DB_PASSWORD}'", ""),
        ("volumes: ['d:/d']", "volumes: {d: {name: 'd-${DB_PASSWORD}'}}"),
        ("configs: [c]", "configs: {c: {content: 'key=${DB_PASSWORD}'}}"),
    ],
)
def test_run_must_not_lack_a_value_of_its_service(managers, keys, others):
    write(keys, others)
    managers.run(*DEPLOY)
    managers.run(*RUN, "web")
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    Path(".env").unlink()
    assert "The variable DB_PASSWORD isn't set" in managers.refuse(*RUN, "--name=once", "web")


def test_run_only_names_a_variable_that_it_does_not_need(managers):
    check = "healthcheck: {test: 'ping ${DB_PASSWORD}'}"
    write("environment: {A: '${DB_PASSWORD}'}, command: 'a ${DB_PASSWORD}', " + check)
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    Path(".env").unlink()
    assert "environment.A of service web" in managers.refuse(*RUN, "web", "sh")
    done = managers.swarmctl(*RUN, "-e", "A=other", "web", "sh")
    assert (done.code, "so they are empty: DB_PASSWORD" in done.err) == (0, True)


@pytest.mark.parametrize("value", ["horse", None])
def test_removed_service_is_compared_with_its_last_release(managers, value):
    web = "web: {image: box, environment: ['A=${DB_PASSWORD}']}"
    Path(".env").write_text(f"DB_PASSWORD={value}" if value else "")
    for text in (web, ""):
        Path("compose.yaml").write_text("services: {other: {image: box}, " + text + "}")
        managers.run(*DEPLOY, "--prune")
    assert len(managers.list_views()) == 1
    write("environment: ['A=${DB_PASSWORD}']")
    Path(".env").unlink()
    if value:
        assert "The variable DB_PASSWORD isn't set" in managers.refuse(*DEPLOY)
        Path(".env").write_text("DB_PASSWORD=")
    managers.run(*DEPLOY)


def remove_stack(managers: Managers, *, keeps_data: bool = True) -> None:
    """Let the stack write to its volume, and then remove the stack."""
    cluster, owner = managers.cluster, api.DatasetOwner(name="shop", is_stack=True)
    if keeps_data and not managers.volumes:
        managers.volumes.append(api.Volume(name="shop_d", node_id="m1", owner=owner))
        row = api.Dataset(id="data", owner=owner, volumes=[{"name": "shop_d"}])
        cluster.apply([api.Transaction(changes=[api.Change(create=wrap(row))])])
    cluster.apply([stack.remove(cluster.store, "shop", "me")[0]])


@pytest.mark.parametrize("words", [DEPLOY, (*RUN, "web")])
@pytest.mark.parametrize(
    ("keys", "others"),
    [
        ("environment: {A: '${DB_PASSWORD}'}", ""),
        ("environment: ['URL=pg://me:${DB_PASSWORD}@db']", ""),
        ("environment: [DB_PASSWORD]", ""),
        ("environment: ['A${DB_PASSWORD}=c']", ""),
        ("environment: ['${DB_PASSWORD:+A=c}']", ""),
        ("env_file: [{path: .env, required: false}]", ""),
        ("command: 'redis --requirepass ${DB_PASSWORD}'", ""),
        ("configs: [c]", "configs: {c: {content: 'key=${DB_PASSWORD}'}}"),
    ],
)
def test_old_data_must_not_meet_an_empty_value(managers, words, keys, others):
    write(keys, others)
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    remove_stack(managers)
    Path(".env").unlink()
    error = managers.refuse(*words)
    assert ("on the stack's old data" in error, "horse" in error) == (True, False)
    Path(".env").write_text("DB_PASSWORD=")
    managers.run(*words)


def test_value_that_was_empty_before_a_removal_may_stay_so(managers):
    optional = "env_file: [{path: own.env, required: false}]"
    write("environment: ['A=${X_A}', X_B, 'C=${X_C:+c}', 'D=${X_D:-}', E=e], " + optional)
    for _ in range(2):
        managers.run(*DEPLOY)
        remove_stack(managers)


def test_removed_stack_without_data_starts_afresh(managers):
    write("environment: {A: '${DB_PASSWORD}'}")
    Path(".env").write_text("DB_PASSWORD=horse")
    managers.run(*DEPLOY)
    remove_stack(managers, keeps_data=False)
    Path(".env").unlink()
    managers.run(*DEPLOY)


def test_restored_data_needs_each_variable(managers):
    owner = api.DatasetOwner(name="shop", is_stack=True)
    managers.volumes.append(api.Volume(name="shop_d", node_id="m1", owner=owner))
    write("environment: {A: '${DB_PASSWORD}'}, volumes: ['d:/d']", "volumes: {d: {}}")
    assert "The variable DB_PASSWORD isn't set" in managers.refuse(*DEPLOY)
    write("environment: {A: '${DB_PASSWORD:-}'}, volumes: ['d:/d']", "volumes: {d: {}}")
    managers.run(*DEPLOY)
    new = "new: {image: box, environment: ['A=${X_A}'], volumes: ['d:/d:ro']}"
    Path("compose.yaml").write_text("{services: {" + new + "}, volumes: {d: {}}}")
    managers.run(*DEPLOY)


def test_missing_external_network_is_refused_before_the_builds(managers):
    write("build: ., pull_policy: build, networks: [edge]", "networks: {edge: {external: true}}")
    assert "compose.yaml:2: The external network edge doesn't exist." in managers.refuse(*DEPLOY)
    assert not managers.built


@pytest.mark.parametrize("keys", ["environment: {A: 'a${X_NAME}'}", "environment: [X_NAME]"])
def test_variable_that_is_not_utf8_is_named(managers, monkeypatch, keys):
    write(keys)
    monkeypatch.setenv("X_NAME", "hors\udce9")
    error = managers.refuse(*DEPLOY)
    assert ("variable X_NAME isn't valid UTF-8" in error, "hors" in error) == (True, False)


def test_folder_whose_name_is_not_utf8_is_named(managers, monkeypatch):
    Path("caf\udce9").mkdir()
    monkeypatch.chdir("caf\udce9")
    monkeypatch.setenv("PWD", str(Path.cwd()))
    write("volumes: ['./d:/d']")
    assert "caf\\xe9 isn't valid UTF-8. Rename" in managers.refuse(*DEPLOY)
