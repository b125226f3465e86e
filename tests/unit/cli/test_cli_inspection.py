"""Tests that `swarmctl inspect` finds any kind of object by name or ID."""

import json

import grpc
import pytest

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.model.stacks.stacks import RUN_LABEL
from tests.support.fakes.rejections import reject, reject_as_missing


@pytest.fixture
def nothing_else(manager_class, monkeypatch):
    """Make the fake manager report no images, secrets or configs."""
    for noun in ("image", "secret", "config"):

        def get(_self, request, context, noun=noun):
            reject_as_missing(context, f"{noun} {request.reference}")

        monkeypatch.setattr(manager_class, f"Get{noun.capitalize()}", get)


def test_inspect_finds_objects_of_several_kinds(nothing_else, manager, cluster, swarmctl) -> None:
    cluster.create(
        api.ServiceSpec(annotations=api.Annotations(name="web"), replicated={"replicas": 1})
    )
    labels = {RUN_LABEL: ""}
    one = api.ServiceSpec(
        annotations=api.Annotations(name="one", labels=labels), replicated={"replicas": 1}
    )
    cluster.create(one)
    task, container = cluster.tasks
    result = swarmctl("inspect", "web", task, "alpha", "one", "Nosuch")
    shown = json.loads(result.out)
    assert [item["ID"] for item in shown] == [next(iter(cluster.services)), task, "m1", container]
    assert (result.code, result.err) == (1, "Error: no such object: Nosuch\n")
    assert swarmctl("inspect", "-f", "{{.NodeID}}", task).out == "m1\n"


def test_inspect_can_be_limited_to_one_type(nothing_else, manager, cluster, swarmctl) -> None:
    cluster.create(api.ServiceSpec(annotations=api.Annotations(name="alpha")))
    assert json.loads(swarmctl("inspect", "--type=node", "alpha").out)[0]["ID"] == "m1"
    missing = swarmctl("inspect", "--type", "container", "alpha")
    assert (missing.code, missing.err) == (1, "Error: no such container: alpha\n")
    wrong = swarmctl("inspect", "--type", "volume", "alpha")
    assert wrong.code == 125
    assert wrong.err.startswith('"volume" is not a valid value for --type: use container, image')


def test_container_commands_also_exist_as_subcommands(
    nothing_else, manager, cluster, swarmctl
) -> None:
    for name, labels in (("one", {RUN_LABEL: ""}), ("web", {})):
        annotations = api.Annotations(name=name, labels=labels)
        cluster.create(api.ServiceSpec(annotations=annotations, replicated={"replicas": 1}))
    for verb in ("ls", "ps", "list"):
        assert swarmctl("container", verb, "-a", "--format", "{{.Names}}").out == "one\n"
    shown = swarmctl("container", "inspect", "one", "web")
    assert [item["ID"] for item in json.loads(shown.out)] == [next(iter(cluster.tasks))]
    assert (shown.code, shown.err) == (1, "Error: no such container: web\n")
    assert "'swarmctl container rm' requires" in swarmctl("container", "rm").err
    later = swarmctl("container", "diff", "one")
    assert later.err == "'swarmctl container diff' is not supported yet\n"


def test_container_state_has_dockers_fields(nothing_else, manager, cluster, swarmctl) -> None:
    annotations = api.Annotations(name="one", labels={RUN_LABEL: ""})
    cluster.create(api.ServiceSpec(annotations=annotations, replicated={"replicas": 1}))
    form = "{{.Name}} {{.State.Status}} {{.State.Running}} {{.State.ExitCode}}"
    assert swarmctl("inspect", "-f", form, "one").out == "/one running true 0\n"
    (task,) = cluster.tasks.values()
    task.status.state, task.status.container.exit_code = api.TASK_STATE_FAILED, 3
    assert swarmctl("inspect", "-f", form, "one").out == "/one exited false 3\n"
    cluster.tasks.clear()
    (spec,) = cluster.specs.values()
    spec.replicated.replicas = 0
    stopped = swarmctl("container", "inspect", "-f", "{{.State.Status}}", "one")
    assert (stopped.out, stopped.err) == ("exited\n", "")


def test_docker_engine_templates_work(nothing_else, manager, cluster, swarmctl) -> None:
    words = "-d --name one -p 8080:80 -v data:/d:ro -e A=1 -l a=b --restart always demo:1 sleep 9"
    made = swarmctl("run", *words.split()).out
    asked = {
        "{{.Id}}": made.strip(),
        "{{.Config.Image}} {{.Config.Cmd}} {{.Config.Env}}": "demo:1 [sleep 9] [A=1]",
        '{{index .Config.Labels "a"}}': "b",
        "{{.HostConfig.RestartPolicy.Name}}": "always",
        "{{range .Mounts}}{{.Name}} {{.Destination}} {{.RW}}{{end}}": "data /d false",
        '{{(index (index .NetworkSettings.Ports "80/tcp") 0).HostPort}}': "8080",
    }
    for form, shown in asked.items():
        assert swarmctl("inspect", "-f", form, "one").out == f"{shown}\n"


@pytest.fixture
def tasks_begin_with_al(manager_class, monkeypatch):
    def several(_self, request, context):
        if not request.reference.startswith("al"):
            reject_as_missing(context, f"task {request.reference}")
        text = f"task {request.reference} is ambiguous (2 matches found based on ID prefix)"
        reject(context, grpc.StatusCode.INVALID_ARGUMENT, text, ErrorKind.AMBIGUOUS)

    monkeypatch.setattr(manager_class, "GetTask", several)


def test_node_name_wins_over_ambiguous_task_prefix(
    nothing_else, tasks_begin_with_al, manager, cluster, swarmctl
) -> None:
    cluster.create(api.ServiceSpec(annotations=api.Annotations(name="web")))
    result = swarmctl("inspect", "alpha", "al", "web")
    assert [item["ID"] for item in json.loads(result.out)] == ["m1", next(iter(cluster.services))]
    assert (result.code, result.err.count("is ambiguous")) == (1, 1)


IMAGE = "0123456789abcdef" * 4


@pytest.fixture
def one_image(nothing_else, manager_class, monkeypatch):
    def get(_self, request, context):
        if request.reference != f"sha256:{IMAGE}":
            reject_as_missing(context, f"image {request.reference}")
        return api.GetImageResponse(image=api.Image(id=request.reference))

    monkeypatch.setattr(manager_class, "GetImage", get)


def test_image_is_found_by_its_full_id(one_image, manager, swarmctl) -> None:
    shown = json.loads(swarmctl("inspect", IMAGE).out)
    assert shown[0]["Descriptor"]["digest"] == f"sha256:{IMAGE}"
