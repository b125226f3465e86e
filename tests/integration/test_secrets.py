"""Tests that real daemons deliver secrets and configs in memory and leave no copies."""

from __future__ import annotations

import glob
import hashlib
import secrets
from pathlib import Path

from swarm.local import processes, record
from swarm.worker.runtime.task_files import memory_folders
from tests.support.linux.leftovers import files_containing
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.waiting import until

# The process runtime passes the directories in variables, while containers use Docker's paths.
SHOW = "sha256sum < ${SECRETS_DIR:-/run/secrets}/key; cat ${CONFIGS_DIR:-}/motd; sleep 1000"
TEMPLATE = '{{ .Service.Name }}.{{ .Task.Slot }} has {{ secret "key" | len }} in {{ env "MODE" }}\n'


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
        "--entrypoint", "sh", "swarm/demo", "-c", SHOW,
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


def test_invalid_secret_commands_get_clear_errors(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "data").write_text("data")
    data = str(tmp_path / "data")
    cluster.do("secret", "create", "key", data)
    cluster.do("config", "create", "--label", "a=b", "conf", data)
    for words, error in (
        (("secret", "create", "key", data), "secret key already exists"),
        (("secret", "create", "-x", data), "unknown shorthand flag"),
        (("secret", "create", "a/b", data), "invalid name 'a/b'"),
        (("secret", "create", "k", "/dev/null"), "larger than 0 and less than 512000 bytes"),
        (("config", "create", "k", "/no/file"), "no such file or directory"),
        (("secret", "inspect", "nobody"), "no such secret: nobody"),
        (("config", "rm", "nobody"), "no such config: nobody"),
        (("service", "create", "--secret", "no", "swarm/demo"), "secret not found: no"),
        (
            ("service", "create", "--secret", "key", "--secret", "key", "swarm/demo"),
            "conflicting target: 'key'",
        ),
    ):
        done = cluster.run(*words)
        assert done.returncode in (1, 125), words
        assert error in done.stderr, words
        assert "Traceback" not in done.stderr
    assert cluster.rows("secret", "ls")[0]["Name"] == "key"
    assert cluster.do("config", "ls", "-q", "--filter", "label=a=b").strip()
    assert cluster.do("config", "inspect", "-f", "{{json .Spec.Data}}", "conf") == '"ZGF0YQ=="\n'
    assert cluster.rows("service", "ls") == []


def in_memory() -> set[str]:
    """Return the IDs of the tasks that have secrets or configs on this machine's tmpfs."""
    # Other tests remove their folders meanwhile, which makes Path.glob raise an error.
    paths = (path for root in memory_folders() for path in glob.glob(f"{root}/swarm-*/*"))  # noqa: PTH207
    return {Path(path).name for path in paths}
