# ruff: noqa: E501 - a case is a line
"""Tests that each Compose error is one line that names the file and line number."""

import pytest


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("services:\n  web:\n    imagee: x\n", "compose.yml:3: services.web: unknown key imagee; did you mean image?"),
        ("servces:\n  web: {image: x}\n", "compose.yml:1: unknown key servces; did you mean services?"),
        ("services:\n  my web: {image: x}\n", ('compose.yml:2: services: "my web" is not a valid name. Use only letters, digits, ".", "_" and "-".')),
        ("services:\n  web:\n    image: [x]\n", "compose.yml:3: services.web.image must be a string"),
        ("services:\n  web:\n    image: x\n    ports: 80\n", "compose.yml:4: services.web.ports must be a list"),
        ("services:\n  web:\n    image: x\n    ports:\n      - target: 80\n        publishd: 1\n", "compose.yml:6: services.web.ports[0]: unknown key publishd; did you mean published?"),
        ("services:\n  web:\n    image: x\n    ports: ['80:x']\n", "compose.yml:4: port 80:x: x is not a port number"),
        ("services:\n  web:\n    image: x\n    volumes:\n      - data:/d\n", ("compose.yml:5: service web refers to undefined volume data. Define it under volumes.")),
        ("services:\n  web:\n    image: x\n    secrets: [s]\n", ("compose.yml:4: service web refers to undefined secret s. Define it under secrets.")),
        ("services:\n  web:\n    image: x\n    networks: [n]\n", ("compose.yml:4: service web refers to undefined network n. Define it under networks.")),
        ("services:\n  web:\n    image: x\n    depends_on: [db]\n", "compose.yml:4: service web depends on db, which doesn't exist"),
        ("services:\n  a:\n    image: x\n    depends_on: [b]\n  b:\n    image: x\n    depends_on: {a: {condition: service_healthy}}\n", "compose.yml:7: services depend on each other in a circle: a -> b -> a"),
        ("services:\n  a:\n    extends: b\n  b:\n    extends: {service: a}\n", "compose.yml:3: services extend each other in a circle: a extends b extends a"),
        ("services:\n  web:\n    image: ${TAG:?name a tag}\n", "compose.yml:3: services.web.image: required variable TAG is missing a value: name a tag"),
        ("services:\n  web:\n    image: x\n    command: 'echo ${1}'\n", ('compose.yml:4: invalid interpolation format for services.web.command. Write a literal $ as $$.')),
        ("services:\n  web:\n    image: 'x\n", ("compose.yml:3: this is not valid YAML: found unexpected end of stream while scanning a quoted scalar")),
        ("services:\n  web: {image: x}\n  web: {image: y}\n", "compose.yml:3: the key web appears twice, first in line 2"),
        ("services:\n  web:\n    environment: {A: b}\n", "compose.yml:2: services.web needs an image or a build section"),
        ("services:\n  web:\n    image: x\n    deploy: {replicas: many}\n", ("compose.yml:4: services.web.deploy.replicas is many, but it must be an integer, 0 or more")),
        ("services:\n  web:\n    image: x\n    volumes: ['data:/d']\nvolumes:\n  data:\n    external: true\n    driver: local\n", "compose.yml:8: volumes.data.driver can't be used together with external"),
        ("services:\n  web: {image: x}\nconfigs:\n  c:\n    content: a\n    environment: B\n", "compose.yml:5: configs.c.content can't be used together with environment"),
        ("services:\n  web:\n    image: x\n    mem_limit: 1g\n    deploy: {resources: {limits: {memory: 2g}}}\n", ("compose.yml:4: services.web.mem_limit is 1g, but deploy.resources.limits.memory is 2g. Use only one of them.")),
        ("services:\n  web:\n    image: x\n    env_file: [{required: false}]\n", "compose.yml:4: services.web.env_file[0]: 'path' is missing"),
        ("services:\n  web:\n    image: x\n    restart: on-failure:99999999999\n", "compose.yml:4: services.web.restart is on-failure:99999999999: write on-failure:COUNT"),
        ("services:\n  web:\n    image: x\n    command: ${A?}\n", "compose.yml:4: services.web.command: required variable A is missing a value"),
        ("services:\n  web:\n    image: x\n    ports: [{target: 80, published: '9000-8000'}]\n", ("compose.yml:4: services.web.ports[0].published is 9000-8000. Write a port number, or a range such as 8000-8010.")),
        ("services:\n  web:\n    image: x\n    ports: [{target: 80, published: '²'}]\n", ("compose.yml:4: services.web.ports[0].published is ². Write a port number, or a range such as 8000-8010.")),
        ("services:\n  web:\n    image: x\n    scale: -1\n", "compose.yml:4: services.web.scale is -1, but it must be an integer, 0 or more"),
        ("services:\n  web:\n    image: x\n    deploy: {update_config: {parallelism: 100000000000000000000}}\n", ("compose.yml:4: services.web.deploy.update_config.parallelism is 100000000000000000000, but it must be an integer, 0 or more")),
        ("services:\n  web:\n    image: x\n    oom_score_adj: 1001\n", "compose.yml:4: services.web.oom_score_adj: 1001 is greater than the maximum of 1000"),
        ("services:\n  web:\n    image: x\n    deploy: {update_config: {max_failure_ratio: .nan}}\n", ("compose.yml:4: services.web.deploy.update_config.max_failure_ratio is .nan, but it must be a number")),
        ("services:\n  web:\n    image: x\n    secrets: [{target: t}]\n", ("compose.yml:4: services.web.secrets[0].source is missing. Name a secret or config.")),
        ("services:\n  web:\n    image: x\n    ports: [{mode: host}]\n", "compose.yml:4: services.web.ports[0].published needs a target port"),
        ("services:\n  web:\n    image: x\n    restart: 'a\\nb'\n    hostname: \"a\\nb\"\n    networks: [\"a\\nb\"]\n", ('compose.yml:6: services.web.networks: "a\\nb" is not a valid name. Use only letters, digits, ".", "_" and "-".')),
        ("services:\n  web:\n    image: x\n    env_file: \"a\\0b\"\n", "compose.yml:4: a\\x00b: invalid file name"),
        ("services:\n  web:\n    image: a\x07b\n", "compose.yml:3: this is not valid YAML: the character #x0007 is not allowed"),
        ("services:\n  web:\n    image: x\n    stop_grace_period: 10\n", "compose.yml:4: services.web.stop_grace_period must be a string"),
        ("services:\n  web:\n    image: x\n    restart: never\n", ("compose.yml:4: services.web.restart is never: use no, always, unless-stopped or on-failure[:COUNT]")),
        ("services:\n  web:\n    image: x\n    env_file: none.env\n", "compose.yml:4: env file none.env not found. Create it, or give it required: false."),
        ("services:\n  web: {image: x, secrets: [s]}\nsecrets:\n  s: {file: ./s.txt}\n", "compose.yml:4: s.txt: no such file or directory"),
        ("services:\n  web: {image: x, secrets: [s]}\nsecrets:\n  s: {environment: S}\n", "compose.yml:4: secrets.s.environment uses the variable S, which is not set"),
        ("web:\n  image: x\n", ("compose.yml:1: version 1 files are not supported. Put the services under a key `services`.")),
        ("services:\n  web: !include x\n", "compose.yml:2: unknown tag. Use !reset or !override, or quote the value."),
        ("a: &a [*a]\n", "compose.yml:1: an alias refers to itself"),
        ("", "compose.yml: the file is empty"),
        ("services: {}\n", "compose.yml:1: the file contains no services"),
        ("- a\n", "compose.yml:1: the top level must be a mapping"),
    ],
)  # fmt: skip
def test_errors_name_location_and_problem(files, text, said):
    assert files.refused(text) == said


def test_service_of_an_inactive_profile(files):
    text = """\
        services:
          web:
            image: x
            depends_on: [debug]
          debug:
            image: x
            profiles: [dev]
    """
    assert "service web depends on debug, whose profile is not active" in (files.refused(text))
    assert len(files.stack(text, profiles=["dev"]).services) == 2


def test_include_cycle_is_rejected(files):
    files.write("other.yml", "include: [compose.yml]\nservices: {b: {image: x}}\n")
    said = files.refused("include: [other.yml]\nservices: {a: {image: x}}\n")
    assert said.endswith(
        "files include each other in a circle: compose.yml includes other.yml includes compose.yml"
    )


def test_no_such_file(files):
    assert files.refused("include: [none.yml]\nservices: {a: {image: x}}\n") == (
        "compose.yml:1: none.yml: no such file or directory"
    )
