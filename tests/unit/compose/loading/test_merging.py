# ruff: noqa: E501 - a case is a line
"""Tests for the Compose Specification's rules on merging several files."""

import pytest

from swarm.compose.errors import ComposeError
from swarm.compose.stack import stack_of
from swarm.compose.tree import to_plain


def merged(files, *texts, **options):
    names = []
    for number, text in enumerate(texts):
        names.append(f"{number}.yml")
        files.write(names[-1], text)
    return to_plain(files.load(*names, **options).services["web"])


@pytest.mark.parametrize(
    ("base", "over", "key", "wanted"),
    [
        ("image: a", "image: b", "image", "b"),
        ("image: a\n    environment: {A: 1, B: 2}", "environment: ['B=3', 'C=4']", "environment", {"A": 1, "B": "3", "C": "4"}),
        ("image: a\n    command: [a, b]", "command: [c]", "command", ["c"]),
        ("image: a\n    entrypoint: [a, b]", "entrypoint: c", "entrypoint", "c"),
        ("image: a\n    dns: 1.1.1.1", "dns: [2.2.2.2, 1.1.1.1]", "dns", ["1.1.1.1", "2.2.2.2"]),
        ("image: a\n    cap_add: [A]", "cap_add: [B]", "cap_add", ["A", "B"]),
        ("image: a\n    healthcheck: {test: [CMD, a], retries: 3}", "healthcheck: {test: [CMD, b]}", "healthcheck", {"test": ["CMD", "b"], "retries": 3}),
        ("image: a\n    labels: [a=1]", "labels: {b: '2'}", "labels", {"a": "1", "b": "2"}),
        ("image: a\n    expose: ['1']", "expose: !override ['2']", "expose", ["2"]),
        ("image: a\n    logging: {driver: x, options: {a: '1'}}", "logging: {driver: y}", "logging", {"driver": "y"}),
        ("image: a\n    logging: {driver: x, options: {a: '1'}}", "logging: {options: {b: '2'}}", "logging", {"driver": "x", "options": {"a": "1", "b": "2"}}),
        ("build: ./api", "build: {target: prod}", "build", {"context": "/app/api", "target": "prod"}),
        ("image: a", "build: {target: prod}", "build", {"context": "/app", "target": "prod"}),
        ("build: ./api", "build: !override {target: prod}", "build", {"context": "/app", "target": "prod"}),
        ("image: a", "image:", "image", "a"),
        ("image: a\n    environment: {A: 1}", "environment:", "environment", {"A": 1}),
        ("image: a\n    environment: {A: 1}", "environment: [A]", "environment", {"A": None}),
        ("image: a\n    extra_hosts: [a=1.1.1.1]", "extra_hosts: {a: 2.2.2.2}", "extra_hosts", {"a": ["2.2.2.2"]}),
        ("image: a\n    devices: ['/dev/a:r', /dev/c]", "devices: ['/dev/b:/dev/a']", "devices", ["/dev/b:/dev/a", "/dev/c"]),
        ("image: a\n    tmpfs: /tmp", "tmpfs: '/tmp:size=1m'", "tmpfs", ["/tmp:size=1m"]),
        ("image: a\n    ulimits: {nofile: {soft: 1, hard: 9}}", "ulimits: {nofile: {soft: 2}}", "ulimits", {"nofile": {"soft": 2, "hard": 9}}),
        ("image: a\n    ulimits: {nofile: 1}", "ulimits: {nofile: {soft: 1, hard: 2}}", "ulimits", {"nofile": {"soft": 1, "hard": 2}}),
    ],
)  # fmt: skip
def test_a_service_of_two_files(files, base, over, key, wanted):
    over_text = f"services:\n  web:\n    {over}\n"
    assert merged(files, f"services:\n  web:\n    {base}\n", over_text)[key] == wanted


@pytest.mark.parametrize(
    ("start", "context"),
    [
        ("include: [api/base.yml]\nservices:\n  web:\n", "/app/api/src"),
        ("services:\n  web:\n    extends: {file: api/base.yml, service: web}\n", "/app/api/src"),
        ("services:\n  base: {build: src}\n  web:\n    extends: base\n", "/app/src"),
        ("services: {web: {build: src}}\n---\nservices:\n  web:\n", "/app/src"),
    ],
)
def test_part_of_a_build_keeps_the_context(files, start, context):
    files.write("api/base.yml", "services: {web: {build: src}}\n")
    web = merged(files, start + "    build: {target: prod}\n")
    assert web["build"] == {"context": context, "target": "prod"}


def test_context_keeps_its_place_under_an_override(files):
    merged(files, "services:\n  web:\n    build: ./api", "services: {web: {build: {target: a}}}")
    (build,) = stack_of(files.load("0.yml", "1.yml"), "s").builds
    assert (str(build.place), str(build.context_place)) == ("1.yml:1", "0.yml:3")


def test_default_context_is_the_folder_of_the_project(files):
    files.write("api/base.yml", "services: {web: {build: {target: prod}}}\n")
    assert merged(files, "include: [api/base.yml]")["build"]["context"] == "/app/api"
    extending = "services: {web: {extends: {file: api/base.yml, service: web}}}"
    assert merged(files, extending)["build"]["context"] == "/app"


def test_only_the_merged_project_must_be_complete(files):
    base = "services: {db: {image: a}, web: {image: a, depends_on: [db]}}"
    over = "services: {web: {depends_on: {db: {restart: true}}}}"
    wanted = {"condition": "service_started", "required": True, "restart": True}
    assert merged(files, base, "# Nothing yet.\n", over)["depends_on"] == {"db": wanted}
    with pytest.raises(ComposeError, match=r"1.yml:1: services.web.depends_on.db: 'condition' is"):
        merged(files, "services: {db: {image: a}, web: {image: a}}", over)


@pytest.mark.parametrize(
    ("base", "over", "said"),
    [
        ("ports: 80", "ports: [81]", "1.yml:1: ports is a list here, but a single value in 0.yml:1. Correct one of them."),
        ("environment: [{A: 1}]", "environment: {B: 2}", "0.yml:1: each entry of this list must be a string. Write NAME=VALUE."),
        ("volumes: [1]", "user: b", "0.yml:1: services.web.volumes[0] must be a string or a mapping"),
        ("KEY=hush: ", "user: b", "0.yml:1: services.web: unknown key KEY=..."),
        ("usr: a", "user: b", "0.yml:1: services.web: unknown key usr; did you mean user?"),
        ("extends: {file: a}", "user: b", "0.yml:1: services.web.extends: 'service' is missing"),
    ],
)  # fmt: skip
def test_override_hides_no_mistake_of_an_earlier_file(files, base, over, said):
    with pytest.raises(ComposeError) as caught:
        merged(files, *(f"services: {{web: {{image: a, {one}}}}}" for one in (base, over)))
    assert str(caught.value) == said


def test_reset_applies_to_the_base_and_to_earlier_files(files):
    first = "services: {web: {image: a, user: ada, dns: [a]}}"
    base = "{image: b, user: bob, dns: !override [b]}"
    second = f"services: {{base: {base}, web: {{extends: base, user: !reset null}}}}"
    assert merged(files, first, second) == {"image": "b", "dns": ["a", "b"]}


def test_override_completes_a_volume_and_a_subnet(files):
    base = """\
        services: {web: {image: a}}
        volumes: {v: {driver_opts: {type: none, o: bind, device: /srv}}}
        networks: {n: {ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.9}]}}}
    """
    over = """\
        volumes: {v: {driver_opts: {device: ./data}}}
        networks: {n: {ipam: {config: [{subnet: 10.9.0.0/24, ip_range: 10.9.0.0/25}]}}}
    """
    merged(files, base, over)
    tree = to_plain(files.load("0.yml", "1.yml").tree)
    assert tree["volumes"]["v"]["driver_opts"]["device"] == "/app/data"
    assert tree["networks"]["n"]["ipam"]["config"] == [
        {"subnet": "10.9.0.0/24", "gateway": "10.9.0.9", "ip_range": "10.9.0.0/25"}
    ]
    files.write("1.yml", "networks: {n: {ipam: {config: [{subnet: 10.8.0.0/24}]}}}")
    tree = to_plain(files.load("0.yml", "1.yml").tree)
    assert tree["networks"]["n"]["ipam"]["config"] == [{"subnet": "10.8.0.0/24"}]


def test_reset_does_not_affect_later_values(files):
    base = "services:\n  base:\n    image: a\n    ports: !reset []\n  web:\n    extends: base\n"
    own = base + "    ports: ['80:80']\n    labels: !reset {}\n"
    web = merged(files, own, "services:\n  web:\n    labels: {a: '1'}\n")
    assert [port["target"] for port in web["ports"]] == [80]
    assert web["labels"] == {"a": "1"}


def test_reset_removes_earlier_values(files):
    base = "services:\n  web:\n    image: a\n    ports: ['80:80']\n    environment: {A: 1, B: 2}\n"
    over = "services:\n  web:\n    ports: !reset []\n    environment: {A: !reset null}\n"
    assert merged(files, base, over) == {"image": "a", "environment": {"B": 2}}


def test_entries_with_the_same_unique_key_are_replaced(files):
    base = (
        "services:\n  web:\n    image: a\n    volumes: [./a:/data, ./b:/b]\n    ports: ['80:80']\n"
    )
    over = "services:\n  web:\n    volumes: [./c:/data]\n    ports: ['80:80', '81:81']\n"
    web = merged(files, base, over)
    assert [(v["source"], v["target"]) for v in web["volumes"]] == [
        ("/app/c", "/data"),
        ("/app/b", "/b"),
    ]
    assert [p["published"] for p in web["ports"]] == ["80", "81"]


def test_merge_keys_of_yaml(files):
    text = """\
        x-base: &base
          image: a
          environment: &env {A: one}
        services:
          web:
            <<: *base
            environment:
              <<: [*env, {A: two, B: two}]
              C: three
    """
    assert merged(files, text) == {
        "image": "a",
        "environment": {"A": "one", "B": "two", "C": "three"},
    }


def test_extends_a_service_of_another_folder(files):
    files.write(
        "/app/base/common.yml",
        "services:\n  base:\n    build: .\n    env_file: a.env\n    command: [x]\n  more: {extends: base, hostname: h}\n",
    )
    files.write("/app/base/a.env", "A=1\nB=2\n")
    web = merged(
        files,
        "services:\n  web:\n    extends: {file: base/common.yml, service: more}\n"
        "    environment: {B: '3'}\n",
    )  # fmt: skip
    assert web == {
        "build": {"context": "/app/base"},
        "command": ["x"],
        "hostname": "h",
        "environment": {"A": "1", "B": "3"},
    }


def test_include_has_variables_and_paths_of_its_own(files):
    files.write("/app/db/compose.yml", "services:\n  db: {image: 'db:$TAG', volumes: [./d:/d]}\n")
    files.write("/app/db/.env", "TAG=7\n")
    files.write(".env", "TAG=1\n")
    files.write("0.yml", "include: [db/compose.yml]\nservices: {web: {image: 'web:$TAG'}}\n")
    project = files.load("0.yml")
    assert to_plain(project.services["web"])["image"] == "web:1"
    db = to_plain(project.services["db"])
    assert (db["image"], db["volumes"][0]["source"]) == ("db:1", "/app/db/d")


def test_values_as_go_reads_them(files):
    text = """\
        version: 3.8
        services:
          web:
            image: a
            environment: {A: yes, B: true, C: 0x10, D: 1.5, E: 2001-01-01, F: , G: "010"}
            secrets: [{source: s, mode: 0440}]
        secrets: {s: {external: true}}
    """
    files.write("compose.yml", text)
    web = to_plain(files.load().services["web"])
    assert web["environment"] == {
        "A": "yes",
        "B": True,
        "C": "0x10",
        "D": 1.5,
        "E": "2001-01-01",
        "F": None,
        "G": "010",
    }
    assert web["secrets"][0]["mode"] == 0o440
