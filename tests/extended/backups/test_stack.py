"""An application stores a file, and then its row in MariaDB."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.needs import find_program, needs
from tests.support.networks.lab import Lab, start_lab
from tests.support.volumes.s3 import serve_s3, target_command
from tests.support.volumes.transfers import check_logs, find_folder, needs_copy_programs
from tests.support.waiting import until

pytestmark = [needs_copy_programs, needs("mariadb"), pytest.mark.timeout(900)]

BACKUPS = 10
_SETTINGS = "--no-defaults --user=root --innodb-log-file-size=8M --innodb-use-native-aio=0"
_DATABASE = f"""#!/bin/sh -e
mariadb-install-db {_SETTINGS} --datadir=/data --skip-name-resolve >/dev/null
exec /usr/sbin/mariadbd {_SETTINGS} --datadir=/data --socket=/tmp/socket --skip-grant-tables \
    --skip-networking=0 --bind-address=0.0.0.0 --skip-name-resolve
"""
# The answer to each INSERT is read before the next file is written.
_APPLICATION = """#!/bin/sh -e
until mariadb -h db test -e 'CREATE TABLE IF NOT EXISTS uploads (n bigint PRIMARY KEY)'; do
    sleep 0.2
done
mkfifo /tmp/answers
n=$(date +%s)000000
while n=$((n + 1)); echo $n >/data/$n; do
    echo "INSERT INTO uploads VALUES ($n); SELECT 1;"
    read -r _ <&3
    sleep 0.01
done 3</tmp/answers | mariadb -h db --unbuffered -N test >/tmp/answers
"""


def deploy_blog(lab: Lab) -> None:
    """Deploy the stack with no label. Its image borrows MariaDB from the machine."""
    entries = [
        *(Entry(folder) for folder in ("bin", "dev", "etc", "proc", "sys", "usr")),
        Entry("tmp", mode=0o1777),
        *(Entry(folder, link=f"usr/{folder}") for folder in ("lib", "lib64")),
        Entry("bin/sh", find_program("busybox").read_bytes()),
        Entry("etc/passwd", b"root:x:0:0::/:/bin/sh\n"),
        Entry("db", _DATABASE.encode()),
        Entry("web", _APPLICATION.encode()),
    ]
    write_archive(lab.outside.path("/run/blog.tar"), "blog", entries, {"Env": ["PATH=/usr/bin"]})
    lab.swarmctl(f"image load <{lab.outside.path('/run/blog.tar')}")
    services = {
        name: {
            "image": "blog",
            "command": f"/{name}",
            "volumes": [f"{volume}:/data", "/usr:/usr:ro"],
        }
        for name, volume in (("db", "data"), ("web", "uploads"))
    }
    file = lab.outside.path("/run/blog.yml")
    file.write_text(json.dumps({"services": services, "volumes": {"data": {}, "uploads": {}}}))
    lab.swarmctl(f"stack deploy -c {file} blog")


def read_rows(data: Path, work: Path) -> set[str]:
    """Start MariaDB on a restored volume, and return the numbers of its uploads."""
    work.mkdir()
    subprocess.run(["cp", "-a", f"{data}/.", work], check=True)
    settings = [*_SETTINGS.split(), f"--datadir={work}", "--socket=socket", "--skip-grant-tables"]
    query = ["mariadb", "--socket=socket", "-N", "test", "-e", "SELECT n FROM uploads"]
    with subprocess.Popen(
        ["/usr/sbin/mariadbd", *settings, "--skip-networking"], cwd=work
    ) as server:
        try:
            output = until(
                lambda: subprocess.run(query, cwd=work, capture_output=True, text=True).stdout,
                saying="the restored database answers",
            )
        finally:
            server.kill()
    return set(output.split())


def test_every_row_has_its_file_in_each_backup(tmp_path: Path) -> None:
    (tmp_path / "s3").mkdir()
    with start_lab(managers=1, workers=1) as lab, serve_s3(lab, tmp_path / "s3") as s3:
        lab.swarmctl(target_command(lab, "offsite", s3.location))
        lab.swarmctl("backup target update --schedule manual --keep all offsite")
        deploy_blog(lab)
        uploads = find_folder(lab, "blog_uploads")
        until(lambda: len(list(uploads.iterdir())) > 10, saying="the application writes")
        tasks = [row.id for name in ("blog_db", "blog_web") for row in lab.list_rows(name)]

        outputs = [lab.swarmctl("backup create -q blog") for _ in range(BACKUPS)]
        # A backup from a pool needs no pause.
        print("Pauses:", *re.findall(r"pause took (\S+)\.", "\n".join(outputs)))
        assert tasks == [row.id for name in ("blog_db", "blog_web") for row in lab.list_rows(name)]
        lab.swarmctl("service scale -d blog_web=0 blog_db=0")

        counts: list[int] = []
        for number, key in enumerate(
            reversed(lab.swarmctl("backup ls -q -f type=backup blog").split())
        ):
            lab.swarmctl(f"backup restore -q --force blog {key}")
            rows = read_rows(find_folder(lab, "blog_data"), tmp_path / str(number))
            files = {path.name for path in find_folder(lab, "blog_uploads").iterdir()}
            # Only the newest file may still wait for its row.
            assert (rows - files, files - rows - {max(files)}) == (set(), set())
            counts.append(len(rows))
        print("Rows:", *counts)
        assert len(set(counts)) == BACKUPS
        check_logs(lab)
