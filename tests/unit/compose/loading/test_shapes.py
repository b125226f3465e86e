# ruff: noqa: E501 - a case is a line
"""Tests with Compose files modelled on those of well-known projects."""

import pytest

from swarm import api

# This data pipeline uses YAML anchors, a one-off setup service and escaped dollar signs.
PIPELINE = """\
    ---
    x-common:
      &common
      # A comment between the anchor and what it names.
      image: ${IMAGE:-flow/flow:2}
      environment:
        &common-env
        EXECUTOR: Celery
        KEY: ''
        EXTRA: ${_EXTRA:-}
      volumes:
        - ${PROJECT:-.}/dags:/opt/dags
      user: "${FLOW_UID:-50000}:0"
      depends_on:
        &common-depends-on
        cache: {condition: service_healthy}
    services:
      cache:
        image: cache:7
        expose: [6379]
        healthcheck: {test: ["CMD", "ping"], interval: 10s, timeout: 30s, retries: 50, start_period: 30s}
        restart: always
      scheduler:
        <<: *common
        command: scheduler
        healthcheck:
          test: ["CMD-SHELL", 'check --hostname "$${HOSTNAME}"']
        restart: always
        depends_on:
          <<: *common-depends-on
          setup: {condition: service_completed_successfully}
      setup:
        <<: *common
        entrypoint: /bin/bash
        command:
          - -c
          - |
            cpus=$$(grep -cE 'cpu[0-9]+' /proc/stat)
            if (( cpus < 2 )); then echo "$$((cpus * 2)) {a,b}"; fi
        environment:
          <<: *common-env
          MIGRATE: 'true'
        user: "0:0"
      debug:
        <<: *common
        profiles: [debug]
    volumes:
      data:
"""

# This error tracker uses nested defaults, anchored scalars and unset variables.
TRACKER = """\
    x-restart: &restart
      restart: unless-stopped
    x-started: &started
      condition: service_started
    x-check: &check
      interval: "$CHECK_INTERVAL"
      retries: $CHECK_RETRIES
      start_period: 10s
    x-app: &app
      <<: *restart
      image: app-local
      platform: ${PLATFORM:-}
      depends_on: &app_depends
        store:
          <<: *started
      environment:
        BUNDLE: &bundle "/etc/ca.crt"
        OTHER: *bundle
        RETENTION:
        RATIO: 0.3
    services:
      store:
        <<: *restart
        image: store:1
        ulimits: {nofile: {soft: 4096, hard: 4096}}
        healthcheck:
          <<: *check
          test: ["CMD-SHELL", 'echo "ok" | nc -w 2 localhost 2181 | grep ok']
        volumes:
          - "data:/var/lib/data"
          - type: bind
            read_only: true
            source: ./conf/
            target: /opt/conf/
      web:
        <<: *app
        depends_on:
          <<: *app_depends
        command: '"55 23 * * * gosu app cleanup"'
    volumes:
      data: {external: true}
"""

# This conferencing app uses inherited variables, tmpfs options and names with dots.
CONFERENCE = """\
    services:
      web:
        image: ${REPO:-ghcr.io/conf}/web:${VERSION:-unstable}
        restart: ${RESTART_POLICY:-unless-stopped}
        read_only: true
        tmpfs:
          - /run:size=16M,mode=1750,exec
        ports:
          - '${HTTP_PORT:-8000}:8000'
          - '127.0.0.1:${REST_PORT:-8888}:8888'
          - ${ODD-:2283:2283}
        volumes:
          - ${CONFIG:-~/.conf}/web:/config:ro,z
        environment:
          - TZ
          - UNSET
        networks:
          meet.local:
            aliases:
              - ${SERVER:-xmpp.meet.local}
    networks:
      meet.local:
"""

OLD = """\
    version: '2.1'
    networks:
      net:
        driver: bridge
    volumes:
        data: {}
    services:
      exporter:
        image: exporter:v0.18
        container_name: exporter
        volumes:
          - /proc:/host/proc:ro
          - /:/rootfs:ro
          - data:/data
        command:
          - '--ignored-mount-points=^/(sys|proc|dev)($$|/)'
        expose: [9100]
        networks: [net]
        labels: {org.label-schema.group: "monitoring"}
"""


def by_name(stack):
    return {s.annotations.name.removeprefix("s_"): s for s in stack.services}


def test_characters_are_read_as_json_writes_them(files):
    text = 'services: {web: {image: x, environment: {A: "%s"}}}\n'
    stack = files.stack(text % r"\ud83d\ude00 \u00e9")
    assert list(stack.services[0].task.container.env) == ["A=\U0001f600 \u00e9"]
    assert files.refused(text % r"\ud83d").startswith(
        "compose.yml:1: this is not valid YAML: found invalid Unicode character escape code"
    )


def test_pipeline_example_loads(files):
    stack = files.stack(PIPELINE)
    services = by_name(stack)
    assert list(services) == ["cache", "setup", "scheduler"]
    assert services["setup"].task.restart.condition == api.RESTART_CONDITION_NONE
    assert services["scheduler"].task.restart.condition == api.RESTART_CONDITION_ANY
    script = services["setup"].task.container.args[1]
    assert "cpus=$(grep -cE 'cpu[0-9]+' /proc/stat)" in script
    assert '"$((cpus * 2)) {a,b}"' in script
    assert sorted(services["setup"].task.container.env) == [
        "EXECUTOR=Celery",
        "EXTRA=",
        "KEY=",
        "MIGRATE=true",
    ]
    assert services["scheduler"].task.container.user == "50000:0"
    assert stack.notes == []


def test_tracker_example_loads_without_its_variables(files):
    stack = files.stack(TRACKER)
    web = by_name(stack)["web"].task.container
    assert sorted(web.env) == ["BUNDLE=/etc/ca.crt", "OTHER=/etc/ca.crt", "RATIO=0.3", "RETENTION"]
    assert list(web.args) == ["55 23 * * * gosu app cleanup"]
    store = by_name(stack)["store"].task.container
    assert [m.source for m in store.mounts] == ["data", "/app/conf"]
    assert [note.place.line for note in stack.notes] == [6, 7]


def test_conference_example_loads(files):
    files.environment = {"TZ": "UTC"}
    stack = files.stack(CONFERENCE)
    (web,) = stack.services
    assert list(web.task.container.env) == ["TZ=UTC", "UNSET"]
    assert list(web.task.networks[0].aliases) == ["web", "xmpp.meet.local"]
    assert [(p.published_port, p.target_port) for p in web.endpoint.ports] == [
        (8000, 8000),
        (8888, 8888),
        (2283, 2283),
    ]
    assert web.task.container.mounts[0].source == "/home/me/.conf/web"
    assert web.task.container.mounts[-1].tmpfs_options == ["exec"]
    assert "127.0.0.1" in [port.host_ip for port in web.endpoint.ports]


def test_a_file_of_version_2(files):
    stack = files.stack(OLD)
    (exporter,) = stack.services
    assert list(exporter.task.container.args) == ["--ignored-mount-points=^/(sys|proc|dev)($|/)"]
    assert [m.source for m in exporter.task.container.mounts] == ["/proc", "/", "s_data"]


@pytest.mark.parametrize("text", ["image: $NONE", "image: ''"])
def test_an_image_that_is_not_set(files, text):
    said = files.refused(f"services:\n  web:\n    {text}\n")
    assert said == "compose.yml:2: services.web needs an image or a build section"


def test_duplicate_entries_are_merged(files):
    spec = files.spec(
        """\
        services:
          web:
            image: x
            ports: ['80:80', '80:80/tcp', '81:80']
            environment: [A=1, B=1, A=1, A=2]
            labels: [a=b, a=b]
            cap_add: [NET_ADMIN, NET_ADMIN]
            dns: [1.1.1.1, 1.1.1.1]
            expose: [80, '80']
            volumes: ['./a:/d', './b:/e', './c:/d', './c:/d']
        """
    )
    assert [p.published_port for p in spec.endpoint.ports] == [80, 81]
    container = spec.task.container
    assert list(container.env) == ["A=2", "B=1"]
    assert list(container.dns.nameservers) == ["1.1.1.1"]
    assert list(container.capability_add) == ["CAP_NET_ADMIN"]
    assert [(m.source, m.target) for m in container.mounts] == [("/app/c", "/d"), ("/app/b", "/e")]


def test_duplicate_security_opt_is_rejected_as_in_docker(files):
    said = files.refused("services:\n  web:\n    image: x\n    security_opt: [a, a]\n")
    assert said == "compose.yml:4: services.web.security_opt contains the same item twice"


@pytest.mark.parametrize("value", ["1.0", "1.10", "1e3", "16.8", "010", "yes", ".5", "1_000"])
def test_numbers_in_variables_keep_their_spelling(files, value):
    keys = f"environment: {{V: {value}}}, build: {{args: {{V: {value}}}}}"
    stack = files.stack(f"services: {{web: {{{keys}}}}}")
    assert list(stack.services[0].task.container.env) == [f"V={value}"]
    assert stack.builds[0].arguments == {"V": value}


@pytest.mark.parametrize(
    ("written", "hours"), [("1d12h", 36), ("1.5w", 252), ("90m", 1.5), ("2d", 48)]
)
def test_durations_have_days_and_weeks(files, written, hours):
    text = f"services:\n  web:\n    image: x\n    stop_grace_period: {written}\n"
    assert files.spec(text).task.container.stop_grace_period_ns == hours * 3600 * 10**9


def test_ignored_mount_options_are_reported(files):
    stack = files.stack(
        """\
        services:
          web:
            image: x
            volumes: ['./a:/a:ro,cached', './b:/b:z', 'data:/c:Z,nocopy']
            tmpfs: '/t:rw,noexec,suid,nodev,noatime'
            ports: ['0:80']
        volumes:
          data:
        """
    )
    (web,) = stack.services
    assert [m.read_only for m in web.task.container.mounts] == [True, False, False, False]
    assert [p.published_port for p in web.endpoint.ports] == [0]
    assert [note.item for note in stack.notes] == ["the mount option suid"]


def test_ignored_sections_are_reported(files):
    stack = files.stack(
        "services:\n  web:\n    image: x\n    models: [llm]\nmodels:\n  llm: {model: ai/m}\n"
    )
    assert [str(note) for note in stack.notes] == [
        "compose.yml:5: models is ignored. Run each model as a service.",
        "compose.yml:4: These settings are ignored: models",
    ]


def test_only_a_link_with_an_alias_reaches_the_spec(files):
    stack = files.stack(
        "services:\n  web: {image: x, links: [db, 'db:db', 'db:sql']}\n  db: {image: y}\n"
    )
    links = [link for spec in stack.services for link in spec.task.networks[0].links]
    assert (links, stack.notes) == (["s_db:sql"], [])


def test_build_has_its_secrets_platform_and_pull(files):
    files.write("token.txt", "hush")
    stack = files.stack(
        """
        services:
          web:
            platform: linux/arm64
            build: {context: ., pull: true, secrets: [token, {source: token, target: npm}]}
        secrets:
          token: {file: token.txt}
        """
    )
    (build,) = stack.builds
    assert (build.pull, build.platform) == (True, "linux/arm64")
    assert build.secrets == {"token": b"hush", "npm": b"hush"}
    assert "hush" not in repr(build)


def test_a_build_may_hold_its_dockerfile(files):
    stack = files.stack(
        """\
        services:
          web:
            build:
              dockerfile_inline: |
                FROM scratch
              labels: [a=b]
              tags: [web:1]
              no_cache: true
        """
    )
    (build,) = stack.builds
    assert (build.context, build.inline) == ("/app", "FROM scratch\n")
    assert (build.labels, build.tags, build.no_cache) == ({"a": "b"}, ["web:1"], True)
    assert stack.notes == []
    assert files.refused(
        "services:\n  web:\n    build:\n      dockerfile: D\n      dockerfile_inline: FROM x\n"
    ) == (
        "compose.yml:5: services.web.build.dockerfile_inline can't be used together with "
        "dockerfile. Remove one of them."
    )


def test_ignored_settings_get_a_note(files):
    stack = files.stack(
        """\
        services:
          web:
            image: x
            command: []
            entrypoint: ''
            platform: linux
            depends_on:
              db: {condition: service_started, restart: true, required: true}
          db:
            image: y
            command: null
        """
    )
    web = by_name(stack)["web"]
    assert [(p.os, p.architecture) for p in web.task.placement.platforms] == [("linux", "")]
    assert [str(note) for note in stack.notes] == [
        "compose.yml:4: command is empty, so the image's own is used.",
        "compose.yml:5: entrypoint is empty, so the image's own is used.",
    ]


def test_link_restarts_like_a_dependency_that_asks_for_it(files):
    stack = files.stack(
        """
        services:
          web:
            image: x
            links: [db]
            depends_on:
              cache: {condition: service_started, restart: true}
              log: {condition: service_started}
          db: {image: x}
          cache: {image: x}
          log: {image: x}
        """
    )
    assert [one.restart for one in by_name(stack)["web"].depends_on] == [True, False, True]


@pytest.mark.parametrize(
    ("written", "usual"),
    [
        ("ports: [{target: 53, protocol: UDP, mode: Host}]", "ports: [{target: 53, protocol: udp, mode: host}]"),
        ("ports: [80/]", "ports: [80/tcp]"),
        ("deploy: {restart_policy: {condition: always}}", "deploy: {restart_policy: {condition: any}}"),
        ("deploy: {restart_policy: {condition: unless-stopped}}", "deploy: {restart_policy: {condition: any}}"),
        ("deploy: {restart_policy: {condition: no}}", "deploy: {restart_policy: {condition: none}}"),
        ("restart: none", "restart: no"),
        ("restart: Any", "restart: always"),
        ("scale: 2.0", "scale: 2"),
        ("cpus: 0.333333333333", "cpus: 0.333333333"),
        ("env_file: [{path: none, required: no}]", "env_file: [{path: none, required: false}]"),
    ],
)  # fmt: skip
def test_dockers_other_spellings_mean_the_same(files, written, usual):
    first, second = (
        files.spec(f"services: {{web: {{image: x, {one}}}}}") for one in (written, usual)
    )
    assert first == second


def test_tiny_share_of_a_cpu_does_not_lift_the_limit(files):
    assert "must be a number of CPUs" in files.refused(
        "services: {web: {image: x, cpus: '0.0000000001'}}"
    )


def test_built_image_has_a_name_in_lowercase(files):
    stack = files.stack("services: {nodeWorker: {build: .}}", "Shop")
    assert stack.services[0].task.container.image == stack.builds[0].image == "shop-nodeworker"
