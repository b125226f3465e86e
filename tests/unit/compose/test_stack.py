# ruff: noqa: E501 - a case is a line
"""Tests that every Compose key either reaches the service spec or produces a warning."""

import pytest

from swarm import api
from swarm.compose.project import format_notes
from swarm.manager.core.controlapi.services import service_spec
from swarm.manager.core.errors import InvalidRequest
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_USER
from swarm.model.networks.ports import format_ports

SECOND = 1_000_000_000

TEXTBOOK = """\
    version: '3'
    services:
      api:
        build: ./api
        ports: ["5000:5000"]
        environment: [MODE=production]
      web:
        build: {context: ./web, dockerfile: Dockerfile.prod, args: {V: 1}, target: run}
        image: example/web:2
        ports: ["8080:80"]
        depends_on: [api]
"""


def test_the_textbook_example(files):
    stack = files.stack(TEXTBOOK, name="shop")
    assert [s.annotations.name for s in stack.services] == ["shop_api", "shop_web"]
    web_api, web = stack.services
    assert web_api.task.container.image == "shop-api"
    assert list(web_api.task.container.env) == ["MODE=production"]
    assert [(p.target_port, p.published_port) for p in web.endpoint.ports] == [(80, 8080)]
    assert [(d.service_name, d.condition) for d in web.depends_on] == [
        ("shop_api", api.DEPENDENCY_CONDITION_STARTED)
    ]
    assert web.annotations.labels["com.docker.stack.namespace"] == "shop"
    assert web.task.container.labels["com.docker.stack.namespace"] == "shop"
    first, second = stack.builds
    assert (first.image, first.context) == ("shop-api", "/app/api")
    assert (second.image, second.dockerfile, second.target) == (
        "example/web:2",
        "Dockerfile.prod",
        "run",
    )
    assert second.arguments == {"V": "1"}
    assert stack.notes == []


def test_number_from_a_variable_can_have_a_leading_zero(files):
    files.environment = {"N": "08"}
    spec = files.spec("services: {web: {image: x, deploy: {replicas: '${N}'}}}\n")
    assert spec.replicated.replicas == 8


def test_equal_limits_in_two_notations_do_not_conflict(files):
    limits = "{resources: {limits: {memory: 1024M, cpus: '0.50'}}}"
    stack = files.stack(
        f"services: {{web: {{image: x, mem_limit: 1g, cpus: 0.5, deploy: {limits}}}}}\n"
    )
    found = stack.services[0].task.resources.limits
    assert (found.memory_bytes, found.nano_cpus) == (1 << 30, 500_000_000)


def test_all_of_deploy(files):
    spec = files.spec(
        """\
        services:
          web:
            image: x
            deploy:
              mode: replicated
              replicas: 6
              endpoint_mode: dnsrr
              labels: {tier: front}
              update_config: {parallelism: 2, delay: 10s, order: start-first, failure_action: rollback, monitor: 3s, max_failure_ratio: 0.2}
              rollback_config: {parallelism: 0}
              restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 2m}
              placement:
                constraints: [node.role == worker]
                preferences: [{spread: node.labels.zone}]
                max_replicas_per_node: 2
              resources:
                limits: {cpus: '0.5', memory: 50M, pids: 100}
                reservations:
                  cpus: 0.25
                  memory: 20M
                  generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]
        """
    )  # fmt: skip
    assert spec.replicated.replicas == 6
    assert spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR
    assert spec.annotations.labels["tier"] == "front"
    assert spec.update.parallelism == 2
    assert spec.update.delay_ns == 10 * SECOND
    assert spec.update.order == api.UPDATE_ORDER_START_FIRST
    assert spec.update.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK
    assert spec.update.monitor_ns == 3 * SECOND
    assert round(spec.update.max_failure_ratio, 3) == 0.2
    assert spec.HasField("rollback")
    assert spec.rollback.parallelism == 0
    restart = spec.task.restart
    assert (restart.condition, restart.delay_ns, restart.max_attempts, restart.window_ns) == (
        api.RESTART_CONDITION_ON_FAILURE,
        SECOND,
        3,
        120 * SECOND,
    )
    placement = spec.task.placement
    assert list(placement.constraints) == ["node.role == worker"]
    assert placement.preferences[0].spread_descriptor == "node.labels.zone"
    assert placement.max_replicas_per_node == 2
    resources = spec.task.resources
    assert (resources.limits.nano_cpus, resources.limits.memory_bytes, resources.pids_limit) == (
        SECOND // 2,
        50 << 20,
        100,
    )
    assert resources.reservations.generic[0].count == 2


def test_global_service_ignores_its_limit_per_node(files):
    deploy = "{mode: global, placement: {max_replicas_per_node: 1}}"
    spec = files.spec(f"services: {{web: {{image: nginx, deploy: {deploy}}}}}")
    assert not spec.task.placement.max_replicas_per_node


def test_a_container_in_full(files):
    container = files.spec(
        """\
        services:
          web:
            image: x
            entrypoint: /bin/sh -c "a b"
            command: [c, d]
            hostname: h
            working_dir: /w
            user: "1:2"
            group_add: [3, wheel]
            tty: true
            stdin_open: "true"
            init: true
            read_only: true
            stop_signal: SIGINT
            stop_grace_period: 1m
            healthcheck: {test: curl localhost, interval: 5s, retries: 2, start_period: 1s}
            extra_hosts: ["a=1.1.1.1", "b:::1"]
            dns: 8.8.8.8
            dns_search: [x.org]
            cap_add: [net_admin]
            cap_drop: [ALL]
            sysctls: {net.core.somaxconn: 1024}
            ulimits: {nproc: 5, nofile: {soft: 1, hard: 2}}
            labels: [a=b]
            logging: {driver: json-file, options: {max-size: 1m}}
            oom_score_adj: -5
        """
    ).task.container
    assert list(container.command) == ["/bin/sh", "-c", "a b"]
    assert list(container.args) == ["c", "d"]
    assert (container.hostname, container.dir, container.user) == ("h", "/w", "1:2")
    assert list(container.groups) == ["3", "wheel"]
    assert container.tty
    assert container.open_stdin
    assert container.init
    assert container.read_only
    assert (container.stop_signal, container.stop_grace_period_ns) == ("SIGINT", 60 * SECOND)
    assert list(container.health_check.test) == ["CMD-SHELL", "curl localhost"]
    assert (container.health_check.interval_ns, container.health_check.retries) == (5 * SECOND, 2)
    assert list(container.hosts) == ["1.1.1.1 a", "::1 b"]
    assert list(container.dns.nameservers) == ["8.8.8.8"]
    assert list(container.capability_add) == ["CAP_NET_ADMIN"]
    assert list(container.capability_drop) == ["ALL"]
    assert container.sysctls["net.core.somaxconn"] == "1024"
    assert {(u.name, u.soft, u.hard) for u in container.ulimits} == {
        ("nproc", 5, 5),
        ("nofile", 1, 2),
    }
    assert container.oom_score_adj == -5


def test_ports_in_their_forms(files):
    spec = files.spec(
        """\
        services:
          web:
            image: x
            ports:
              - 3000
              - "8000-8001:9000-9001"
              - {target: 80, published: "8080", mode: host, name: http}
              - "127.0.0.1:81:81"
              - "[::1]:81:81"
        """
    )
    ports = [(p.target_port, p.published_port) for p in spec.endpoint.ports]
    assert ports == [(3000, 0), (9000, 8000), (9001, 8001), (80, 8080), (81, 81), (81, 81)]
    assert [port.host_ip for port in spec.endpoint.ports[3:]] == ["", "127.0.0.1", "::1"]
    assert spec.endpoint.ports[3].publish_mode == api.PUBLISH_MODE_HOST


def test_large_port_ranges_pass_the_managers_limits(files):
    spec = files.spec(
        """\
        services:
          web:
            image: x
            ports:
              - 10000-20000:10000-20000/udp
              - {target: 80-81, published: 90-91, mode: host}
        """
    )
    assert format_ports(spec.endpoint.ports) == [
        "*:90-91->80-81/tcp",
        "*:10000-20000->10000-20000/udp",
    ]
    assert spec.endpoint.ports[-1].publish_mode == api.PUBLISH_MODE_HOST
    assert not clamp_message(spec, FROM_USER)


def test_ports_are_published_where_managers_take_their_protocol(files):
    stack = files.stack(
        "services:\n  web:\n    image: x\n    ports: ['53:53', '53:53/udp', '9:9/sctp']\n"
    )
    (web,) = stack.services
    assert [(p.target_port, p.protocol) for p in web.endpoint.ports] == [
        (53, api.PROTOCOL_TCP),
        (53, api.PROTOCOL_UDP),
    ]
    assert [str(note) for note in stack.notes] == [
        "compose.yml:4: Only TCP and UDP work, so these ports aren't published: 9/sctp"
    ]
    service_spec.check(web)
    web.endpoint.ports[0].protocol = api.PROTOCOL_SCTP
    with pytest.raises(InvalidRequest, match="not supported yet"):
        service_spec.check(web)


def test_volumes_in_their_forms(files):
    mounts = files.spec(
        """\
        services:
          web:
            image: x
            volumes:
              - /anon
              - data:/data:ro
              - d:/d
              - ~/d:/home
              - {type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 0700}}
              - {type: volume, source: theirs, target: /theirs, volume: {nocopy: true}}
            tmpfs: "/run:size=2m,mode=755"
        volumes:
          data: {driver: nfs, driver_opts: {o: addr}, labels: [a=b]}
          d:
          theirs: {external: {name: real}}
        """
    ).task.container.mounts
    assert [(m.type, m.source, m.target) for m in mounts] == [
        (api.MOUNT_TYPE_VOLUME, "", "/anon"),
        (api.MOUNT_TYPE_VOLUME, "s_data", "/data"),
        (api.MOUNT_TYPE_VOLUME, "s_d", "/d"),
        (api.MOUNT_TYPE_BIND, "/home/me/d", "/home"),
        (api.MOUNT_TYPE_TMPFS, "", "/t"),
        (api.MOUNT_TYPE_VOLUME, "real", "/theirs"),
        (api.MOUNT_TYPE_TMPFS, "", "/run"),
    ]
    assert mounts[1].read_only
    assert (mounts[1].volume_driver, mounts[1].volume_options["o"]) == ("nfs", "addr")
    assert (mounts[4].tmpfs_size_bytes, mounts[4].tmpfs_mode) == (1 << 20, 0o700)
    assert mounts[5].volume_no_copy
    # External volumes get no stack label, so removing the stack keeps them.
    stack = {"com.docker.stack.namespace": "s"}
    assert [dict(mounts[n].volume_labels) for n in (1, 2, 5)] == [stack | {"a": "b"}, stack, {}]
    assert (mounts[6].tmpfs_size_bytes, mounts[6].tmpfs_mode) == (2 << 20, 0o755)


def test_secrets_and_configs(files):
    files.write("s.txt", "hush")
    files.environment = {"TOKEN": "t"}
    stack = files.stack(
        """\
        services:
          web:
            image: x
            secrets: [file, {source: token, target: /t, uid: "1", mode: 0400}, theirs]
            configs: [{source: inline, target: /etc/c}, inline2]
        secrets:
          file: {file: ./s.txt}
          token: {environment: TOKEN, name: my_token}
          theirs: {external: true}
        configs:
          inline: {content: "a=b"}
          inline2: {content: "c", labels: {x: y}}
        """
    )
    assert stack.name == "s"
    assert {(s.annotations.name, s.data) for s in stack.secrets} == {
        ("s_file", b"hush"),
        ("my_token", b"t"),
    }
    assert [(c.annotations.name, c.data) for c in stack.configs] == [
        ("s_inline", b"a=b"),
        ("s_inline2", b"c"),
    ]
    container = stack.services[0].task.container
    assert [(s.secret_name, s.file.name) for s in container.secrets] == [
        ("s_file", "file"),
        ("my_token", "/t"),
        ("theirs", "theirs"),
    ]
    assert (container.secrets[1].file.uid, container.secrets[1].file.mode) == (1, 0o400)
    assert [c.file.name for c in container.configs] == ["/etc/c", "/inline2"]


def test_dependencies_come_first_with_their_conditions(files):
    stack = files.stack(
        """\
        services:
          web:
            image: x
            depends_on:
              db: {condition: service_healthy}
              init: {condition: service_completed_successfully}
              gone: {condition: service_started, required: false}
          init: {image: x, restart: "no", depends_on: [db]}
          db: {image: x}
        """
    )
    assert [s.annotations.name for s in stack.services] == ["s_db", "s_init", "s_web"]
    assert [(d.service_name, d.condition) for d in stack.services[2].depends_on] == [
        ("s_db", api.DEPENDENCY_CONDITION_HEALTHY),
        ("s_init", api.DEPENDENCY_CONDITION_COMPLETED),
    ]
    assert stack.services[1].task.restart.condition == api.RESTART_CONDITION_NONE


def test_unused_keys_are_reported_with_their_line(files):
    stack = files.stack(
        """\
        x-anything: 1
        services:
          web:
            image: x
            container_name: cc
            uts: host
            x-mine: 1
            ports: ["127.0.0.1:80:80"]
            build: {context: ., privileged: true}
            networks:
              front: {aliases: [www], ipv4_address: 1.2.3.4}
          db: {image: x, networks: {front: }, ports: ["0.0.0.0:81:81", "[::]:82:82"]}
        networks:
          front: {internal: true, ipam: {driver: x}}
        """
    )
    assert format_notes(stack.notes) == [
        "compose.yml:6,9,14: These settings are ignored: privileged, uts, ipam.driver"
    ]
    assert list(stack.services[0].task.networks[0].aliases) == ["web", "cc", "www"]


def test_port_on_0000_has_ipv6_only_if_listed_again(files):
    ports = '["0.0.0.0:81:81", "0.0.0.0:82:82", "[::]:82:82", "83:83"]'
    (web,) = files.stack(f"services: {{web: {{image: x, ports: {ports}}}}}").services
    assert [port.ipv4_only for port in web.endpoint.ports] == [True, False, False]


def test_the_size_of_the_shared_memory(files):
    text = """\
        services:
          web:
            image: x
            shm_size: 128mb
        """
    (mount,) = files.spec(text).task.container.mounts
    assert (mount.target, mount.tmpfs_size_bytes, mount.tmpfs_mode) == (
        "/dev/shm", 128 << 20, 0o1777,
    )  # fmt: skip
    whoever_mounts_it = files.spec(f"{text}    tmpfs: /dev/shm:size=1m\n")
    (mount,) = whoever_mounts_it.task.container.mounts
    assert mount.tmpfs_size_bytes == 1 << 20


def test_version_2_limits_are_read_from_the_service(files):
    spec = files.spec(
        """\
        version: '2.4'
        services:
          web:
            image: x
            mem_limit: 64m
            mem_reservation: 32m
            cpus: 0.5
            pids_limit: 9
            restart: on-failure:4
            scale: 2
        """
    )
    resources = spec.task.resources
    assert (resources.limits.memory_bytes, resources.reservations.memory_bytes) == (
        64 << 20,
        32 << 20,
    )
    assert (resources.limits.nano_cpus, resources.pids_limit) == (SECOND // 2, 9)
    assert spec.task.restart.max_attempts == 4
    assert spec.replicated.replicas == 2
