"""What `compose up` and `compose run` deploy, and when they end."""

import base64
import json
from pathlib import Path

import pytest

from swarm import api

SHOP = """\
name: shop
services:
  web: {image: a.example/web, depends_on: [db], ports: ["80:80"], command: serve, restart: "no"}
  db: {image: db, restart: "no"}
"""


@pytest.fixture
def deployed(tmp_path, cluster, manager_class, monkeypatch, request):
    """Let the fake manager deploy stacks, and return the list of its requests."""
    requests = []

    def deploy(_self, deployment, _context):
        if deployment.plan:
            return api.DeployStackResponse()
        requests.append(deployment)
        ids = {service.name: service.id for service in cluster.services.values()}
        for spec in deployment.services:
            if spec.annotations.name not in ids:
                cluster.create(spec)
            elif cluster.specs[service_id := ids[spec.annotations.name]].task != spec.task:
                cluster.specs[service_id] = spec
                cluster.services[service_id].task_revision += 1
                cluster.settle(service_id)
        return api.DeployStackResponse()

    monkeypatch.setattr(manager_class, "DeployStack", deploy)
    monkeypatch.setattr(manager_class, "ListVolumes", lambda *_: api.ListVolumesResponse())
    request.getfixturevalue("manager")
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text(SHOP)
    return requests


def end_new_tasks(cluster, name, code, **status):
    """Let each new task of a service end immediately, without an exit code for None."""

    def place(_cluster, service_id):
        cluster.run_all(service_id)
        task = [*cluster.tasks.values()][-1]
        if task.service_name == name:
            state = api.TASK_STATE_COMPLETE if code == 0 else api.TASK_STATE_FAILED
            task.status.CopyFrom(
                api.TaskStatus(state=state, container={"exit_code": code}, **status)
            )
            task.desired_state = api.TASK_STATE_SHUTDOWN

    cluster.place = place


def forced(deployment):
    return {spec.annotations.name: spec.task.force_update for spec in deployment.services}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", {"shop_db": 0, "shop_web": 0}),
        ("--force-recreate", {"shop_db": 1, "shop_web": 1}),
        ("--force-recreate web", {"shop_db": 0, "shop_web": 1}),
        ("-V web", {"shop_db": 0, "shop_web": 1}),
        ("--always-recreate-deps web", {"shop_db": 1, "shop_web": 0}),
        ("--no-deps web", {"shop_web": 0}),
    ],
)
def test_up_recreates_only_requested_services(deployed, swarmctl, words, expected):
    assert swarmctl("compose", "up", "-d").code == 0
    assert swarmctl("compose", "up", "-d", *words.split()).code == 0
    assert forced(deployed[-1]) == expected
    assert bool(deployed[-1].services[-1].depends_on) == ("--no-deps" not in words)


def test_up_suggests_a_project_name_that_fits(deployed, swarmctl):
    done = swarmctl("compose", "-p", "a" * 54 + "-long", "up", "-d")
    assert (done.code, deployed) == (1, [])
    assert f"`-p {'a' * 54}`" in done.err
    assert swarmctl("compose", "-p", "a" * 55, "up", "-d").code == 0


@pytest.mark.parametrize(
    ("service", "command", "count"),
    [
        ("db", "compose up -d", 0),
        ("db", "stack deploy shop", 0),
        ("db", "compose up -d db", 1),
        ("db", "compose up db", 1),
        ("web", "stack deploy -d shop", 1),
    ],
)
def test_finished_service_runs_again_if_named_or_a_server(
    deployed, cluster, swarmctl, service, command, count
):
    end_new_tasks(cluster, f"shop_{service}", 0)
    assert [swarmctl(*command.split()).code for _ in range(2)] == [0, 0]
    assert [forced(one)[f"shop_{service}"] for one in deployed] == [0, count]


@pytest.mark.parametrize("verb", ["ps", "stop"])
def test_no_recreate_only_starts_and_scales(deployed, swarmctl, verb):
    swarmctl("compose", "up", "-d")
    swarmctl("compose", verb)
    Path("compose.yaml").write_text(SHOP.replace("image: db", "image: other"))
    swarmctl("compose", "up", "-d", "--no-recreate", "--scale", "db=2", "--wait-timeout", "1ms")
    database = deployed[-1].services[0]
    assert (database.task.container.image, database.replicated.replicas) == ("db", 2)


@pytest.mark.parametrize(
    ("words", "is_lost", "renewed"),
    [("web", False, "web"), ("", False, "db web"), ("--plan", False, ""), ("", True, "")],
)
def test_renewal_keeps_the_data_of_anonymous_volumes(
    deployed, swarmctl, monkeypatch, words, is_lost, renewed
):
    owners = {"db": "shop_db", "web": "shop_web", "named": "", "foreign": "blog_web"}
    volumes = [api.Volume(name=k, service_name=v, is_lost=is_lost) for k, v in owners.items()]
    answer, emptied = api.ListVolumesResponse(volumes=volumes), []

    def renew(_self, place, *, dry_run=False):
        emptied.extend(() if dry_run else [place.name])
        return f"{place.name}-old1"

    monkeypatch.setattr("swarm.client.client.Volumes.list", lambda _: answer)
    monkeypatch.delattr("swarm.client.client.Volumes.remove")
    monkeypatch.setattr("swarm.client.client.Volumes.renew", renew)
    done = swarmctl("compose", "up", "-d", "-V", *words.split())
    assert emptied == renewed.split()
    assert ("`swarmctl volume rm web-old1`" in done.out) == bool(renewed)
    assert ("can't be renewed" in done.err) == is_lost
    assert ("The volume db starts empty" in done.out) == (words == "--plan")


def test_services_of_inactive_profiles_are_no_orphans(deployed, swarmctl):
    Path("compose.yaml").write_text(SHOP + "  debug: {image: debug, profiles: [tools]}\n")
    assert swarmctl("compose", "up", "-d", "--remove-orphans").code == 0
    assert (deployed[-1].prune, deployed[-1].unselected_services) == (True, ["debug"])


def test_create_starts_nothing_and_stops_nothing(deployed, swarmctl):
    swarmctl("compose", "up", "-d", "db")
    assert swarmctl("compose", "create").code == 0
    assert [spec.replicated.replicas for spec in deployed[-1].services] == [1, 0]


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("", 0),
        ("-d", 1),
        ("--wait", 1),
        ("--abort-on-container-failure", 3),
        ("--exit-code-from web", 3),
    ],
)
def test_exit_code_of_up_if_a_container_fails(deployed, cluster, swarmctl, words, code):
    end_new_tasks(cluster, "shop_web", 3)
    cluster.log_answers = [
        api.ServiceLogsResponse(lines=[{"task_id": "task" + "0" * 21, "data": b"oops"}])
    ]
    done = swarmctl("compose", "up", "--no-deps", *words.split(), "web")
    assert done.code == code
    if words in ("-d", "--wait"):
        assert "a task ended and won't be restarted" in done.err
    else:
        assert done.out == "web-1  | oops\nweb-1 exited with code 3\n"


@pytest.mark.parametrize(
    ("health", "was_healthy", "codes", "said", "remark"),
    [
        ("healthy", True, [0, 0], "", "(healthy)"),
        ("unhealthy", False, [0, 1], "runs, but fails its health check", "(unhealthy)"),
        ("unhealthy", True, [1, 1], "runs, but fails its health check", "(unhealthy)"),
        ("starting", False, [1, 1], "waits for its health check", "(health: starting)"),
    ],
)
def test_only_up_wait_needs_a_check_that_has_never_passed(
    deployed, cluster, swarmctl, health, was_healthy, codes, said, remark
):
    def place(_cluster, service_id):
        cluster.run_all(service_id)
        container = [*cluster.tasks.values()][-1].status.container
        container.health, container.was_healthy = health, was_healthy

    cluster.place = place
    for flag, code in zip(("-d", "--wait"), codes, strict=True):
        done = swarmctl("compose", "up", "-q", flag, "--wait-timeout", "1ms", "db")
        assert (done.code, said in done.err) == (code, True), done
    assert f" ago {remark}" in swarmctl("compose", "ps").out


@pytest.mark.parametrize("words", ["", "-d"])
def test_up_ends_if_a_container_can_not_start(deployed, cluster, swarmctl, words):
    end_new_tasks(cluster, "shop_db", None, err="No such image: db")
    done = swarmctl("compose", "up", *words.split())
    assert done.code == 1
    assert "Service shop_db: a task ended and won't be restarted (No such image: db)" in done.err


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("--detach", 0, ""),
        ("", 1, "Service shop_web: a task ended"),
        ("--detach=false", 1, "Service shop_web: a task ended and won't be restarted (exit 3)"),
        ("--wait-timeout 1m", 1, "Service shop_web: a task ended"),
    ],
)
def test_stack_deploy_notices_a_later_failure(deployed, cluster, swarmctl, words, code, said):
    """The database never starts, and comes first."""

    def place(_cluster, service_id):
        if (service := cluster.services[service_id]).name == "shop_web":
            failed, shutdown = api.TASK_STATE_FAILED, api.TASK_STATE_SHUTDOWN
            cluster.add_task(service, 1, "m1", failed, shutdown, err="exit 3")

    cluster.place = place
    Path("compose.yaml").write_text("services: {db: {image: db}, web: {image: a, restart: 'no'}}")
    done = swarmctl("stack", "deploy", "-c", "compose.yaml", *words.split(), "shop")
    assert (done.code, said in done.err) == (code, True), done


def test_wait_timeout_names_the_service_that_is_missing(deployed, cluster, swarmctl):
    cluster.place = lambda *_: None
    done = swarmctl("compose", "up", "--wait", "--wait-timeout", "10ms")
    assert done.code == 1
    assert done.err.startswith("Service shop_db is not ready after 10ms")


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("up -d --exit-code-from web", "--detach and --exit-code-from are incompatible"),
        ("up --build --no-build", "--build and --no-build are incompatible"),
        ("up --exit-code-from wep", "no such service: wep"),
        ("run -P -p 81:80 web", "--service-ports and --publish are incompatible"),
        ("run --name shop_db web", "The name shop_db is already in use."),
    ],
)
def test_bad_request_deploys_nothing(deployed, swarmctl, words, error):
    done = swarmctl("compose", *words.split())
    assert (done.code, done.err[: len(error)], deployed) == (1, error, [])


@pytest.mark.parametrize(
    ("port", "is_refused"),
    [
        ("81:80", True),
        ("81:82", False),
        ("127.0.0.1:81:80", False),
        ("published=81,target=80,open=true", False),
    ],
)
def test_run_opens_no_way_past_a_protection(deployed, swarmctl, port, is_refused):
    domain = "x-domains: [{name: a.example, port: 80, allow: [192.0.2.7]}]"
    Path("compose.yaml").write_text(SHOP.replace('ports: ["80:80"]', domain))
    done = swarmctl("compose", "run", "-d", "-p", port, "web")
    assert ("skips the protection of the domain a.example" in done.err) == is_refused
    assert (done.code, bool(deployed)) == (is_refused, not is_refused)


def test_up_sends_a_login_only_on_request(deployed, tmp_path, swarmctl, monkeypatch):
    pair = base64.b64encode(b"me:secret").decode()
    Path("config.json").write_text(json.dumps({"auths": {"a.example": {"auth": pair}}}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    words = "--ansi never --progress plain up -d -y --quiet-pull --no-color --timestamps"
    assert swarmctl("compose", *words.split()).code == 0
    assert swarmctl("compose", "up", "-d", "--with-registry-auth").code == 0
    assert [sorted(one.registry_auths) for one in deployed] == [[], ["shop_web"]]


@pytest.mark.parametrize(
    ("words", "command", "ports", "aliases"),
    [
        ("web", ["", "serve"], [], []),
        ("-P --use-aliases web migrate -d", ["", "migrate -d"], [80], ["web"]),
        ("-p 81:80 --entrypoint sh web", ["sh", ""], [81], []),
        ("--entrypoint= web ls", ["ls", ""], [], []),
    ],
)
def test_run_deploys_a_copy_of_the_service(deployed, swarmctl, words, command, ports, aliases):
    done = swarmctl("compose", "run", "-d", *words.split())
    database, once = deployed[0].services
    assert (database.annotations.name, done.out) == ("shop_db", f"{once.annotations.name}\n")
    container = once.task.container
    assert [" ".join(container.command), " ".join(container.args)] == command
    assert [port.published_port for port in once.endpoint.ports] == ports
    assert once.task.networks[0].aliases == aliases
    assert container.health_check.test == ["NONE"]
    assert swarmctl("compose", "ps", "--services").out == "db\n"


@pytest.mark.parametrize("command", ["compose up -d", "stack deploy -c compose.yaml shop"])
def test_develop_section_is_ignored(deployed, swarmctl, command):
    Path("compose.yaml").write_text(
        "name: shop\nservices: {db: {image: db, develop: {watch: [{path: ., action: rebuild}]}}}"
    )
    done = swarmctl(*command.split())
    assert (done.code, len(deployed), "develop" in done.err) == (0, 1, False), done


@pytest.mark.parametrize("words", ["watch", "up --watch"])
def test_watch_is_not_supported(deployed, swarmctl, words):
    done = swarmctl("compose", *words.split())
    assert (done.code, deployed, "is not supported" in done.err) == (125, [], True), done


@pytest.mark.parametrize("command", ["compose up -d", "stack deploy -c compose.yaml shop"])
def test_pull_policy_never_needs_a_stored_image(deployed, swarmctl, monkeypatch, command):
    monkeypatch.setattr("swarm.client.operations.stacks.stacks.find_image", lambda *_: None)
    Path("compose.yaml").write_text("name: shop\nservices: {db: {image: db, pull_policy: never}}")
    done = swarmctl(*command.split())
    assert (done.code, deployed) == (1, [])
    assert "the cluster doesn't store db" in done.err
