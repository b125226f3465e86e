"""`stack deploy` and `compose up` are one deployment, and it prints little."""

import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.client import NotFoundError, SwarmError
from swarm.client.operations.waiting.health import wait_until_working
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
VERDICT = ["shop: release 12 runs.", "  Last backup: never."]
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
        self.advice, self.recorded, self.backup_level = (), 0, api.VERDICT_LEVEL_WEAK

    def CheckHealth(self, _request, _context):
        first = {"topic": "shop", "text": "release 12 runs."}
        backup = {"topic": "Last backup", "text": "never.", "level": self.backup_level}
        releases = self.fake.releases
        return api.CheckHealthResponse(result=SUCCEEDED, verdict=[first, backup], releases=releases)

    def RecordAdvice(self, request, _context):
        self.recorded += 1
        for view in self.fake.releases[-1:]:
            view.release.ClearField("advice")
            view.release.advice.extend(request.advice)
        return api.RecordAdviceResponse()

    def RollbackStack(self, _request, _context):
        return api.RollbackStackResponse(advice=self.advice)

    def ResolveImages(self, request, _context):
        image_by_name = {
            s.annotations.name: s.task.container.image for s in self.fake.specs.values()
        }
        response = api.ResolveImagesResponse()
        for query in request.queries:
            found = response.images.add(digest=self.digest)
            tag, _, digest = image_by_name.get(query.service_name, "").partition("@")
            if query.stack and tag == query.reference and digest:
                found.kept.reference, found.kept_digests[:] = f"{tag}@{digest}", [digest]
        yield response

    def ListVolumes(self, _request, _context):
        return api.ListVolumesResponse()

    def DeployStack(self, request, _context):
        if request.plan:
            return api.DeployStackResponse()
        self.requests.append(request)
        answer, fake = api.DeployStackResponse(advice=self.advice), self.fake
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
    for name in ("NODE", "STACK", "FILE_SERVER", "DOMAIN", "LOG_URL"):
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
    Path("main.py").write_text("2")
    done = swarmctl(*command.split())
    assert (done.code, done.err) == (0, "")
    assert done.out.splitlines() == [
        "Building image shop-migrate:latest",
        "Updating services shop_migrate, shop_web",
        *VERDICT,
    ]
    again = swarmctl(*command.split()).out
    assert again.splitlines() == ["shop: nothing has changed", *VERDICT]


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


def test_log_names_the_service_that_takes_long(managers, cluster, swarmctl, monkeypatch):
    monkeypatch.setattr("swarm.cli.output.long_waits._FIRST_LINE_S", 0)
    cluster.place = lambda *args: finish_migrations(*args, api.TASK_STATE_RUNNING)
    done = swarmctl("stack", "deploy", "--wait-timeout", "1ms", "shop")
    assert "shop_migrate: 0 of 1 completed (0s so far)\n" in done.out


def test_failure_ends_with_the_verdict(managers, cluster, swarmctl):
    cluster.place = lambda *args: finish_migrations(*args, api.TASK_STATE_FAILED)
    done = swarmctl("stack", "deploy", "shop")
    assert (done.code, done.err.splitlines()[-2:]) == (1, VERDICT)
    assert "Service shop_migrate: a task ended" in done.err
    assert "shop_migrate: " not in done.out


def test_quiet_deployment_prints_only_what_is_bad(managers, swarmctl):
    assert swarmctl("stack", "deploy", "-q", "shop").err == ""
    managers.backup_level = api.VERDICT_LEVEL_BAD
    done = swarmctl("stack", "deploy", "-q", "shop")
    assert (done.code, done.out, done.err) == (0, "", "warning: Last backup: never.\n")


def test_advice_is_printed_when_it_is_new(managers, cluster, swarmctl):
    def deploy(text: str, *advice: str) -> list[str]:
        Path("compose.yaml").write_text(text)
        managers.advice = advice
        return swarmctl("stack", "deploy", "shop").err.splitlines()

    cluster.releases = [api.ReleaseView(release={"number": 1})]
    one, two = (f"\n  {name}: {{image: db, uts: host}}" for name in ("one", "two"))
    note, port = deploy(f"services:{one}", "A port is open.")
    assert (note.startswith("compose.yaml:2: "), port) == (True, "warning: A port is open.")
    assert deploy(f"# The lines move.\nservices:{one}", "A port is open.") == []
    explained = swarmctl("explain", "stack", "shop").out
    assert f"Advice\n  {note.replace(':2:', ':3:')}\n  A port is open." in explained
    assert deploy(f"services:{one}{two}") == [note.replace(":2:", ":2,3:")]
    assert "A port is open." not in swarmctl("explain", "stack", "shop").out
    assert deploy(f"services:{one}{two}", "A port is open.") == [port]
    recorded = managers.recorded
    assert (deploy(f"services:{one}{two}", "A port is open."), managers.recorded) == ([], recorded)


def test_rollback_keeps_the_advice_about_the_files(managers, cluster, swarmctl):
    stored = [{"text": "Old."}, {"text": "Over."}, {"text": "File.", "place": "compose.yaml:1"}]
    cluster.releases = [api.ReleaseView(release={"advice": stored})]
    managers.advice = ["Old.", "New."]
    assert swarmctl("stack", "rollback", "shop").err == "warning: New.\n"
    assert [one.text for one in cluster.releases[0].release.advice] == ["File.", "Old.", "New."]


def test_failed_lookup_of_a_tag_warns_each_time(managers, cluster, swarmctl, monkeypatch):
    monkeypatch.setattr(
        "swarm.client.operations.stacks.stacks.pin_newest", lambda *_: ["No digest."]
    )
    cluster.releases = [api.ReleaseView(release={"number": 1})]
    for _ in range(2):
        assert swarmctl("stack", "deploy", "shop").err == "warning: No digest.\n"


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
