"""Tests for `docker commit`, `export` and `diff` on a real cluster, with each runtime."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import Clusters
from tests.support.waiting import until

SCRIPT = """
mkdir -p /made/old && echo text > /made/file && ln /made/file /made/link && touch /made/old/gone
cp /bin/demo /made/demo && rm /bin/demo && echo rows > /data/rows && touch /made/done
exec sleep 600
"""


def test_commit_keeps_files_and_settings_but_no_mounts(
    clusters: Clusters, runtime_name: str, tmp_path: Path
) -> None:
    cluster = clusters.up(1, 1, runtime_name)
    # The container runs on another node than the manager that answers.
    cluster.do("node", "update", "--availability=pause", "manager-1")
    docker = DockerCli(cluster.read_record().managers[0].docker_socket)
    docker.do("secret", "create", "key", "-", stdin="classified")
    flags = ("--name=web", "--secret=key", "--env=SLOT={{.Task.Slot}}", "--mount=dst=/data")
    docker.do("service", "create", "--detach", *flags, "swarm/demo", "sh", "-c", SCRIPT)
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
