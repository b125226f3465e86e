"""A deployer of `shop` and a viewer work next to the admin's stack `bank`.

See docs/design/security.md.
"""

import json
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

import pytest
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from swarm import api
from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.client import Client, RefusedError, SwarmError
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.cores.stacks_with_users import MARKER, spec_of
from tests.support.docker.cli import DockerCli
from tests.support.hostile.specs import ALWAYS_REFUSED, NEEDS_HOST_ACCESS
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.shop import copy_shop, load_shop_images, read_title
from tests.support.needs import needs
from tests.support.waiting import until

pytestmark = needs("dockerd", "busybox", "docker")

CONTROL = DESCRIPTOR.services_by_name["Control"]
BANK = f"""
services:
  db:
    image: base
    command: [sh, -c, "echo {MARKER}; sleep 1d"]
    environment: [PASSWORD={MARKER}]
    healthcheck: {{test: "echo {MARKER}", interval: 1s}}
    stop_signal: KILL
    secrets: [key]
    configs: [conf]
    volumes: ["data:/{MARKER}"]
    labels: {{password: {MARKER}}}
    deploy: {{labels: {{swarm.snapshot.before: "echo {MARKER}", password: {MARKER}}}}}
  broken:
    image: base
    entrypoint: /{MARKER}
    volumes: ["share:/share"]
    deploy: {{restart_policy: {{max_attempts: 1, delay: 0s}}}}
secrets: {{key: {{file: key}}}}
configs: {{conf: {{file: key}}}}
volumes:
  data:
  share: {{driver_opts: {{type: none, o: bind, device: /{MARKER}}}}}
"""
SHOP = """
services:
  web:
    image: shop/web:1
    command: [sh, -c, "echo version $$V; sleep 1d"]
    environment: [V=%s]
    stop_signal: KILL
    secrets: [key]
    volumes: ["files:/data"]
    networks: [default, proxy]
    deploy: {update_config: {monitor: 1ms}}
secrets: {key: {file: key}}
volumes: {files: }
networks: {proxy: {external: true}}
"""


@dataclass
class User:
    """Runs swarmctl with only a token and an empty home folder."""

    home: Path
    token: str = field(repr=False)

    def start(self, line: str) -> subprocess.Popen[str]:
        env = {"HOME": str(self.home), "SWARM_TOKEN": self.token, "PYTHONPATH": ":".join(sys.path)}
        words = [sys.executable, "-m", "swarm.cli", *shlex.split(line)]
        pipes = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
        }
        return subprocess.Popen(words, env=env, cwd=self.home, text=True, **pipes)

    def run(self, line: str, code: int = 0) -> str:
        with self.start(line) as process:
            output = process.communicate()[0]
        assert process.returncode == code, f"{line}: {output}"
        return output

    def connect(self) -> Client:
        return Client.from_env({"HOME": str(self.home), "SWARM_TOKEN": self.token})

    @contextmanager
    def serve_docker(self) -> Iterator[DockerCli]:
        with self.start(f"system serve unix://{self.home}/d.sock") as server:
            try:
                assert server.stdout.readline().startswith("export DOCKER_HOST=")
                yield DockerCli(self.home / "d.sock")
            finally:
                server.terminate()


def write_busybox(archive: Path, name: str) -> None:
    links = [Entry(f"bin/{one}", link="busybox") for one in ("sh", "sleep", "cat", "nc")]
    program = Entry("bin/busybox", Path(shutil.which("busybox")).read_bytes())
    write_archive(archive, name, [Entry("bin"), program, *links], {"Env": ["PATH=/bin"]})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("bank")
    write_busybox(folder / "base.tar", "base")
    (folder / "key").write_text(MARKER)
    (folder / "password").write_text(MARKER * 2)
    (folder / "compose.yml").write_text(BANK)
    with closing(Clusters()) as clusters:
        made = clusters.up(3, 1, "oci", detects_failures=True)
        # Each step of a backup waits for a heartbeat.
        made.do("swarm", "update", "--dispatcher-heartbeat", "2s")
        made.do("image", "load", "-i", f"{folder}/base.tar")
        for name in ("proxy", "other"):
            made.do("network", "create", name)
        made.do("stack", "deploy", "--detach", "-c", f"{folder}/compose.yml", "bank")
        made.do(
            "backup",
            "target",
            "add",
            "--password-file",
            f"{folder}/password",
            "offsite",
            "node:worker-1",
        )
        until(lambda: MARKER in made.do("service", "logs", "bank_db"))
        until(lambda: MARKER in made.do("service", "ps", "--no-trunc", "bank_broken"))
        yield made


def add_user(cluster: Cluster, factory: pytest.TempPathFactory, line: str) -> User:
    return User(factory.mktemp("home"), cluster.do("user", "create", *line.split()).strip())


@pytest.fixture(scope="module")
def deployer(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> User:
    rights = "ci --role deployer --stack shop --network proxy --publish 8091"
    user = add_user(cluster, tmp_path_factory, rights)
    write_busybox(user.home / "web.tar", "shop/web:1")
    (user.home / "key").write_text("own secret")
    user.run("image load -i web.tar")
    return user


@pytest.fixture(scope="module")
def viewer(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> User:
    return add_user(cluster, tmp_path_factory, "vi --role viewer")


def deploy(user: User, version: str) -> None:
    (user.home / "compose.yml").write_text(SHOP % version)
    user.run("stack deploy -q -c compose.yml shop")


def count_refusals(cluster: Cluster) -> int:
    return sum(int(row["Count"]) for row in cluster.rows("audit", "--refused"))


def test_one_string_is_enough_for_a_stack(cluster: Cluster, deployer: User, viewer: User) -> None:
    before = count_refusals(cluster)
    deploy(deployer, "1")
    deploy(deployer, "2")
    assert "version 2" in deployer.run("service logs shop_web")
    assert deployer.run("exec shop_web cat /run/secrets/key") == "own secret"
    deployer.run("stack rollback -q shop")
    assert deployer.run("exec shop_web sh -c 'echo $V'") == "1\n"
    job = "run --rm --name shop_x --network none shop/web:1 cat /nothing"
    assert "/nothing" in deployer.run(job, 1)
    deployer.run("cp shop_web:/bin/busybox copy")
    for line in ("stack history shop", "explain service shop_web", "service scale -d shop_web=1"):
        deployer.run(line)
    lists = "service ls,stack ls,stack ps bank,service inspect --pretty bank_db,node ls,info,ps -a"
    lists += ",volume ls,image ls,network ls,secret ls,config ls,system df,events --until 0s,audit"
    for user, line in product((deployer, viewer), lists.split(",")):
        assert MARKER not in user.run(line)
    assert "bank_db" in viewer.run("service ls")
    deployer.run("stack rm shop")

    with deployer.serve_docker() as docker:
        assert "Swarm: active" in docker.do("info")
        docker.do("stack", "deploy", "-c", f"{deployer.home}/compose.yml", "shop")
        until(lambda: "version 2" in docker.do("service", "logs", "shop_web"))
        assert json.load(docker.get("/swarm"))["JoinTokens"]["Worker"].startswith("only-admins")
        docker.do("stack", "rm", "shop")
    deployer.run("compose -p shop up -q -d")
    deployer.run("compose -p shop down -v")
    assert count_refusals(cluster) == before


def list_versions(client: Client) -> set[tuple[str, int]]:
    rows = (*client.networks.list(), *client.secrets.list(), *client.images.list())
    services = {(view.service.id, view.service.revision) for view in client.services.list()}
    return services | {(row.id, row.meta.version) for row in rows}


def test_no_way_out_on_any_path(cluster: Cluster, deployer: User) -> None:
    deploy(deployer, "1")
    cluster.do("network", "create", "shop_net")
    cluster.do("network", "create", "bank_net")
    bind = "type=bind,src=/,dst=/host"
    cluster.do("service", "update", "-d", "--mount-add", f"{bind},readonly", "shop_web")
    cluster.do("service", "update", "-d", "--mount-rm", "/host", "shop_web")
    (deployer.home / "bad.yml").write_text((SHOP % 1).replace("files:/data", "/:/host"))
    message = "User ci may not mount the node's folder / in service shop_web. Remove it, use a"
    with (
        cluster.connect() as admin,
        deployer.connect() as client,
        deployer.serve_docker() as docker,
    ):
        rows, before = list_versions(admin), count_refusals(cluster)
        lines = [f"service update --mount-add {bind} shop_web", "stack deploy -c bad.yml shop"]
        lines += [*(f"{line} --plan" for line in lines), "service rollback shop_web"]
        for line in lines:
            assert message in deployer.run(line, 1)
        assert message in docker.run("service", "update", "--mount-add", bind, "shop_web").stderr
        assert docker.get("/services/bank_db", "DELETE").status == 403
        move = "service update --label-add com.docker.stack.namespace=bank shop_web"
        assert "belongs to stack bank" in deployer.run(move, 1)
        for text, words in (ways := NEEDS_HOST_ACCESS | ALWAYS_REFUSED).items():
            with pytest.raises(RefusedError) as raised:
                client.services.create(spec_of("shop_new", text))
            assert words in str(raised.value)
        assert list_versions(admin) == rows
        until(lambda: count_refusals(cluster) == before + len(lines) + 3 + len(ways))
    deployer.run("compose -p shop down -v")


def fill_request(request: Message, text: str, depth: int = 0) -> Message:
    """Put the text into each of the request's strings."""
    for part in request.DESCRIPTOR.fields:
        value = getattr(request, part.name)
        if part.message_type and not part.message_type.GetOptions().map_entry and depth < 2:
            fill_request(value.add() if part.is_repeated else value, text, depth + 1)
        elif part.type == part.TYPE_STRING and part.is_repeated:
            value.append(text)
        elif part.type == part.TYPE_STRING and part.name != "request_id":
            setattr(request, part.name, text)
    return request


def call_raw(client: Client, method: MethodDescriptor, request: Message) -> str:
    """Return all that the manager answers within two seconds, also if it is an error."""
    answers: list[object] = []

    def call(stubs) -> None:
        sent = iter([request]) if method.client_streaming else request
        answer = getattr(stubs.control, method.name)(sent, timeout=2)
        answers.extend(answer if method.server_streaming else [answer])

    try:
        client.call_once(call)
    except SwarmError as error:
        answers.append(error)
    return "".join(map(str, answers))


def test_no_answer_has_another_stacks_marker(
    cluster: Cluster, deployer: User, viewer: User
) -> None:
    with cluster.connect() as admin, deployer.connect() as ci, viewer.connect() as vi:
        broken, secret = admin.services.get("bank_broken").service, admin.secrets.get("bank_key")
        texts = ["bank", "bank_db", "bank_conf", "bank_data", broken.id, secret.id]
        texts += [*cluster.running("bank_db"), *(view.node.id for view in admin.nodes.list())]
        tables = [api.TABLE_NODE, api.TABLE_SERVICE, api.TABLE_SERVICE_REVISION, api.TABLE_TASK]
        special = [
            *(api.WatchRequest(tables=[one]) for one in api.Table.values()),
            api.WatchRequest(tables=tables, after_store_version=1),
            events := api.EventsRequest(since_ns=1),
            api.EventsRequest(since_ns=1, kinds=["container", "volume", "network", "image"]),
            api.WatchProblemsRequest(with_drill=True),
            api.ExplainRequest(service="bank_broken"),
            api.ServiceLogsRequest(references=["bank_db"], options={"stdout": True, "tail": -1}),
        ]
        calls = []
        for method in CONTROL.methods:
            make = GetMessageClass(method.input_type)
            filled = [make(), *(fill_request(make(), text) for text in texts)]
            calls += [(method, one) for one in (*filled, *special) if isinstance(one, make)]
        calls = list({(m.name, one.SerializeToString()): (m, one) for m, one in calls}.values())
        rows = list_versions(admin)
        with ThreadPoolExecutor(8) as pool:
            for client in (ci, vi):
                answers = list(pool.map(lambda call, c=client: call_raw(c, *call), calls))
                pairs = zip(calls, answers, strict=True)
                assert not {method.name for (method, _), text in pairs if MARKER in text}
                assert any("bank_broken" in text for text in answers)
        assert list_versions(admin) == rows
        assert MARKER in call_raw(admin, CONTROL.methods_by_name["Events"], events)

    def guess(content: str) -> list[str]:
        (deployer.home / "guess").write_text(content)
        text = "services: {db: {image: base, secrets: [key]}}\nsecrets: {key: {file: guess}}"
        (deployer.home / "guess.yml").write_text(text)
        return [
            deployer.run(f"stack deploy {flag} -c guess.yml bank", 1) for flag in ("", "--plan")
        ]

    assert guess(MARKER) == guess("wrong")


def test_build_reaches_no_other_build_and_no_task(cluster: Cluster, deployer: User) -> None:
    server = "while true; do echo reached | nc -l -p 80; done"
    flags = ("--name", "lone", "--mode", "global", "--stop-signal", "KILL")
    cluster.do("service", "create", "-q", *flags, "base", "sh", "-c", server)
    with cluster.connect() as admin:
        tasks = admin.tasks.list(service_ids=[admin.services.get("lone").service.id])
    addresses = " ".join(view.task.status.container.local_address for view in tasks)
    first = tasks[0].task.status.container.local_address
    assert "reached" in cluster.do("exec", tasks[0].task.id, "nc", "-w", "2", first, "80")
    folder, cache = deployer.home / "context", "RUN --mount=type=cache,target=/c"
    folder.mkdir()
    (folder / "Dockerfile").write_text(f"FROM base\n{cache} echo {MARKER} >/c/admin")
    for host in cluster.hosts():
        cluster.do("-H", host, "build", "-q", "-t", "bank/app", str(folder))
    probe = f"cat /c/admin; for a in {addresses}; do nc -w 1 $a 80; done; echo x >/c/ci"
    (folder / "Dockerfile").write_text(f"FROM base\n{cache} {probe}")
    output = deployer.run("build -t shop/app context")
    assert "can't open '/c/admin'" in output
    assert "reached" not in output
    assert "image name bank/app" in deployer.run("build -t bank/app context", 1)
    cluster.do("service", "rm", "lone")

    # A stack's build may have any name in its file, and replaces no other stack's image.
    banks = cluster.do("image", "inspect", "--format", "{{.Id}}", "bank/app")
    (folder / "Dockerfile").write_text("FROM base\nRUN echo shop >/owner")
    keys = "build: context, image: bank/app, pull_policy: build, command: sleep 999, init: true"
    named = f"services: {{app: {{{keys}}}}}"
    (deployer.home / "named.yml").write_text(named)
    deployer.run("stack deploy -c named.yml shop")
    assert cluster.do("exec", "shop_app", "cat", "/owner") == "shop\n"
    assert cluster.do("image", "inspect", "--format", "{{.Id}}", "bank/app") == banks
    cluster.do("service", "rm", "shop_app")


def test_volume_keeps_no_options_from_an_admin(cluster: Cluster, deployer: User) -> None:
    check_inherits_no_options(cluster, deployer)


def check_inherits_no_options(cluster: Cluster, deployer: User) -> None:
    flags = (
        "-q --name shop_etc --network none --stop-signal KILL --constraint node.hostname==manager-1"
    )
    options = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/etc"
    line = f"service create {flags} --mount src=shop_etc,dst=/v,{options} shop/web:1 sleep 1d"
    cluster.do(*line.split())
    deployer.run("service update -d --mount-add src=shop_etc,dst=/v shop_etc")
    until(lambda: "a deployer may not use" in deployer.run("service ps --no-trunc shop_etc"))
    deployer.run("service rm shop_etc")


@needs("postgresql", "python3-psycopg2", "restic")
def test_deployer_runs_the_shop_and_its_backups(
    cluster: Cluster, deployer: User, tmp_path: Path
) -> None:
    load_shop_images(cluster, tmp_path)
    folder = copy_shop(deployer.home / "example")
    text = (folder / "compose.yaml").read_text()
    placed = "deploy:\n      placement: {constraints: [node.role==manager]}\n"
    (folder / "compose.yaml").write_text(text.replace("deploy:\n", placed, 1))
    line = "stack deploy -c example/compose.yaml shop"
    deployer.run(line)
    assert read_title(cluster.address("manager-1"))
    assert "Building image" not in deployer.run(line)
    deployer.run("backup create shop_data")
    assert len(deployer.run("backup ls -q -f type=backup shop_data").split()) == 1
    deployer.run("backup restore --force shop_data")
    for line in (
        "create bank_data",
        "restore --as shop bank",
        "restore --as bank2 shop",
        "cp bank:data -",
    ):
        assert "User ci may not" in deployer.run(f"backup {line}", 1)
    cluster.do("volume", "create", "bank_spare")
    deployer.run("run --rm --name shop_once --network none -v shop_spare:/v base sleep 0")
    until(lambda: "shop_spare" in deployer.run("volume ls --filter dangling=true"))
    assert "shop_spare" in deployer.run("volume prune -af")
    assert "bank_spare" in cluster.do("volume", "ls")


@needs("dockerd")
def test_engine_of_a_node_is_not_shared(clusters: Clusters, tmp_path_factory) -> None:
    cluster = clusters.up(1, 0, "docker")
    deployer = add_user(cluster, tmp_path_factory, "ci --role deployer --stack shop")
    write_busybox(deployer.home / "web.tar", "shop/web:1")
    deployer.run("image load -i web.tar")
    with cluster.connect() as admin:
        image = f"base@{admin.images.list()[0].id}"
    deployer.run(f"run --rm --name shop_x --network none {image} sleep 0")
    engine = DockerCli(Path(cluster.docker_host.removeprefix("unix://")), deployer.home)
    assert "base" not in engine.do("images", "--format", "{{.Repository}}")
    (deployer.home / "Dockerfile").write_text("FROM shop/web:1\nCOPY Dockerfile /")
    deployer.run("build .")
    assert "base" not in engine.do("images", "--format", "{{.Repository}}")
    check_inherits_no_options(cluster, deployer)
