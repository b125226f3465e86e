"""Stand-ins for images such as `debian` and `postgres`, made of this machine's packages.

The tests use them, and so does the demo if it can't reach Docker Hub. They have only what
examples/shop needs. `images.py FOLDER` writes the shop's two base images into that folder.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive

UNUSED_PYTHON = re.compile(
    r"/(test|config-[^/]*|lib2to3|distutils|pydoc_data|ensurepip|idlelib|site-packages)/"
)
PATH = "/usr/local/bin:/usr/bin"
_FOLDERS = ("dev", "proc", "sys", "usr/bin", "usr/lib", "usr/lib64")
_APPLETS = ("sh", "cat", "chmod", "chown", "ls", "rm", "sha256sum", "sleep", "su", "wget")
_USERS = {
    "etc/passwd": "root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n"
    "nobody:x:65534:65534::/:/bin/sh\n",
    "etc/group": "root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n",
}
# Like the official image, this creates a user and a database at the first start, and runs scripts.
# During a shell script, a temporary server answers on the Unix socket only.
_POSTGRES_ENTRYPOINT = """#!/bin/sh -e
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    chown postgres "$PGDATA"
    su postgres -c "$BIN/initdb --no-sync -U $POSTGRES_USER --pwfile $POSTGRES_PASSWORD_FILE"
    echo "CREATE DATABASE $POSTGRES_USER" | su postgres -c "$BIN/postgres --single -F postgres"
    for script in /docker-entrypoint-initdb.d/*.sql; do
        [ ! -e "$script" ] || su postgres -c "$BIN/postgres --single -F $POSTGRES_USER <$script"
    done
    for script in /docker-entrypoint-initdb.d/*.sh; do
        [ -e "$script" ] || continue
        su postgres -c "exec $BIN/postgres -c listen_addresses= -k /tmp" &
        until pg_isready -q -h /tmp; do sleep 0.1; done
        sh "$script"
        read -r server <"$PGDATA/postmaster.pid"
        kill -INT "$server"
        wait
    done
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
fi
exec su postgres -c "exec $BIN/postgres -c listen_addresses='*' -k /tmp"
"""


def write_debian_image(archive: Path, reference: str) -> None:
    """Write an image that has Python, psycopg2 and wget. Its `apt-get` does nothing."""
    python = Path("/usr/bin/python3").resolve()
    library = Path("/usr/lib", python.name)
    files = [
        Path("/usr/bin/python3"),
        *(path for path in library.rglob("*") if not UNUSED_PYTHON.search(str(path))),
        *Path("/usr/lib/python3/dist-packages/psycopg2").rglob("*"),
    ]
    scripts = {"usr/bin/apt-get": "#!/bin/sh\n"}
    write_image(archive, reference, files, scripts, {"Env": [f"PATH={PATH}"]})


def write_postgres_image(archive: Path, reference: str, *programs: str) -> None:
    """Write an image that needs POSTGRES_USER and POSTGRES_PASSWORD_FILE.

    `programs` are further programs of PostgreSQL, such as psql.
    """
    home = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent.parent
    files = [
        *(home / "bin" / name for name in ("postgres", "initdb", "pg_isready", *programs)),
        *(home / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")),
        *(path for path in Path("/usr/share/postgresql", home.name).rglob("*")),
    ]
    data = "/var/lib/postgresql/data"
    config = {
        "Cmd": ["/entrypoint"],
        "Env": [f"PATH={PATH}:{home}/bin", f"BIN={home}/bin", f"PGDATA={data}"],
        "Volumes": {data: {}},
        "StopSignal": "SIGINT",
    }
    # Debian's PostgreSQL uses the machine's time zones.
    files.append(Path("/usr/share/zoneinfo/UTC"))
    write_image(archive, reference, files, {"entrypoint": _POSTGRES_ENTRYPOINT}, config)


def write_image(
    archive: Path,
    reference: str,
    files: Iterable[Path],
    scripts: Mapping[str, str],
    config: dict[str, Any],
    writable: Iterable[str] = (),
) -> None:
    """Write an image with a shell, the scripts, and these files with the libraries they need."""
    files = [path for path in files if path.is_file()]
    content_by_name = {str(path)[1:]: path.read_bytes() for path in files}
    programs = [f"/{name}" for name, data in content_by_name.items() if data.startswith(b"\x7fELF")]
    # ldd fails for a static program.
    linked = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    for library in set(re.findall(r"/\S+(?= \(0x)", linked)):
        name = re.sub(r"^lib", "usr/lib", os.path.normpath(library)[1:])
        content_by_name[name] = Path(library).read_bytes()
    # Some programs need no library, but still need the dynamic loader.
    content_by_name |= {
        f"usr{path}": path.read_bytes() for path in Path("/").glob("lib*/ld-linux*")
    }
    content_by_name["usr/bin/busybox"] = Path(shutil.which("busybox") or "busybox").read_bytes()
    content_by_name |= {name: text.encode() for name, text in {**_USERS, **scripts}.items()}
    parents = {str(parent) for name in content_by_name for parent in Path(name).parents[:-1]}
    applets = [name for name in _APPLETS if f"usr/bin/{name}" not in content_by_name]
    entries = [
        *map(Entry, sorted({*parents, *_FOLDERS} - {"tmp"})),
        *(Entry(folder, mode=0o1777) for folder in ("tmp", *writable)),
        *(Entry(folder, link=f"usr/{folder}") for folder in ("bin", "lib", "lib64")),
        *(Entry(f"usr/bin/{name}", link="busybox") for name in applets),
        *(Entry(name, data) for name, data in sorted(content_by_name.items())),
    ]
    write_archive(archive, reference, entries, config)


if __name__ == "__main__":
    write_debian_image(Path(sys.argv[1], "debian.tar"), "debian:13-slim")
    write_postgres_image(Path(sys.argv[1], "postgres.tar"), "postgres:17")
