"""`stack deploy` and `compose up` are one deployment, and it prints little."""

import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.client import NotFoundError, SwarmError
from swarm.client.operations.health import wait_until_working
from tests.support.fakes.builder import Builder

ROOT = Path(__file__).parents[4]
# This file only overrides another one.
OVERRIDE = ROOT / "examples/shop/compose.ci.yaml"
COMPOSE_FILES = sorted(
    str(path.relative_to(ROOT))
    for folder in ("tests", "examples")
    for path in (ROOT / folder).rglob("*.y*ml")
    if path != OVERRIDE and re.search("^services:", path.read_text(), re.MULTILINE)
)
OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
SUCCEEDED = {"state": api.RELEASE_STATE_SUCCEEDED}
SHOP = """\
name: shop
services:
  db: {image: "db:17"}
  migrate: {build: ., depends_on: [db]}
  web:
    build: .
    depends_on: {migrate: {condition: service_completed_successfully}}
    volumes: [./site:/site:ro]
"""


class Managers(Builder):
    """Records the deployments. Each tag of a registry has the digest `digest`."""

    def __init__(self, swarmctl, fake) -> None:
        super().__init__(swarmctl)
        self.fake, self.digest = fake, OLD
        self.requests: list[api.DeployStackRequest] = []

    def ResolveImages(self, request, _context):
        yield api.ResolveImagesResponse(images=[{"digest": self.digest} for _ in request.queries])

    def ListVolumes(self, _request, _context):
        return api.ListVolumesResponse()

    def DeployStack(self, request, _context):
        self.requests.append(request)
        answer, fake = api.DeployStackResponse(), self.fake
        ids = {service.name: service.id for service in fake.services.values()}
        for spec in request.services:
            change = answer.changes.add(table=api.TABLE_SERVICE, name=spec.annotations.name)
            if change.name not in ids:
                change.action = api.STACK_ACTION_CREATED
                fake.create(spec)
            elif fake.specs[service_id := ids[change.name]] != spec:
                change.action, fake.specs[service_id] = api.STACK_ACTION_UPDATED, spec
                fake.services[service_id].task_revision += 1
                fake.settle(service_id)
        return answer


def finish_migrations(cluster, service_id, state=api.TASK_STATE_COMPLETE):
    cluster.run_all(service_id)
    if (task := [*cluster.tasks.values()][-1]).service_name == "shop_migrate":
        task.status.state, task.desired_state = state, api.TASK_STATE_SHUTDOWN


@pytest.fixture
def managers(tmp_path, monkeypatch, manager_class, cluster, swarmctl, request) -> Managers:
    made = Managers(swarmctl, cluster)
    for name in (name for name in dir(made) if name[0].isupper()):
        monkeypatch.setattr(manager_class, name, getattr(made, name), raising=False)
    request.getfixturevalue("manager")
    cluster.place = finish_migrations
    (tmp_path / "shop/site").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "shop")
    Path("compose.yaml").write_text(SHOP)
    Path("Dockerfile").write_text("FROM python\nCOPY main.py /\n")
    Path("main.py").write_text("1")
    Path("site/index.html").write_text("1")
    return made


@pytest.mark.parametrize("file", COMPOSE_FILES)
def test_both_commands_send_the_same_request(managers, monkeypatch, file):
    for name in ("NODE", "STACK", "FILE_SERVER", "DOMAIN"):
        monkeypatch.setenv(name, "x")
    monkeypatch.setattr(DeploymentDisplay, "wait", lambda *_, **__: None)
    managers.run("stack", "deploy", "-c", str(ROOT / file), "app")
    managers.run("compose", "-f", str(ROOT / file), "-p", "app", "up", "-d")
    for sent in managers.requests:
        sent.ClearField("request_id")
    assert managers.requests[0] == managers.requests[1]


def test_data_folder_is_a_volume_on_a_nodes_own_socket(managers):
    Path("compose.yaml").write_text("services: {db: {image: db, volumes: [./data:/data]}}")
    managers.run("compose", "up", "-d")
    (mount,) = managers.requests[0].services[0].task.container.mounts
    assert (mount.type, mount.source) == (api.MOUNT_TYPE_VOLUME, "shop_data")


@pytest.mark.parametrize("command", ["stack deploy shop", "compose up -d"])
def test_log_has_each_step_once_and_nothing_unchanged(managers, cluster, swarmctl, command):
    assert "Sending ./site" in swarmctl(*command.split()).out
    commit = {"id": "3f2a81c" + "0" * 33, "subject": "Add notes"}
    cluster.releases = [api.ReleaseView(release={"number": 12, "commit": commit})]
    Path("main.py").write_text("2")
    done = swarmctl(*command.split())
    assert (done.code, done.err) == (0, "")
    assert re.sub(r"\d+ s$", "0 s", done.out).splitlines() == [
        "Building image shop-migrate:latest",
        "Updating services shop_migrate, shop_web",
        "shop_migrate: 1 of 1 completed",
        "shop_web: 1 of 1 running",
        'shop: release 12 (3f2a81c "Add notes") runs after 0 s',
    ]
    again = swarmctl(*command.split()).out
    assert again == 'shop: nothing has changed, and release 12 (3f2a81c "Add notes") runs\n'


@pytest.mark.parametrize("command", ["stack deploy shop", "service create --name shop_db db:17"])
def test_log_names_a_long_pull(managers, cluster, swarmctl, monkeypatch, command):
    def prepare(_, service_id: str) -> None:
        cluster.add_task(cluster.services[service_id], 1, "m1", api.TASK_STATE_PREPARING)

    monkeypatch.setattr("swarm.cli.output.long_waits._FIRST_LINE_S", 0)
    Path("compose.yaml").write_text("services: {db: {image: 'db:17'}}")
    cluster.place, words = prepare, command.split()
    done = swarmctl(*words[:2], "--wait-timeout", "1ms", *words[2:])
    assert done.out.count("shop_db: waiting for image db:17 on node alpha (0s so far)\n") == 1


def test_log_names_a_long_build(managers, swarmctl, monkeypatch):
    monkeypatch.setattr("swarm.cli.output.long_waits._FIRST_LINE_S", 0)
    out = swarmctl("stack", "deploy", "shop").out
    assert out.count("Building image shop-migrate:latest (0s so far)\n") == 1


@pytest.mark.parametrize(
    ("is_serving", "last_line"),
    [
        (True, "Release 11 still serves."),
        (False, "No release is serving now. To go back, run `swarmctl stack rollback shop`."),
    ],
)
def test_failure_ends_with_the_release_that_serves(
    managers, cluster, swarmctl, is_serving, last_line
):
    failed = {"state": api.RELEASE_STATE_FAILED, "reason": "shop_migrate failed"}
    cluster.releases = [
        api.ReleaseView(release={"stack": "shop", "number": 11, "result": SUCCEEDED}),
        api.ReleaseView(release={"stack": "shop", "number": 12, "result": failed}),
    ]
    cluster.releases[0].is_serving = is_serving
    cluster.place = lambda *args: finish_migrations(*args, api.TASK_STATE_FAILED)
    done = swarmctl("stack", "deploy", "shop")
    assert (done.code, done.err.splitlines()[-2:]) == (
        1,
        ["shop: release 12 failed.", last_line],
    )
    assert "Service shop_migrate: a task ended" in done.err
    assert "shop_migrate: " not in done.out


def test_unfinished_release_is_not_said_to_serve(managers, cluster, swarmctl):
    """Only its database runs, for example."""
    cluster.releases = [api.ReleaseView(release={"stack": "shop", "number": 1}, is_serving=True)]
    cluster.place = lambda *args: finish_migrations(*args, api.TASK_STATE_FAILED)
    assert swarmctl("stack", "deploy", "shop").err.splitlines()[-2:] == [
        "shop: release 1 is unfinished.",
        "The unfinished release stays deployed.",
    ]


@pytest.mark.parametrize(
    ("check", "said"), [("/", "serves https://a.example.com"), ("off", "runs")]
)
def test_last_line_names_only_a_visited_site(managers, cluster, swarmctl, monkeypatch, check, said):
    monkeypatch.setattr("swarm.client.operations.stacks.require_https", lambda *_: None)
    monkeypatch.setattr("swarm.cli.compose.stack_deploy.list_awaited_domains", lambda _: [])
    Path("compose.yaml").write_text(f"""services:
  web:
    image: web
    x-domains: [a.example.com:80]
    deploy: {{labels: [swarm.site.check={check}]}}""")
    assert f"shop: the stack {said} after" in swarmctl("stack", "deploy", "shop").out


def test_failure_keeps_its_cause_if_the_task_is_gone():
    client = Mock()
    client.tasks.get.side_effect = NotFoundError("no such task")
    client.cluster.check_health.return_value = api.CheckHealthResponse(
        result={"state": api.RELEASE_STATE_FAILED}, problems=[{"text": "It died.", "task_id": "t"}]
    )
    with pytest.raises(SwarmError, match="It died"):
        wait_until_working(client, api.CheckHealthRequest(stack="shop"))


def test_only_a_failed_build_shows_its_output(managers, swarmctl):
    assert "building" not in swarmctl("stack", "deploy", "shop").out
    Path("main.py").write_text("2")
    managers.failing = "shop-migrate:latest"
    done = swarmctl("stack", "deploy", "shop")
    assert (done.code, done.err.splitlines()[0]) == (1, "building")


def test_leaving_out_a_file_of_the_last_release_warns(managers, cluster, swarmctl):
    Path("live.yaml").write_text("services: {db: {hostname: db}}")
    managers.run("stack", "deploy", "-c", "compose.yaml", "-c", "./live.yaml", "shop")
    assert managers.requests[0].files == ["compose.yaml", "live.yaml"]
    cluster.releases = [api.ReleaseView(release={"number": 3, "files": managers.requests[0].files})]
    assert swarmctl("compose", "-f", "live.yaml", "-f", "compose.yaml", "up", "-d").err == ""
    assert "leaves out live.yaml, which release 3 had" in swarmctl("stack", "deploy", "shop").err


@pytest.mark.parametrize(
    ("keys", "command", "digest"),
    [
        ("", "stack deploy shop", OLD),
        ("", "compose up -d", OLD),
        ("", "stack deploy --resolve-image=always shop", NEW),
        ("deploy: {replicas: 1}", "stack deploy shop", OLD),
        ("pull_policy: missing", "compose up -d", OLD),
        ("pull_policy: daily", "compose up -d", NEW),
        ("pull_policy: always", "compose up -d --pull=missing", OLD),
    ],
)
@pytest.mark.parametrize("tag", ["db:17", "db:latest"])
def test_moved_tag_is_deployed_or_reported(managers, swarmctl, tag, keys, command, digest):
    Path("compose.yaml").write_text(f"services: {{db: {{image: '{tag}', {keys}}}}}")
    managers.run(*command.split())
    managers.digest = NEW
    done = swarmctl(*command.split())
    assert managers.requests[-1].services[0].task.container.image == f"{tag}@{digest}"
    flag = "--pull always" if "compose" in command else "--resolve-image always"
    assert (f"newer version of image {tag}" in done.err and flag in done.err) == (digest == OLD)
