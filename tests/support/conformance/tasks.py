"""Tasks behave the same on each runtime. The parameter `runtime_name` chooses one."""

import glob
import hashlib
import json
import secrets
import tarfile
from pathlib import Path

import pytest

from swarm import api
from swarm.local import processes, record
from swarm.worker.drivers.task_files import memory_folders
from tests.support.docker.cli import DockerCli
from tests.support.linux.leftovers import files_containing
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.small_node import MIB, small_node
from tests.support.needs import needs
from tests.support.waiting import until

# The process runtime passes the directories in variables, while containers use Docker's paths.
SHOW_SECRET = "sha256sum < ${SECRETS_DIR:-/run/secrets}/key; cat ${CONFIGS_DIR:-}/motd; sleep 1000"
TEMPLATE = '{{ .Service.Name }}.{{ .Task.Slot }} has {{ secret "key" | len }} in {{ env "MODE" }}\n'
SOCKET_MOUNT = "--mount=type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock"
READ_MOUNT = "--mount=type=bind,src=/var/run/swarm/docker-read.sock,dst=/var/run/docker.sock"
# The demo image has no client for unix sockets, so containers borrow this machine's curl.
CURL_MOUNTS = [
    f"--mount=type=bind,src={folder},dst={folder},readonly"
    for folder in ("/usr", "/lib", "/lib64")
    if Path(folder).exists()
]
CURL_GET = (
    "host=${DOCKER_HOST:-unix:///var/run/docker.sock}; "
    '/usr/bin/curl -sS --unix-socket "${host#unix://}" http://docker/'
)
WRITE_FILES = "head -c 3000000 /dev/zero >/scratch; head -c 2000000 /dev/zero >/data/orders"
CHANGE_FILES = """
mkdir -p /made/old && echo text > /made/file && ln /made/file /made/link && touch /made/old/gone
cp /bin/demo /made/demo && rm /bin/demo && echo rows > /data/rows && touch /made/done
exec sleep 600
"""


def test_a_secret_is_in_memory_for_its_tasks_and_nowhere_else(
    clusters: Clusters, tmp_path: Path, runtime_name: str
) -> None:
    cluster = clusters.up(1, 1, runtime_name)
    key = secrets.token_hex(32)
    (tmp_path / "key").write_text(key)
    (tmp_path / "motd").write_text(TEMPLATE)
    cluster.do("secret", "create", "key", str(tmp_path / "key"))
    cluster.do("config", "create", "--template-driver", "golang", "motd", str(tmp_path / "motd"))
    cluster.do(
        "service", "create", "--name", "web", "--secret", "key", "--config", "motd",
        "--env", "MODE=test", "--constraint", "node.role==worker",
        "--update-monitor", "1s", "--stop-grace-period", "1s",
        "--entrypoint", "sh", "swarm/demo", "-c", SHOW_SECRET,
    )  # fmt: skip
    digest = hashlib.sha256(key.encode()).hexdigest()
    until(lambda: digest in (said := cluster.do("service", "logs", "web")) and "web.1 has" in said)
    assert "web.1 has 64 in test" in cluster.do("service", "logs", "web")
    tasks = {row["ID"] for row in cluster.rows("service", "ps", "--no-trunc", "web")}
    assert tasks & in_memory()

    for shown in (("inspect", "key"), ("inspect", "--pretty", "key"), ("ls", "--format", "json")):
        assert key not in cluster.do("secret", *shown)
    assert files_containing(cluster.folder, key.encode()) == []
    refused = cluster.run("secret", "rm", "key")
    assert refused.returncode == 1
    assert "secret 'key' is in use by the following service: web" in refused.stderr

    the_agent_is_killed_and_adopts(cluster, digest)
    assert files_containing(cluster.folder, key.encode()) == []

    cluster.do("service", "update", "--secret-rm", "key", "--config-rm", "motd", "web")
    assert cluster.do("secret", "rm", "key") == "key\n"
    cluster.do("service", "rm", "web")
    until(lambda: not tasks & in_memory(), saying="no files in memory")


def the_agent_is_killed_and_adopts(cluster: Cluster, digest: str) -> None:
    """Check that running and new tasks both have their secrets after an agent restart."""
    running = cluster.running("web")
    node = record.load(cluster.folder).node("worker-1")
    agents = processes.daemon_and_agent(node) - {processes.find_daemon(node)}
    assert len(agents) == 1
    processes.kill_all(agents)
    cluster.do("service", "scale", "web=2")
    assert not agents & processes.daemon_and_agent(node), "another agent"
    assert running.keys() < cluster.running("web").keys()
    until(lambda: cluster.do("service", "logs", "web").count(digest) == 2)


def in_memory() -> set[str]:
    """Return the IDs of the tasks that have secrets or configs on this machine's tmpfs."""
    # Other tests remove their folders meanwhile, which makes Path.glob raise an error.
    paths = (path for root in memory_folders() for path in glob.glob(f"{root}/swarm-*/*"))  # noqa: PTH207
    return {Path(path).name for path in paths}


@needs("curl")
def test_socket_of_a_task_survives_a_restart_of_swarmd(
    clusters: Clusters, runtime_name: str
) -> None:
    cluster = clusters.up(1, 0, runtime_name)
    curl, nobody = ([], []) if runtime_name == "process" else (CURL_MOUNTS, ["--user=65534"])
    cluster.do("service", "create", "--name=tool", SOCKET_MOUNT, *curl, "swarm/demo")
    cluster.do("service", "create", "--name=monitor", READ_MOUNT, *curl, *nobody, "swarm/demo")
    [tool], [monitor] = cluster.running("tool"), cluster.running("monitor")

    def get(task: str, path: str) -> str:
        done = cluster.run("exec", task, "sh", "-c", CURL_GET + path)
        print(done.returncode, done.stderr)
        return done.stdout

    def sees_manager() -> bool:
        return all('"Hostname": "manager-1"' in get(task, "nodes") for task in (tool, monitor))

    assert sees_manager()
    assert "JoinTokens" in get(tool, "swarm")
    assert "This limited socket doesn't allow" in get(monitor, "swarm")
    cluster.do("local", "kill", "--daemon-only", "manager-1")
    cluster.do("local", "start", "manager-1")
    until(sees_manager, 120, "an answer through the same mount")

    [host] = [line for line in cluster.do("local", "env").splitlines() if "DOCKER_HOST" in line]
    docker = DockerCli(Path(host.removeprefix("export DOCKER_HOST=unix://")))
    assert docker.lines("service", "ls", "--format={{.Name}}") == ["monitor", "tool"]


def test_log_outlives_its_tasks_and_says_what_is_missing(
    clusters: Clusters, runtime_name: str
) -> None:
    cluster = clusters.up(1, 1, runtime_name)
    create = "service create --name=web --constraint=node.role==worker --env=N={{.Task.Slot}}"
    script = r"echo Error $N; printf 're\033[0mady\n' >&2; sleep 999"
    quick = ("--stop-signal=KILL", "--update-monitor=1s")
    cluster.do(*create.split(), *quick, "swarm/demo", "sh", "-c", script)

    def search(*flags: str) -> tuple[list[str], str]:
        done = cluster.run("service", "logs", "--no-task-ids", "-i", "--grep=error", *flags, "web")
        assert done.returncode == 0, done.stderr
        return [" ".join(line.split()) for line in done.stdout.splitlines()], done.stderr

    lines = [f"web.{slot}@worker-1 | Error {slot}" for slot in (1, 2)]
    until(lambda: search()[0] == lines[:1], saying="the first line")
    cluster.do("service", "scale", "--detach", "web=2")
    until(lambda: search()[0] == lines, saying="the second line")
    cluster.do("service", "scale", "--detach", "web=1")
    with cluster.connect() as client:
        until(lambda: len(client.tasks.list()) == 1, saying="that the second task is forgotten")
    assert search() == (lines, "")
    assert search("--grep=ready")[1].count("re\x1b[0mady") == 2
    assert search("--tail=1") == (lines[:1], "")

    cluster.do("local", "kill", "worker-1")
    assert "node worker-1" in search()[1]
    cluster.do("local", "start", "worker-1")
    until(lambda: search()[0][:2] == lines, saying="the lines after a reboot")


def test_full_disk_loses_only_what_nothing_needs(
    request: pytest.FixtureRequest, runtime_name: str
) -> None:
    with small_node(request, runtime_name) as node:

        def large_containers() -> list[str]:
            items = node.measure(api.DISK_ITEM_KIND_CONTAINER)
            return sorted(
                i.name.partition(".")[0] for i in items if i.size_bytes > 2 * MIB and not i.in_use
            )

        def image_bytes() -> int:
            return sum(item.size_bytes for item in node.measure(api.DISK_ITEM_KIND_IMAGE))

        node.load_image("app:1", 1)
        node.load_image("named:1", 2)
        node.do(
            "service", "create", "-d", "--name=once", "--restart-condition=none",
            "--label=com.docker.stack.namespace=shop", "--mount=src=orders,dst=/data",
            "app:1", "sh", "-c", WRITE_FILES,
        )  # fmt: skip
        node.do("run", "--name=kept", "-v=notes:/data", "app:1", "sh", "-c", WRITE_FILES)
        until(lambda: large_containers() == ["kept", "once"])

        node.fill_disk()
        until(lambda: "Removed the files of task once.1." in node.daemon.log())
        assert large_containers() == ["kept"]
        assert not node.do("service", "logs", "once")
        volumes = {item.name: item for item in node.measure(api.DISK_ITEM_KIND_VOLUME)}
        assert min(volumes[name].size_bytes for name in ("orders", "notes")) >= 2_000_000
        assert "shop" in node.do("system", "df")

        before = image_bytes()
        docker = DockerCli(node.daemon.docker_socket, request.getfixturevalue("tmp_path"))
        assert json.loads(docker.get("/system/df").read())["LayersSize"] == before
        pruned = node.daemon.control.PruneImages(api.PruneImagesRequest(all=True))
        assert list(pruned.untagged) == ["named:1"]
        assert pruned.reclaimed_bytes == pytest.approx(before - image_bytes(), abs=MIB / 10)
        assert pruned.reclaimed_bytes > 4 * MIB


def test_commit_keeps_files_and_settings_but_no_mounts(
    clusters: Clusters, runtime_name: str, tmp_path: Path
) -> None:
    cluster = clusters.up(1, 1, runtime_name)
    # The container runs on another node than the manager that answers.
    cluster.do("node", "update", "--availability=pause", "manager-1")
    docker = DockerCli(cluster.read_record().managers[0].docker_socket)
    docker.do("secret", "create", "key", "-", stdin="classified")
    flags = ("--name=web", "--secret=key", "--env=SLOT={{.Task.Slot}}", "--mount=dst=/data")
    docker.do("service", "create", "--detach", *flags, "swarm/demo", "sh", "-c", CHANGE_FILES)
    task = until(lambda: docker.do("ps", "--quiet"), saying="a running task")
    until(lambda: "A /made/done" in docker.run("diff", task).stdout, saying="the script's end")
    assert docker.do("exec", task, "cat", "/run/secrets/key") == "classified"
    changes = docker.lines("diff", task)
    assert {"C /bin", "D /bin/demo", "A /made", "A /made/old/gone"} <= set(changes)
    assert not {"A /data/rows", "A /proc", "A /etc/hosts", "C /bin/sh"} & set(changes)

    docker.do("export", f"--output={tmp_path / 'root.tar'}", task)
    with tarfile.open(tmp_path / "root.tar") as archive:
        names = set(archive.getnames())
    assert {"made/file", "bin/sh", "run"} <= names
    assert not {"bin/demo", "data/rows"} & names
    assert b"classified" not in (tmp_path / "root.tar").read_bytes()

    assert "not a valid change" in docker.run("commit", "--change=RUN true", task).stderr
    edits = ("--change=ENV NEXT=$SLOT.1", '--change=CMD ["cat", "/made/link"]', "--message=why")
    image_id = docker.do("commit", *edits, task, "first")
    [image] = json.loads(docker.do("image", "inspect", "first"))
    assert (image["Id"], image["Config"].get("Labels")) == (image_id, None)
    assert docker.lines("history", "--format={{.Comment}}", "first")[0] == "why"
    docker.do("save", f"--output={tmp_path / 'image.tar'}", "first")
    assert b"classified" not in (tmp_path / "image.tar").read_bytes()
    assert docker.do("run", "--rm", "first") == "text"

    # The second commit is of an exited container, and replaces a folder of a lower layer.
    replace = "echo $NEXT; test -e /bin/demo || rm -r /made/old; mkdir /made/old"
    assert docker.do("run", "--name=second", "first", "sh", "-c", replace) == "1.1"
    docker.do("commit", "second", "second:v2")
    listed = docker.lines("run", "--rm", "second:v2", "sh", "-c", "echo /made/old/* /made/f*")
    assert listed == ["/made/old/* /made/file"]
