"""A pasted Compose file can't read the dashboard's machine, and an edit changes nothing else."""

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.files.local_disk import LocalDisk
from swarm.client.operations.history import find_differences
from swarm.client.operations.stacks.stacks import (
    deploy_request,
    load_stack,
    read_project,
    read_stack,
)
from swarm.compose.files.file_mounts import apply_project_files
from swarm.compose.files.persistent_paths import ClusterData
from swarm.compose.files.project_files import place_files
from swarm.gateways.dashboard.definitions import edit_stack, read_pasted_stack, write_definition
from swarm.manager.core.controlapi.stacks import stack
from tests.support.cores.small_cluster import SmallCluster
from tests.support.paths import ROOT

DIGEST = f"@sha256:{'1' * 64}"
EVERY_KEY = """
services:
  web:
    image: nginx:1
    entrypoint: [sh, -c]
    command: ["echo $$HOME\\n'x'"]
    environment: {A: "007", B: "", C: "a=$$b", D: "true", E: "{{.Node.ID}}"}
    labels: {own: "1.10"}
    container_name: front
    hostname: www
    working_dir: /app
    user: "33:33"
    group_add: [audio]
    tty: true
    stdin_open: true
    read_only: true
    init: true
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    healthcheck: {test: [CMD, "true"], interval: 1.5s, timeout: 2s, retries: 9, start_period: 1m}
    extra_hosts: ["mail=10.1.1.1", "six=::1"]
    dns: [9.9.9.9]
    dns_search: [example.com]
    dns_opt: [ndots:2]
    sysctls: {net.core.somaxconn: 1024}
    ulimits: {nofile: {soft: 1, hard: 2}}
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    privileged: true
    pid: host
    ipc: host
    devices: ["/dev/fuse:/dev/f:rw"]
    memswap_limit: 2G
    logging: {driver: json-file, options: {max-size: 1m}}
    ports: ["80:8000", "127.0.0.1:53:53/udp", "9000", {target: 1, published: 2, mode: host}]
    networks: {default: {}, back: {aliases: [api]}}
    volumes: ["data:/a:ro", "other:/b", "/srv:/c", "/d"]
    shm_size: 1m
    secrets: [key, {source: key, target: copy, uid: "33", mode: "0400"}]
    configs: [notes]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy:
      replicas: 0
      labels: {swarm.drill: accept}
      placement: {constraints: [node.role==worker], preferences: [{spread: node.labels.zone}]}
      resources: {limits: {cpus: "0.25", memory: 1G, pids: 99}, reservations: {memory: "7000001"}}
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3, window: 1h}
      update_config: {parallelism: 0, order: start-first, max_failure_ratio: 0.1, monitor: 0s}
      rollback_config: {failure_action: continue, delay: 2s}
  migrate: {image: app, network_mode: host, deploy: {mode: replicated-job}}
  agent: {image: app, network_mode: bridge, deploy: {mode: global, endpoint_mode: dnsrr}}
  plain: {image: app, environment: {F: "{{level}}"}, mem_limit: 1G, depends_on: [migrate]}
  spare: {image: app, scale: 0, restart: "on-failure:2", healthcheck: {test: "false"}}
networks: {back: {internal: true}}
volumes: {data: {labels: {a: b}}, other: {name: data, external: true}}
secrets: {key: {environment: KEY}}
configs: {notes: {content: first}}
"""
HIDDEN_SETTINGS = """
services:
  db: {image: db}
  web:
    image: web
    links: ["db:database"]
    volumes: ["data:/a"]
    tmpfs: ["/t:exec"]
    security_opt: ["no-new-privileges:true", "seccomp=profile"]
volumes: {data: }
"""


class Deployed(SmallCluster):
    """A cluster with the stack "shop", whose images are pinned."""

    def __init__(self, first) -> None:
        super().__init__()
        for spec in first.services:
            spec.task.container.image += DIGEST
        self.deploy(first)

    def deploy(self, wanted) -> list[str]:
        """Return the names of the objects that the deployment has changed."""
        request = deploy_request(wanted, prune=True)
        transaction, changes = stack.deploy(self.store, request, self.ids, self.now_ns, "ann")
        self.request(transaction)
        return [change.name for change in changes if change.action != api.STACK_ACTION_UNCHANGED]

    def specs(self) -> dict[str, api.ServiceSpec]:
        return {row.name: self.store.spec(row.id, row.revision) for row in self.store.services()}

    def edit(self, old: str = "", new: str = "", loaded: str = "") -> list[str]:
        loaded = loaded or write_definition("shop", self.specs())
        assert old in loaded
        texts = (loaded, loaded.replace(old, new, 1))
        edited = edit_stack(self.specs(), *(read_pasted_stack("shop", text) for text in texts))
        changed = self.deploy(edited)
        assert set(edited.names) <= set(changed), (
            "a deployment would repeat the others' failed runs"
        )
        return changed


@pytest.fixture
def shop() -> Deployed:
    project = read_project([str(ROOT / "examples/shop/compose.yaml")], {})
    return Deployed(read_stack(project, "shop"))


@pytest.fixture
def every_key(tmp_path) -> Deployed:
    (tmp_path / "compose.yaml").write_text(EVERY_KEY)
    return Deployed(load_stack("shop", str(tmp_path / "compose.yaml"), environment={"KEY": "k"}))


def compose(lines: str, top: str = "") -> str:
    return f"services:\n  web:\n    image: nginx\n    {lines}\n{top}"


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (compose("env_file: [a.env, /etc/hostname]"), "./a.env, /etc/hostname"),
        (compose("build: app"), "./app"),
        (compose("volumes: ['./data:/data', '~/x:/x']"), "./data, ./~/x"),
        (compose("volumes: ['../site:/site:ro']"), "../site"),
        (compose("extends: {file: base.yml, service: web}"), "./base.yml"),
        (compose("secrets: [key]", "secrets: {key: {file: /etc/hostname}}"), "/etc/hostname"),
    ],
)
def test_file_that_needs_other_files_is_refused_by_name(text, named):
    with pytest.raises(SwarmError, match=f"needs other files: {named}\\. "):
        read_pasted_stack("shop", text)


def test_variables_of_the_dashboards_machine_are_not_used():
    stack = read_pasted_stack("shop", compose("environment: ['A=${PATH}', HOME]"))
    assert "/" not in str(stack.services[0].task.container.env)
    assert stack.notes[0].item == "PATH"


def test_definition_alone_describes_the_whole_stack(every_key):
    before = every_key.specs()
    written = read_pasted_stack("shop", write_definition("shop", before))
    for spec in written.services:
        spec.task.container.image += DIGEST
    every_key.deploy(written)
    assert [find_differences(spec, every_key.specs()[name]) for name, spec in before.items()] == [
        []
    ] * 5
    containers = {name: spec.task.container for name, spec in every_key.specs().items()}
    assert [name for name, one in containers.items() if not one.health_is_advisory] == ["shop_web"]


def test_definition_without_edits_changes_nothing(shop, every_key):
    assert shop.edit() == every_key.edit() == []
    assert DIGEST not in write_definition("shop", shop.specs())


@pytest.mark.parametrize(
    ("old", "new", "difference"),
    [
        ("replicas: 2", "replicas: 0", "~ Mode.Replicated.Replicas: 2 -> 0"),
        (
            "        swarm.canary: '1'\n",
            "        a: b\n",
            "+ Labels.a, - Labels.swarm.canary: 1",
        ),
        (
            "update_config:\n",
            "update_config:\n        parallelism: 0\n",
            "~ UpdateConfig.Parallelism: 1 -> 0",
        ),
        ("    - 8091:8000\n", "    - 8091:8000\n    init: false\n", "+ ContainerSpec.Init: false"),
    ],
)
def test_edit_changes_only_what_was_edited(shop, old, new, difference):
    before = shop.specs()["shop_web"]
    assert shop.edit(old, new) == ["shop_web"]
    assert ", ".join(map(str, find_differences(before, shop.specs()["shop_web"]))) == difference


def test_edit_keeps_what_others_have_changed_meanwhile(shop):
    loaded = write_definition("shop", shop.specs())
    shop.edit("services:\n", "services:\n  cache: {image: redis}\n")
    shop.edit("POSTGRES_USER: shop\n", "POSTGRES_USER: shop\n      NEW: a\n")
    shop.remove_service(shop.store.service_by_name("shop_report").id)
    assert shop.edit("POSTGRES_USER: shop", "POSTGRES_USER: b", loaded) == ["shop_db"]
    assert {"NEW=a", "POSTGRES_USER=b"} < set(shop.specs()["shop_db"].task.container.env)
    with pytest.raises(SwarmError, match="Somebody has removed service shop_report"):
        shop.edit("max_attempts: 3", "max_attempts: 4", loaded)


def test_edit_keeps_hidden_settings_of_its_neighbours(tmp_path):
    (tmp_path / "profile").write_text(' {"defaultAction": "SCMP_ACT_ALLOW"}')
    (tmp_path / "compose.yaml").write_text(HIDDEN_SETTINGS)
    project = read_project([str(tmp_path / "compose.yaml")], {})
    cluster = Deployed(read_stack(project, "shop"))
    cluster.edit("data:/a", "data:/b")
    cluster.edit("    security_opt:\n    - no-new-privileges=true\n", "")
    cluster.edit("    image: web\n", "    image: web\n    networks: {default: {aliases: [www]}}\n")
    task = cluster.specs()["shop_web"].task
    assert task.networks[0].links == ["shop_db:database"]
    assert [(m.target, m.tmpfs_options) for m in task.container.mounts] == [
        ("/t", ["exec"]),
        ("/b", []),
    ]
    assert task.container.privileges.seccomp_mode == "custom"
    with pytest.raises(SwarmError, match="web depends on db, which doesn't exist"):
        cluster.edit("  db:", "  store:")
    linked = "      db:\n        condition: service_started\n        restart: true\n"
    cluster.edit(f"    depends_on:\n{linked}", "")
    assert cluster.edit("  db:", "  store:") == ["shop_db", "shop_store"]
    assert not cluster.specs()["shop_web"].depends_on


def test_edit_keeps_the_files_that_were_sent(tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/index.html").touch()
    (tmp_path / "c.yml").write_text(compose("volumes: [./site:/www:ro, ./data:/data]"))
    first, disk = load_stack("shop", str(tmp_path / "c.yml")), LocalDisk(str(tmp_path))
    apply_project_files(first, place_files(first, disk, ClusterData()), disk)
    cluster = Deployed(first)
    before = cluster.specs()["shop_web"]
    assert cluster.edit("    image:", "    hostname: www\n    image:") == ["shop_web"]
    paths = {one.path for one in find_differences(before, cluster.specs()["shop_web"])}
    assert paths == {"ContainerSpec.Hostname", "Networks"}


def test_edit_can_rename_a_service_and_replace_a_config(every_key):
    assert every_key.edit("  agent:", "  helper:") == ["shop_agent", "shop_helper"]
    external = "    name: shop_notes\n    external: true\n"
    assert every_key.edit(external, "    content: second\n") == ["shop_notes_v2", "shop_web"]
