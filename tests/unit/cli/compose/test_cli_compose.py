"""Tests for file selection, service selection and output of `swarmctl compose`."""

import io
import json
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.cli.compose import down as compose_down
from swarm.cli.framework.errors import CliError
from swarm.client import SwarmError
from swarm.client.operations.stacks.stacks import (
    keep_images,
    locate_errors,
    read_project,
    read_stack,
)
from swarm.model.stacks.stacks import IMAGE_LABEL, STACK_LABEL
from tests.support.fakes.rejections import reject_as_in_use

SHOP = """\
name: shop
services:
  web:
    image: web:1
    depends_on: [db]
  db:
    image: db:1
  job:
    image: web:1
    env_file: not-there.env
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text(SHOP)
    return tmp_path


def update_each(manager, request, _context):
    answer, cluster = api.DeployStackResponse(), manager.cluster
    for spec in request.services:
        (row,) = (one for one in cluster.services.values() if one.name == spec.annotations.name)
        row.task_revision += cluster.specs[row.id].task != spec.task
        cluster.specs[row.id] = spec
        cluster.settle(row.id)
        answer.changes.add(table=api.TABLE_SERVICE, name=row.name)
    return answer


@pytest.fixture
def shop(cluster, manager_class, monkeypatch, request, folder):
    """Run a stack with the services web and db, plus one service outside any stack."""
    monkeypatch.setattr(manager_class, "DeployStack", update_each)
    request.getfixturevalue("manager")

    def place(_cluster, service_id):
        cluster.run_all(service_id)
        for task in cluster.tasks.values():
            if task.desired_state == api.TASK_STATE_SHUTDOWN:
                task.status.state = api.TASK_STATE_SHUTDOWN

    cluster.place = place
    for name, stack in (("shop_web", "shop"), ("shop_db", "shop"), ("alone", "")):
        labels = {STACK_LABEL: stack} if stack else {}
        spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels=labels))
        spec.task.container.image = "x"
        spec.replicated.replicas = 1
        cluster.create(spec)
    for service in cluster.services.values():
        cluster.settle(service.id)
    return cluster


def test_config_shows_only_the_requested_parts(folder, swarmctl):
    done = swarmctl("compose", "config", "--format", "json", "web")
    assert sorted(json.loads(done.out)["services"]) == ["db", "web"]
    assert swarmctl("compose", "config", "--services", "db").out == "db\n"
    assert swarmctl("compose", "config", "--images", "web").out == "db:1\nweb:1\n"
    assert swarmctl("compose", "config", "-q", "web").out == ""
    whole = swarmctl("compose", "config")
    assert whole.code == 1
    assert whole.err.startswith("compose.yaml:10: env file not-there.env not found. Create it")


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_config_output_survives_a_round_trip(folder, swarmctl, form):
    text = "name: a\nservices: {web: {image: x, environment: {A: pa$$word, B$C: d}}}\n"
    (folder / "compose.yaml").write_text(text)
    shown = swarmctl("compose", "config", "--format", form).out
    assert "pa$$word" in shown
    (folder / "compose.yaml").write_text(shown)
    again = swarmctl("compose", "config", "--format", form)
    assert (again.out, again.err) == (shown, "")


def test_env_file_can_name_the_compose_files(folder, swarmctl):
    (folder / "compose.yaml").rename(folder / "shop.yaml")
    (folder / "more.yaml").write_text("services: {web: {image: 'web:2'}}\n")
    (folder / ".env").write_text("COMPOSE_FILE=shop.yaml:more.yaml\n")
    assert swarmctl("compose", "config", "--images", "web").out == "db:1\nweb:2\n"


@pytest.mark.parametrize("words", ["compose --env-file {} config", "stack config --env-file {}"])
def test_piped_env_file_is_read_once(folder, swarmctl, words):
    (folder / "compose.yaml").write_text("services: {db: {image: 'db:${TAG:-default}'}}")
    source, sink = os.pipe()
    with os.fdopen(source):
        os.write(sink, b"TAG=piped")
        os.close(sink)
        assert "image: db:piped" in swarmctl(*words.format(f"/dev/fd/{source}").split()).out


def test_only_the_default_env_file_may_be_a_folder(folder, swarmctl):
    (folder / "compose.yaml").write_text("services: {db: {image: db}}")
    (folder / ".env/bin").mkdir(parents=True)
    assert swarmctl("compose", "config", "--images").out == "db\n"
    assert swarmctl("compose", "--env-file", ".env", "config").err == ".env: is a directory\n"


def test_environment_can_name_the_env_files(folder, swarmctl, monkeypatch):
    (folder / "compose.yaml").write_text("services: {web: {image: 'web:$A-$B'}}\n")
    (folder / "a.env").write_text("A=1\nB=1\n")
    (folder / "b.env").write_text("B=2\n")
    monkeypatch.setenv("COMPOSE_ENV_FILES", "a.env,b.env")
    assert swarmctl("compose", "config", "--images").out == "web:1-2\n"
    assert swarmctl("compose", "--env-file", "a.env", "config", "--images").out == "web:1-1\n"


def test_one_flag_of_a_stack_may_name_several_files(folder, swarmctl):
    (folder / "one.yaml").write_text("services: {db: {image: a}}")
    (folder / "more.yaml").write_text("services: {db: {hostname: b}}")
    shown = swarmctl("stack", "config", "-c", "one.yaml,more.yaml")
    assert (shown.out, shown.err) == ("services:\n  db:\n    image: a\n    hostname: b\n", "")
    (folder / "compose.yaml").unlink()
    assert (
        swarmctl("stack", "config").err == "No Compose file in this folder. Choose one with -c.\n"
    )


def test_unknown_service_is_an_error(shop, swarmctl):
    verbs = ("config", "up -d", "build", "ps", "logs", "restart", "stop", "start")
    for verb in map(str.split, verbs):
        done = swarmctl("compose", *verb, "wep")
        assert (done.code, done.out, done.err) == (1, "", "no such service: wep\n")


def test_ps_lists_the_projects_tasks(shop, swarmctl):
    def names(*words):
        done = swarmctl("compose", "ps", "--format", "json", *words)
        return sorted(json.loads(line)["Name"] for line in done.out.splitlines())

    assert names() == ["shop_db.1", "shop_web.1"]
    assert names("web") == ["shop_web.1"]
    assert swarmctl("compose", "ps", "--services").out == "db\nweb\n"


def test_ps_has_the_fields_of_docker_compose(shop, swarmctl):
    fields = "{{.Project}} {{.Service}} {{.State}} [{{.Health}}] {{.ExitCode}} {{.Status}}"
    shown = swarmctl("compose", "ps", "--format", fields, "db").out
    assert shown.startswith("shop db running [] 0 Up ")
    table = swarmctl("compose", "ps", "--format", "table {{.Service}}\t{{.State}}").out
    assert table.split() == ["SERVICE", "STATE", "db", "running", "web", "running"]


def test_ps_lists_a_job_while_it_runs(shop, swarmctl):
    spec = api.ServiceSpec(
        annotations=api.Annotations(name="shop_job", labels={STACK_LABEL: "shop"})
    )
    spec.replicated_job.total_completions = 2
    job = shop.create(spec)
    shop.add_task(job, 1, "m1", api.TASK_STATE_COMPLETE)
    shop.add_task(job, 2, "m1")
    assert swarmctl("compose", "ps", "--format", "{{.Name}}", "job").out == "shop_job.2\n"
    assert len(swarmctl("compose", "ps", "--all", "-q", "job").out.splitlines()) == 2


def test_ps_leaves_out_tasks_on_a_node_that_is_down(shop, swarmctl):
    shop.add_node("w9", "lost")
    shop.nodes["w9"].node.status.state = api.NODE_STATE_DOWN
    shop.add_task(next(iter(shop.services.values())), 7, "w9")
    assert "lost" not in swarmctl("compose", "ps").out
    assert '"its node is down"' in swarmctl("compose", "ps", "--all", "--no-trunc").out


def test_ps_of_unknown_project_lists_nothing(shop, swarmctl):
    done = swarmctl("compose", "-p", "other", "ps", "-q")
    assert (done.code, done.out) == (0, "")


def _specs(cluster):
    return {spec.annotations.name: spec for spec in cluster.specs.values()}


def test_ls_lists_projects(shop, swarmctl):
    assert swarmctl("compose", "ls").out.split() == ["NAME", "STATUS", "shop", "running(2)"]
    assert swarmctl("compose", "ls", "-q", "--filter", "name=other").out == ""
    assert swarmctl("compose", "ls", "-q", "--filter", "name=^sho").out == "shop\n"
    shown = json.loads(swarmctl("compose", "ls", "--format", "json").out)
    assert shown == [{"Name": "shop", "Status": "running(2)"}]
    assert swarmctl("compose", "stop").code == 0
    assert swarmctl("compose", "ls", "-q").out == ""
    assert swarmctl("compose", "ls", "-a", "--format", "{{.Name}} {{.Status}}").out == (
        "shop exited\n"
    )


def test_services_are_stopped_started_scaled_and_restarted(shop, swarmctl):
    def replicas():
        specs = _specs(shop)
        return [specs[name].replicated.replicas for name in ("shop_db", "shop_web", "alone")]

    assert swarmctl("compose", "scale", "web=3").out == "web\n"
    assert replicas() == [1, 3, 1]
    assert swarmctl("compose", "stop").out == "db\nweb\n"
    assert replicas() == [0, 0, 1]
    assert swarmctl("compose", "start", "db").out == "db\n"
    assert replicas() == [1, 0, 1]
    assert swarmctl("compose", "restart", "db").out == "db\n"
    forced = {name: spec.task.force_update for name, spec in _specs(shop).items()}
    assert forced == {"shop_db": 1, "shop_web": 0, "alone": 0}
    assert swarmctl("compose", "stop", "db").code == 0
    assert swarmctl("compose", "start", "web").out == "db\nweb\n"
    assert replicas() == [1, 3, 1]
    done = swarmctl("compose", "-p", "other", "restart")
    assert (done.code, "Project other has no containers to restart." in done.err) == (0, True)
    done = swarmctl("compose", "-p", "other", "start")
    assert (done.code, done.err) == (1, "nothing found in stack: other\n")


@pytest.mark.parametrize("words", ["stop", "stop web", "kill web", "rm -f web", "ps -q web"])
def test_cleaning_up_before_the_first_up_succeeds(folder, manager, swarmctl, words):
    done = swarmctl("compose", *words.split())
    assert (done.code, done.out) == (0, "")
    assert swarmctl("compose", "exec", "web", "ls").err == 'service "web" is not running\n'


@pytest.mark.parametrize("verb", ["restart db", "stop", "start db", "scale db=2"])
def test_files_that_come_from_a_pipe_are_read_once(shop, swarmctl, monkeypatch, verb):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(SHOP.encode())))
    done = swarmctl("compose", "-f", "-", *verb.split())
    assert (done.code, done.err) == (0, "")


def test_restart_starts_stopped_services(shop, swarmctl):
    assert swarmctl("compose", "stop", "db").code == 0
    done = swarmctl("compose", "restart", "db", "web")
    assert (done.out, done.err) == ("db\nweb\n", "")
    specs = [_specs(shop)[name] for name in ("shop_db", "shop_web")]
    assert [(s.replicated.replicas, s.task.force_update) for s in specs] == [(1, 0), (1, 1)]
    swarmctl("compose", "stop", "db")
    Path("compose.yaml").unlink()
    done = swarmctl("compose", "-p", "shop", "restart")
    assert (done.code, done.out, done.err) == (0, "db\nweb\n", "")
    assert _specs(shop)["shop_db"].replicated.replicas == 1


@pytest.mark.parametrize(
    ("restart", "words", "restarted"),
    [("true", "db", "db web"), ("true", "--no-deps db", "db"), ("false", "db", "db")],
)
def test_restart_includes_dependents_that_ask_for_it(shop, swarmctl, restart, words, restarted):
    Path("not-there.env").touch()
    dependency = f"{{db: {{condition: service_started, restart: {restart}}}}}"
    Path("compose.yaml").write_text(SHOP.replace("[db]", dependency))
    assert swarmctl("compose", "restart", *words.split()).out.split() == restarted.split()


@pytest.mark.parametrize("verb", ["stop", "kill", "restart"])
def test_orphan_is_left_alone_unless_it_is_named(shop, swarmctl, verb):
    Path("compose.yaml").write_text("name: shop\nservices: {db: {image: db}}")
    assert swarmctl("compose", verb).out == "db\n"
    assert swarmctl("compose", verb, "web").out == "web\n"


@pytest.mark.parametrize(
    ("flags", "removed"), [("", "service shop_db"), ("--remove-orphans", "stack")]
)
def test_down_removes_orphans_only_on_request(shop, swarmctl, monkeypatch, flags, removed):
    Path("compose.yaml").write_text("name: shop\nservices: {db: {image: db}}")
    monkeypatch.setattr(compose_down, "remove_stack", lambda *_, **__: print("Removing stack"))
    shop.tasks.clear()
    done = swarmctl("compose", "down", *flags.split())
    assert (done.code, done.out) == (0, f"Removing {removed}\n")
    assert ("shop_web, which isn't in the file" in done.err) == (not flags)


def test_down_stops_a_dependent_before_it_removes_anything(shop, swarmctl, monkeypatch):
    _specs(shop)["shop_web"].depends_on.add(service_name="shop_db")

    def print_replicas(*_, **__):
        print([_specs(shop)[name].replicated.replicas for name in ("shop_db", "shop_web")])
        shop.tasks.clear()

    monkeypatch.setattr(compose_down, "remove_stack", print_replicas)
    assert swarmctl("compose", "down").out == "[1, 0]\n"


def test_restart_fails_if_it_waits_for_a_failed_service(shop, swarmctl):
    services = {service.name: service for service in shop.services.values()}
    _specs(shop)["shop_web"].depends_on.add(service_name="shop_db")
    services["shop_web"].held = True
    services["shop_db"].update.state = api.UPDATE_STATE_PAUSED
    done = swarmctl("compose", "restart", "web")
    assert (done.code, "Fix shop_db, and deploy again." in done.err) == (1, True), done


def test_start_gives_a_stopped_job_its_completions(shop, swarmctl):
    job = "{image: db:1, deploy: {mode: replicated-job, replicas: 2}}"
    Path("compose.yaml").write_text(f"name: shop\nservices:\n  db: {job}\n")
    _specs(shop)["shop_db"].replicated_job.total_completions = 0
    shop.tasks.clear()
    # The fake cluster runs no jobs, so don't wait for this one.
    assert swarmctl("compose", "start", "--wait-timeout=1ms", "db").out == "db\n"
    assert _specs(shop)["shop_db"].replicated_job.total_completions == 2


def test_a_global_service_can_not_be_stopped(shop, swarmctl):
    _specs(shop)["shop_web"].global_service.SetInParent()
    done = swarmctl("compose", "stop")
    assert (done.code, done.out) == (1, "db\n")
    assert done.err == "shop_web is global and runs on every node until you remove it.\n"


def test_down_removes_volumes_after_tasks_are_gone(
    folder, cluster, manager_class, monkeypatch, request, swarmctl
):
    """Volumes that other containers still use are reported to the user."""
    volumes = [
        api.Volume(name=name, node_id="m1", hostname="alpha", labels={STACK_LABEL: stack})
        for name, stack in (("shop_rows", "shop"), ("shop_shared", "shop"), ("rows", "other"))
    ]
    tasks, done = [api.TaskView(), api.TaskView()], []

    def list_tasks(*_):
        done.append("looked for tasks")
        cluster.bump(api.Meta())  # This wakes the watch, as the removal of a task does.
        return api.ListTasksResponse(tasks=[tasks.pop()] if tasks else [])

    def remove(_self, request, context):
        name = request.volumes[0].name
        done.append(name)
        # The first attempt fails because the volume's container is still being removed.
        if name == "shop_shared" or done.count(name) == 1:
            in_use = f"remove {name}: volume is in use - [t9]"
            reject_as_in_use(context, in_use)
        return api.RemoveVolumesResponse(removals=[api.VolumeRemoval(name=name, node_id="m1")])

    def remove_stack(*_):
        monkeypatch.setattr("swarm.client.client.Tasks.list", lambda *_, **__: list_tasks().tasks)
        return api.RemoveStackResponse()

    answers = {
        "RemoveStack": remove_stack,
        "ListVolumes": lambda *_: api.ListVolumesResponse(volumes=volumes),
        "RemoveVolumes": remove,
    }
    for method, answer in answers.items():
        monkeypatch.setattr(manager_class, method, answer, raising=False)
    pauses = []
    clock = SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append)
    monkeypatch.setattr("swarm.client.operations.data.volumes.time", clock)
    request.getfixturevalue("shop")
    ended = swarmctl("compose", "-p", "shop", "down", "-v")
    assert ended.out == "Removing volume shop_rows\nRemoving volume shop_shared\n"
    assert (ended.code, ended.err) == (
        1,
        "Error: remove shop_shared: volume is in use - [t9]\n",
    )
    assert done[:6] == [*["looked for tasks"] * 3, *["shop_rows"] * 2, "shop_shared"]


@pytest.mark.parametrize(
    ("words", "removed"),
    [
        ("-f c.yml down", "x_b x_c1 x_db.d"),
        ("-f c.yml down db", "x_b x_db.d"),
        ("down", "x_a x_b x_c1 x_old x_db.d x_gone.d"),
    ],
)
def test_down_deletes_only_the_volumes_of_the_file(
    manager, folder, swarmctl, monkeypatch, words, removed
):
    (folder / "c.yml").write_text(
        "{services: {db: {image: x, volumes: ['a:/a', 'b:/b'], depends_on: [log]}, "
        "log: {image: x, volumes: ['c:/c']}}, "
        "volumes: {a: {external: true, name: x_a}, b: {}, c: {name: 'x_c{{.Task.Slot}}'}}}"
    )
    own, labels = {"owner": {"name": "x", "is_stack": True}}, {"com.docker.stack.namespace": "x"}
    volumes = [api.Volume(name=f"x_{key}", labels=labels, **own) for key in ("a", "b", "c1", "old")]
    volumes += [api.Volume(name=f"{s}.d", service_name=s, **own) for s in ("x_db", "x_gone")]
    volumes.append(api.Volume(name="x_external", **own))
    monkeypatch.setattr(compose_down, "list_volumes", lambda _: (volumes, []))
    for removal in ("remove_stack", "remove_once_free"):
        monkeypatch.setattr(compose_down, removal, lambda *_, **__: None)
    done = swarmctl("compose", "-p", "x", *words.split(), "-v")
    assert (done.code, done.out.replace("Removing volume", "").split()) == (0, removed.split())
    assert ("Keeping volume x_old" in done.err) == words.endswith("yml down")


def test_down_keeps_the_volume_that_a_service_borrows(shop, swarmctl, monkeypatch):
    labels = {"com.docker.stack.namespace": "shop"}
    mounts = _specs(shop)["shop_web"].task.container.mounts
    mounts.add(type=api.MOUNT_TYPE_VOLUME, source="shop_db.d", target="/d", volume_labels=labels)
    volumes = [api.Volume(name=f"{s}.d", service_name=s, labels=labels) for s in _specs(shop)]
    monkeypatch.setattr(compose_down, "list_volumes", lambda _: (volumes, []))
    monkeypatch.setattr(compose_down, "remove_once_free", lambda *_, **__: None)
    shop.tasks.clear()
    done = swarmctl("compose", "-p", "shop", "down", "-v", "web")
    assert "Removing volume shop_web.d" in done.out
    assert "shop_db.d" in {one.name for one in volumes}
    assert "shop_db.d" not in done.out


def test_down_fails_if_tasks_do_not_stop_in_time(shop, swarmctl, monkeypatch):
    _specs(shop)["shop_web"].task.container.stop_grace_period_ns = 0
    monkeypatch.setattr("swarm.client.operations.waiting.convergence.HANG_TIMEOUT_S", 0)
    done = swarmctl("compose", "down", "web")
    assert (done.code, done.out) == (1, "Removing service shop_web\n")
    assert done.err.startswith("Timed out waiting for the containers of shop_web to stop.")


@pytest.mark.parametrize(
    ("words", "removed"),
    [
        ("down", "service shop_web"),
        ("-f - down", "service shop_web"),
        ("down db", "service shop_db"),
        ("--profile data down", "stack"),
        ("-p shop down", "stack"),
    ],
)
def test_down_keeps_services_of_inactive_profiles(shop, swarmctl, monkeypatch, words, removed):
    text = SHOP.replace("image: db:1", "image: db:1\n    profiles: [data]")
    Path("compose.yaml").write_text(text)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    monkeypatch.setattr(compose_down, "remove_stack", lambda *_, **__: print("Removing stack"))
    shop.tasks.clear()
    done = swarmctl("compose", *words.split())
    assert (done.code, done.out) == (0, f"Removing {removed}\n")
    assert ("Keeping service shop_db" in done.err) == (removed == "service shop_web")


@pytest.mark.parametrize("words", ["down", "down -v", "down -v web", "rm -fsv", "stop", "kill"])
@pytest.mark.parametrize("line", ["imagine: db:1", "image: ${IMAGE:?}"])
def test_file_that_doesnt_load_stops_the_command(shop, manager, swarmctl, words, line):
    Path("compose.yaml").write_text(SHOP.replace("image: db:1", line))
    done = swarmctl("compose", *words.split())
    assert (done.code, done.out) == (1, "")
    assert done.err.startswith("compose.yaml:")
    assert all(call.startswith(("List", "Get", "Info")) for call in manager.calls)


def test_down_without_a_file_deletes_no_volume(shop, swarmctl, monkeypatch):
    Path("compose.yaml").unlink()
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "shop")
    monkeypatch.setattr(compose_down, "remove_stack", lambda *_, **__: print("Removing stack"))
    shop.tasks.clear()
    for words in ("down -v", "-p shop -f missing.yml down -v"):
        done = swarmctl("compose", *words.split())
        assert (done.code, done.out) == (1, "")
    assert swarmctl("compose", "down").out == "Removing stack\n"


@pytest.mark.parametrize("words", ["down -v --remove-orphans", "-p shop down -v"])
def test_orphan_keeps_its_anonymous_volume(shop, swarmctl, monkeypatch, words):
    Path("compose.yaml").write_text("{name: shop, services: {web: {image: web}}}")
    owner = {"name": "shop", "is_stack": True}
    volumes = [api.Volume(name=f"{s}.d", service_name=s, owner=owner) for s in _specs(shop)]
    monkeypatch.setattr(compose_down, "list_volumes", lambda _: (volumes, []))
    for removal in ("remove_stack", "remove_once_free"):
        monkeypatch.setattr(compose_down, removal, lambda *_, **__: None)
    shop.tasks.clear()
    done = swarmctl("compose", *words.split())
    assert "Removing volume shop_web.d" in done.out
    assert ("Removing volume shop_db.d" in done.out) == words.startswith("-p")


def test_only_changed_images_are_resolved_again(folder):
    (folder / "compose.yaml").write_text(
        "services: {web: {image: 'web:1'}, db: {image: 'db:2'}, new: {image: x}, own: {build: .}}\n"
    )
    stack = read_stack(read_project(["compose.yaml"], {}), "shop")
    running = [
        api.ServiceView(
            service=api.Service(name=f"shop_{name}"),
            spec=api.ServiceSpec(
                annotations=api.Annotations(labels={IMAGE_LABEL: image}),
                task=api.TaskSpec(container=api.ContainerSpec(image=f"{image}@sha256:1")),
            ),
        )
        for name, image in (("web", "web:1"), ("db", "db:1"), ("own", "shop-own"))
    ]
    keep_images(stack, running)
    images = {spec.annotations.name: spec.task.container.image for spec in stack.services}
    assert images == {
        "shop_web": "web:1@sha256:1",
        "shop_db": "db:2",
        "shop_new": "x",
        "shop_own": "shop-own",
    }


def test_invalid_resolve_image_value_is_rejected(folder, swarmctl):
    done = swarmctl("stack", "deploy", "-c", "compose.yaml", "--resolve-image", "often", "shop")
    assert (done.code, done.err) == (1, "Invalid option often for flag --resolve-image\n")


def error_about(subject: str, text: str) -> SwarmError:
    error = SwarmError.with_prefix(f"{subject}: {text}")
    error.subject = subject
    return error


def test_manager_error_gets_its_file_and_line(folder):
    text = "services: {web: {image: x}}\nsecrets:\n  key: {external: true}\n"
    (folder / "parts.yaml").write_text(text)
    parts = read_stack(read_project(["parts.yaml"], {}), "shop")
    with pytest.raises(SwarmError) as refused, locate_errors(parts):
        raise error_about("secret key", "it is too large")
    assert refused.value.message == "parts.yaml:3: secret key: it is too large"
    stack = read_stack(read_project(["compose.yaml"], {}, services=["web"]), "shop")
    with pytest.raises(SwarmError) as refused, locate_errors(stack):
        raise error_about("service shop_web", "invalid cpu limit")
    assert refused.value.message == "compose.yaml:3: service shop_web: invalid cpu limit"
    with pytest.raises(SwarmError) as refused, locate_errors(stack):
        raise error_about("service other", "no")
    assert refused.value.message == "Error: service other: no"


@pytest.mark.parametrize("wish", ["web", "web=", "web=-1", "web=²", "web=9999999999"])
def test_invalid_scale_is_rejected(folder, manager, swarmctl, wish):
    done = swarmctl("compose", "up", "-d", "--scale", wish, "web")
    assert (done.code, done.err) == (1, f"Invalid scale {wish}. Write SERVICE=NUM.\n")


def test_pull_asks_for_each_image_once(folder, manager, swarmctl, monkeypatch):
    asked = []

    def pull_image(_session, image, *, quiet):
        asked.append((image, quiet))
        if image == "web:1":
            raise CliError("web:1 is nowhere")

    monkeypatch.setattr("swarm.cli.compose.images.pull_image", pull_image)
    (folder / "not-there.env").write_text("")
    done = swarmctl("compose", "pull", "-q")
    assert (done.code, done.err) == (1, "web:1 is nowhere\n")
    assert asked == [("db:1", True), ("web:1", True)]
    asked.clear()
    assert swarmctl("compose", "pull", "--ignore-pull-failures", "web").code == 0
    assert asked == [("web:1", False)], "not what it depends on"


def test_port_and_version(shop, swarmctl):
    shop.services["svc0000000000000000000000"].ports.add(target_port=80, published_port=8080)
    assert swarmctl("compose", "port", "web", "80").out == "0.0.0.0:8080\n"
    assert swarmctl("compose", "ps", "--format", "{{.Ports}}").out == "\n0.0.0.0:8080->80/tcp\n"
    assert json.loads(swarmctl("compose", "ps", "--format", "json", "web").out)["Publishers"] == [
        {"URL": "0.0.0.0", "TargetPort": 80, "PublishedPort": 8080, "Protocol": "tcp"}
    ]
    assert swarmctl("compose", "port", "web", "81").err == "no port 81/tcp for shop_web\n"
    assert swarmctl("compose", "version", "--short").out[0].isdigit()


@pytest.mark.parametrize(
    ("words", "flag"),
    [
        (("--dry-run", "up"), "--dry-run"),
        (("--parallel=3", "ps"), "--parallel"),
        (("build", "--push"), "--push"),
        (("logs", "--index=1"), "--index"),
        (("up", "--menu"), "--menu"),
        (("config", "-o", "x"), "-o"),
    ],
)
def test_unsupported_compose_flags_are_reported(folder, swarmctl, words, flag):
    done = swarmctl("compose", *words)
    assert (done.code, done.err) == (125, f"{flag} is not supported yet\n")


def test_logs_without_colours_and_prefixes(shop, swarmctl):
    shop.log_answers = [api.ServiceLogsResponse(lines=[api.LogLine(task_id="a", data=b"hello")])]
    done = swarmctl("compose", "logs", "--no-color", "--no-log-prefix", "web")
    assert (done.out, done.err) == ("hello\n", "")


@pytest.mark.parametrize(
    "words",
    [
        *(("stack", verb, "") for verb in ("ps", "services", "logs")),
        ("stack", "diff", "-c", "one.yaml", ""),
        ("compose", "-p", "", "down"),
        ("service", "ls", "-q", "--filter", "name="),
    ],
)
def test_empty_name_matches_nothing(shop, folder, swarmctl, words):
    (folder / "one.yaml").write_text("services: {db: {image: a}}")
    done = swarmctl(*words)
    assert (bool(done.code), done.out, len(shop.services)) == (True, "", 3)
    assert "empty" in done.err or 'invalid stack name ""' in done.err
