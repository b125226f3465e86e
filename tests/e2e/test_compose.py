"""The verbs of `swarmctl compose` with real containers on two nodes."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.cli.framework.help import example_of
from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.needs import needs
from tests.support.waiting import until

pytestmark = [on_oci, needs("dockerd")]

# Every file can use `<<: *demo`.
HEAD = "x-demo: &demo {image: swarm/demo, init: true}\n"


class Project:
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.words = ("compose", "-p", "shop", "-f", str(folder / "compose.yaml"))
        self.processes: list[subprocess.Popen[bytes]] = []

    def write(self, text: str) -> None:
        (self.folder / "compose.yaml").write_text(HEAD + textwrap.dedent(text))

    def run(self, line: str, *words: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.run(*self.words, *line.split(), *words)

    def do(self, line: str, *words: str) -> str:
        return self.cluster.do(*self.words, *line.split(), *words)

    def start(self, line: str) -> subprocess.Popen[bytes]:
        """Run a command in the background. `await_output` sees what it prints."""
        with (self.folder / "output").open("w") as output:
            process = subprocess.Popen(
                [sys.executable, "-m", "swarm.cli", *self.words, *line.split()],
                env=self.cluster.environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.processes.append(process)
        return process

    def await_output(self, text: str) -> None:
        until(lambda: text in (self.folder / "output").read_text(), saying=text)


@pytest.fixture
def project(cluster: Cluster, tmp_path: Path) -> Iterator[Project]:
    made = Project(cluster, tmp_path)
    yield made
    for process in made.processes:
        process.kill()
        process.wait()
        print((tmp_path / "output").read_text())
    made.do("down -v --remove-orphans --timeout 0")


def test_up_shows_output_and_ends_with_its_services(project: Project):
    project.write(r"""
        services:
          hello: {<<: *demo, command: 'sh -c "x=5; echo value \$${x}"'}
          fails:
            <<: *demo
            command: sh -c 'exit 3'
            restart: 'no'
            depends_on: {hello: {condition: service_completed_successfully}}
        """)
    for _ in range(2):
        assert project.do("up -q").splitlines() == [
            "hello-1  | value 5",
            "hello-1 exited with code 0",
            "fails-1 exited with code 3",
        ]
    assert project.run("wait fails").returncode == 3
    assert project.do("rm -f hello") == "shop_hello\n"
    assert project.do("ps -a --services") == "fails\n"


def test_exit_code_from_stops_the_other_services(project: Project):
    project.write("""
        services:
          db:
            <<: *demo
            container_name: my-db
            restart: always
            # As in Docker Compose, an unhealthy container keeps running and can be reached.
            healthcheck: {test: 'false', interval: 1s, retries: 1}
          test:
            <<: *demo
            command: sh -c 'until wget -qO /dev/null my-db:8000; do sleep 0.1; done; exit 7'
        """)
    done = project.run("up --exit-code-from test")
    assert done.returncode == 7, done.stderr
    assert project.do("ps -q") == ""
    project.do("start db")
    assert project.cluster.do("exec", "my-db", "echo", "found") == "found\n"
    until(lambda: "demo listens" in project.cluster.do("logs", "my-db"), saying="its log")


@pytest.mark.parametrize(
    ("keys", "condition", "error"),
    [
        (
            "healthcheck: {test: 'false', interval: 100ms, retries: 1}",
            "service_healthy",
            "Service shop_db runs, but fails its health check.",
        ),
        (
            "command: sh -c 'exit 4'",
            "service_completed_successfully",
            "Service shop_db: a task ended and won't be restarted (task: non-zero exit (4)).",
        ),
    ],
    ids=["unhealthy", "failed"],
)
def test_up_and_run_end_if_a_dependency_fails(project: Project, keys, condition, error):
    project.write(f"""
        services:
          db: {{<<: *demo, {keys}}}
          web: {{<<: *demo, depends_on: {{db: {{condition: {condition}}}}}}}
        """)
    for line in ("up -d", "run web true"):
        done = project.run(line)
        assert done.returncode == 1
        assert error in done.stderr
    assert project.do("ps -a -q web") == ""


def test_ctrl_c_stops_and_up_keeps_data_and_order(project: Project):
    project.write("""
        services:
          db:
            <<: *demo
            command: sh -c 'echo row >>/data/rows; sleep 1; exec httpd -f -p 80 -h /data'
            healthcheck: {test: wget -qO- 127.0.0.1/rows, interval: 500ms, retries: 1000}
            volumes: [/data]
          web:
            <<: *demo
            command: sh -c 'echo rows $$(wget -qO- db/rows | wc -l); exec sleep 1000'
            depends_on: {db: {condition: service_healthy}}
        """)
    for rows in (1, 2):
        process = project.start("up")
        project.await_output(f"web-1  | rows {rows}")
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130
        project.await_output("web-1 exited with code 143\ndb-1 exited with code 143")
        assert project.do("ps -q") == ""
    project.do("start")
    until(lambda: "rows 3" in project.do("logs web"))


def test_run_has_the_settings_of_its_service(project: Project):
    (project.folder / "key").write_text("old")
    project.write("""
        services:
          db:
            <<: *demo
            healthcheck: {test: wget -qO- 127.0.0.1:8000, interval: 500ms, retries: 1000}
          web:
            <<: *demo
            environment: {A: file, B: file}
            volumes: ["data:/data"]
            secrets: [key]
            ports: ["8000"]
            depends_on: {db: {condition: service_healthy}}
        volumes: {data: }
        secrets: {key: {file: key}}
        """)
    project.do("run --rm --no-deps web sh -c", "cp /run/secrets/key /data")
    assert project.do("ps -a -q") == ""
    (project.folder / "key").write_text("new")
    script = "echo $A $B $PWD $(id -u) $(cat /again/key /run/secrets/key); nc db 8000 && exit 9"
    done = project.run("run -e B=typed -u 7 -w /data -v data:/again --name once web sh -c", script)
    assert (done.returncode, done.stdout) == (9, "file typed /data 7 oldnew\n"), done.stderr
    assert project.do("ps --services") == "db\n"
    assert "already in use" in project.run("run --name once web true").stderr
    name = project.do("run -d -P web").strip()
    until(lambda: "->8000/tcp" in project.do("ps -a web"), saying="its port")
    pruned = project.do("up -d --remove-orphans")
    assert [line for line in pruned.splitlines() if "Removing" in line] == ["Removing service once"]
    assert f"Keeping service {name}" in project.run("down -t 0").stderr
    assert name in project.do("down -t 0 --remove-orphans")


def test_stack_needs_no_files_on_its_nodes(project: Project):
    file_by_folder = {"site": "a", "conf": "a", "data": "a.db"}
    for name, file in file_by_folder.items():
        (project.folder / name).mkdir()
        (project.folder / name / file).write_text(f"{name} ")
    mounts = "./site:/site:ro, ./conf:/conf, ./data:/data"
    project.write(f"services: {{web: {{<<: *demo, volumes: [{mounts}]}}}}")
    deploy = ("stack", "deploy", "-d", "-c", str(project.folder / "compose.yaml"), "shop")
    assert "pass --import ./data" in project.cluster.run(*deploy).stderr
    project.cluster.do(*deploy, "--import", "./data")
    for name in file_by_folder:
        shutil.rmtree(project.folder / name)
    until(lambda: project.cluster.running("shop_web"), saying="the service runs")
    script = "touch /data/b /conf/b && ! touch /site/b && cat /site/a /conf/a /data/a.db"
    assert project.do("exec -T web sh -c", script) == "site conf data "


def test_generated_file_is_edited_before_the_first_start(project: Project):
    project.write("""
        services: {app: {<<: *demo, user: "991", volumes: ["chat:/data"]}}
        volumes: {chat: {}}
    """)
    generate = "umask 77; echo generated >/data/app.yaml; chown -R 991 /data"
    project.do("run --rm -T -u 0 app sh -c", generate)
    project.cluster.do("volume", "cp", "shop_chat:app.yaml", str(project.folder))
    file = project.folder / "app.yaml"
    file.write_text(f"{file.read_text()}edited")
    project.cluster.do("volume", "cp", str(file), "shop_chat:")
    assert project.do("run --rm -T app cat /data/app.yaml") == "generated\nedited"


def test_names_resolve_as_in_docker_compose(project: Project):
    project.write("""
        services:
          web:
            <<: *demo
            command:
              - sh
              - -c
              - until nslookup -type=a web 127.0.0.11 2>&1; do sleep 0.1; done; hostname -i
        """)
    *_, answer, own, _ = filter(
        None, map(str.split, project.do("up -q --no-log-prefix").split("\n"))
    )
    assert answer == ["Address:", *own]


def test_fixed_address_follows_its_service_to_a_node(project: Project):
    project.cluster.do("network", "create", "outside")
    for node in ("manager-1", "worker-1"):
        project.write(f"""
            services:
              db:
                <<: *demo
                networks: {{own: {{ipv4_address: 172.28.5.9}}}}
                deploy:
                  placement: {{constraints: [node.hostname=={node}]}}
                  update_config: &quick {{monitor: 1ms}}
              web: {{<<: *demo, networks: [own, outside], deploy: {{update_config: *quick}}}}
            networks:
              own: {{ipam: {{config: [subnet: 172.28.5.0/24]}}}}
              outside: {{external: true}}
            """)
        project.do("up -d")
        assert "inet 172.28.5.9/" in project.do("exec db ip address")
        until(lambda: not project.run("exec web nc -w 1 172.28.5.9 8000").returncode, saying=node)


def test_cp_images_and_rmi_work_on_a_built_service(project: Project):
    (project.folder / "version").write_text("4")
    (project.folder / "Dockerfile").write_text("FROM swarm/demo\nCOPY version /etc/\n")
    project.write("""
        services:
          web:
            build: .
            init: true
            command: sh -c 'echo started $$(cat /etc/version); exec sleep 1000'
        """)
    process = project.start("up")
    project.await_output("started 4\n")
    project.do("cp", str(project.folder / "version"), "web:/tmp/copy")
    project.do("cp web:/tmp/copy", str(project.folder / "back"))
    assert (project.folder / "back").read_text() == "4"
    process.terminate()
    assert process.wait(60) == 130
    assert project.do("images --format {{.Repository}}:{{.Tag}}") == "shop-web:latest\n"
    assert "Removing image shop-web" in project.do("down --rmi local")


def test_help_example_of_attach_works(project: Project):
    project.write("""
        services:
          web:
            <<: *demo
            command: sh -c 'while sleep 0.2; do echo running; done'
        """)
    project.do("up -d")
    _comment, command = example_of("swarmctl compose attach").splitlines()
    project.start(command.removeprefix("swarmctl compose "))
    project.await_output("running\n")
