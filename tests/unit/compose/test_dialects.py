"""The same file as `docker compose` and as `docker stack deploy` read it.

The expected words and values are those of `docker compose config` and `docker stack config`,
except where these garble a value.
"""

import pytest

from swarm import api
from swarm.compose.command_words import split_command
from swarm.compose.dialect import Dialect
from swarm.model.services.containers import compose_container_name, resolves_to_itself
from swarm.model.services.placeholders import expand_container

ANY, ON_FAILURE, NONE = (
    api.RESTART_CONDITION_ANY,
    api.RESTART_CONDITION_ON_FAILURE,
    api.RESTART_CONDITION_NONE,
)


def read_both(files, keys, others=""):
    specs = []
    for files.dialect in (Dialect.COMPOSE, Dialect.STACK):
        specs.append(files.spec(f"services:\n  web: {{image: x, {keys}}}\n  {others}"))
    return specs


@pytest.mark.parametrize(
    ("text", "compose", "stack"),
    [
        (r'sh -c "x=5; echo \${x}"', ["sh", "-c", "x=5; echo ${x}"], None),
        (r"""a\ b '\$c' "" "\"d\\"e""", ["a b", r"\$c", "", '"d\\e'], None),
        (r'"a\n\t\q" b\nc', ["a\n\t\\q", "b\nc"], [r"a\n\t\q", "bnc"]),
        ('a \\\n  b\\\nc "d\\\ne"', ["a", "bc", "de"], None),
        ("a#b # c\nd", ["a#b", "#", "c", "d"], ["a#b", "d"]),
        ("$(date +%s) `a b`", ["$(date +%s)", "`a b`"], ["$(date", "+%s)", "`a", "b`"]),
        ("a && b", ["a"], ["a", "&&", "b"]),
        ("a 2>&1", ["a"], ["a", "2>&1"]),
        ("a --x=1;2", ["a", "--x=1"], ["a", "--x=1;2"]),
    ],
)
def test_command_is_split_as_docker_splits_it(text, compose, stack):
    assert split_command(text, Dialect.COMPOSE)[0] == compose
    assert split_command(text, Dialect.STACK)[0] == (stack or compose)


def test_command_that_ends_at_an_operator_gets_a_note(files):
    (note,) = files.stack("services: {web: {image: x, command: a 2> log}}").notes
    assert note.text == "command ends at >, because no shell runs it. Use sh -c."


@pytest.mark.parametrize("empty", ["[]", "''", "['']"])
def test_empty_entrypoint_lets_the_command_run_by_itself(files, empty):
    stack = files.stack(f"services: {{web: {{image: x, entrypoint: {empty}, command: a b}}}}")
    container = stack.services[0].task.container
    assert (container.command, container.args, stack.notes) == (["a", "b"], [], [])


@pytest.mark.parametrize(
    ("written", "compose", "stack"),
    [
        ("${HASH:-$2y$05$abc}", "$2y$05", "$2y$05$abc"),
        ("${HASH-a$$b}", "a$b", "a$$b"),
        ("${HASH:-${SET}}", "1", "1"),
        ("app:${SET:-${VERSION}}", "app:1", "app:1"),
        ("${HASH:-$SET${NONE:-$SET-${SET}}$}", "11-1$", "$SET$SET-1$"),
        ("${HASH:-$${SET}}", "${SET}", "${SET}"),
        ("${SET:+$SET}", "1", "1"),
        ("${SET:-$abc}-$SET-$$", "1-1-$", "1-1-$"),
    ],
)
def test_bare_dollar_in_a_default_is_text_in_stack_files(files, written, compose, stack):
    files.environment["SET"] = "1"
    specs = read_both(files, f"environment: {{A: '{written}'}}")
    assert [spec.task.container.env[0] for spec in specs] == [f"A={compose}", f"A={stack}"]


@pytest.mark.parametrize(
    ("keys", "compose", "stack"),
    [
        ("", NONE, ANY),
        ("deploy: {replicas: 2}", NONE, ANY),
        ("restart: always", ANY, ANY),
        ("deploy: {restart_policy: {condition: on-failure}}", ON_FAILURE, ON_FAILURE),
        ("deploy: {mode: global}", ANY, ANY),
        ("healthcheck: {test: 'true'}", NONE, ANY),
        ("deploy: {update_config: {order: start-first}}", ON_FAILURE, ANY),
    ],
)
def test_default_restart_policy_depends_on_the_verb(files, keys, compose, stack):
    assert [spec.task.restart.condition for spec in read_both(files, keys)] == [compose, stack]


@pytest.mark.parametrize(
    ("keys", "in_compose"),
    [
        ("", True),
        ("healthcheck: {test: 'false'}, deploy: {replicas: 2}", True),
        ("deploy: {update_config: {order: start-first}}", False),
    ],
)
def test_health_is_advisory_only_in_compose(files, keys, in_compose):
    specs = read_both(files, keys)
    assert [spec.task.container.health_is_advisory for spec in specs] == [in_compose, False]


@pytest.mark.parametrize(
    ("keys", "waits_in_stack"),
    [
        ("depends_on: [db]", False),
        ("links: [db]", False),
        ("depends_on: {db: {condition: service_healthy}}", True),
        ("depends_on: {db: {condition: service_completed_successfully}}", True),
    ],
)
def test_stack_waits_only_for_explicit_conditions(files, keys, waits_in_stack):
    specs = read_both(files, keys, "db: {image: x}")
    assert [bool(spec.depends_on) for spec in specs] == [True, waits_in_stack]


@pytest.mark.parametrize("keys", ["", "deploy: {update_config: {order: start-first}}"])
def test_awaited_service_of_a_stack_is_tried_again(files, keys):
    other = "db: {image: x, depends_on: {web: {condition: service_completed_successfully}}}"
    specs = read_both(files, keys, other)
    assert [spec.task.restart.condition for spec in specs] == [NONE, ON_FAILURE]


def test_stack_file_may_depend_on_itself_or_on_nothing(files):
    files.dialect = Dialect.STACK
    (note,) = files.stack("services: {web: {image: x, depends_on: [web, gone]}}").notes
    assert note.text.startswith("depends_on sets no start order")


def test_container_name_and_hostname_are_aliases(files):
    specs = read_both(files, "container_name: www, hostname: www.example")
    aliases = [spec.task.networks[0].aliases for spec in specs]
    assert aliases == [["web", "www", "www.example"], ["web", "www"]]
    assert read_both(files, "hostname: '{{.Node.ID}}'")[0].task.networks[0].aliases == ["web"]


@pytest.mark.parametrize(
    ("written", "seen"),
    [
        ("{{ ti.dag_id }}/{{.Name}}", "{{ ti.dag_id }}/{{.Name}}"),
        ("{{range .}}{{.Message}}{{end}}", "{{range .}}{{.Message}}{{end}}"),
        ('{{"{{"}} .Name }}', "{{ .Name }}"),
        ("{{with .Task}}{{.Slot}}{{end}}", "2"),
        ('{"a":{{"b":1}}}', '{"a":{{"b":1}}}'),
        ("n{{ .Task.Slot }}", "n2"),
    ],
)
def test_compose_expands_only_swarms_placeholders(files, written, seen):
    compose, stack = read_both(files, f"environment: {{A: '{written}'}}")
    expand_container(compose.task.container, {"Task": {"Slot": "2"}})
    assert compose.task.container.env == [f"A={seen}"]
    assert stack.task.container.env == [f"A={written}"]


def test_only_compose_resolves_own_names_to_the_container(files):
    assert list(map(resolves_to_itself, read_both(files, ""))) == [True, False]


@pytest.mark.parametrize(
    ("keys", "name"),
    [("", "s-web-2"), ("container_name: www", ""), ("deploy: {mode: global}", "")],
)
def test_only_compose_gives_replicas_numbered_names(files, keys, name):
    assert [compose_container_name(spec, 2) for spec in read_both(files, keys)] == [name, ""]


@pytest.mark.parametrize(
    ("options", "device"),
    [
        ("o: bind, type: none, device: ./data", "/app/data"),
        ("o: 'bind,ro', type: none, device: ~/data", "/home/me/data"),
        ("o: rbind, type: none, device: ./data", "/app/data"),
        ("o: addr=nas, type: nfs, device: ':/data'", ":/data"),
        ("o: bind, type: none, device: '{{.Node.ID}}'", "{{.Node.ID}}"),
    ],
)
def test_folder_of_a_bound_volume_is_relative_to_the_file(files, options, device):
    service = "services: {web: {image: x, volumes: ['v:/v']}}"
    spec = files.spec(f"{service}\nvolumes: {{v: {{driver_opts: {{{options}}}}}}}")
    assert spec.task.container.mounts[0].volume_options["device"] == device


def test_unused_secret_of_an_unset_variable_is_left_out(files):
    stack = files.stack("services: {web: {image: x}}\nsecrets: {key: {environment: UNSET}}")
    assert not stack.secrets


def test_volumes_from_shares_folders_and_named_volumes(files):
    stack = files.stack("""
        services:
          web: {image: x, volumes_from: ["php:ro,z", "container:old"], volumes: [./own:/conf]}
          php: {image: x, volumes: [./src:/src, ./conf:/conf, data:/data, /cache], tmpfs: /run}
        volumes: {data: }
        """)
    mounts = stack.services[-1].task.container.mounts
    assert [(mount.source, mount.target, mount.read_only) for mount in mounts] == [
        ("/app/own", "/conf", False),
        ("/app/src", "/src", True),
        ("s_data", "/data", True),
    ]
    anonymous, container = map(str, stack.notes)
    assert anonymous.endswith("Use a named volume for these paths: /cache")
    assert container.endswith("volumes_from is ignored, unless it names a service.")
