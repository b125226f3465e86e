"""Write tests/upgrades/VERSION with a real cluster. `make upgrade-data` runs this, as root.

The data must behave the same in many years. So its certificates and its token last as long as its
root, its job is always due, and its backups never are.
Its machines are namespaces with fixed names, addresses and paths.
tests/integration/nodes/test_upgrade.py runs on every release's data, so only add to this cluster.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from swarm.manager.core.store.kinds import KINDS
from swarm.security.certificates import ROOT_LIFETIME
from swarm.version import VERSION
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.pages import installed_machines
from tests.support.paths import ROOT
from tests.support.upgrades.kept import KEPT, describe_protos, read_rows, run_script, start_swarmd

_LIFETIME = f"{ROOT_LIFETIME.days * 24}h"
# The tasks mount the machine's busybox, so that the data contains no program.
_COMPOSE = """
x-task: &task
  image: shop/app:1
  init: true
  volumes: [/bin/busybox:/bin/busybox:ro]
services:
  db:
    <<: *task
    command: httpd -f -h /data
    volumes: [/bin/busybox:/bin/busybox:ro, data:/data]
    deploy:
      placement: {constraints: [node.role==manager]}
      restart_policy: {delay: 100ms}
  web:
    <<: *task
    command: httpd -f -h /www
    environment: [RELEASE]
    ports: ["8080:80"]
    secrets: [{source: password, target: /www/password}]
    configs: [{source: motd, target: /www/motd}]
    volumes: [/bin/busybox:/bin/busybox:ro, cache:/cache]
    deploy:
      placement: {constraints: [node.labels.zone==east]}
      resources: {reservations: {memory: 16M}}
      restart_policy: {delay: 100ms}
      update_config: {monitor: 1s}
      labels: {swarm.backup: none}
  report:
    <<: *task
    command: echo the report is ready
    deploy:
      mode: replicated-job
      labels: {swarm.schedule: "*/10 * * * * *"}
volumes: {data: {}, cache: {}}
secrets: {password: {file: password}}
configs: {motd: {file: motd}}
"""
# The tasks' files would otherwise have the real machine's name servers and boot id.
_HIDE_REAL_MACHINE = """
rm -f /etc/resolv.conf
touch /etc/resolv.conf
echo 00000000-0000-4000-8000-000000000000 >boot_id
mount --bind boot_id /proc/sys/kernel/random/boot_id
"""
_CREATE = f"""
swarmctl init --advertise-addr eth0 --autolock --cert-expiry {_LIFETIME} --snapshot-interval 40
"""
_FILL = f"""
echo hunter2 >password
echo welcome >motd
echo correct horse battery >passphrase
swarmctl swarm ca --rotate
swarmctl node update --label-add zone=east n2
swarmctl load -i image.tar
swarmctl volume create --label team=shop uploads
swarmctl backup target add --password-file passphrase --schedule manual spare node:n2
echo json://localhost:9 | swarmctl notify add ops
swarmctl user create anna --role deployer --stack shop --publish 8080 --host-access \\
  --expiry {_LIFETIME} >token
RELEASE=1 swarmctl stack deploy -c compose.yaml shop
mkdir logins
echo '{{"auths": {{"docker.io": {{"auth": "YW5uYTpodW50ZXIy"}}}}}}' >logins/config.json
DOCKER_CONFIG=logins RELEASE=2 swarmctl stack deploy --with-registry-auth -c compose.yaml shop
swarmctl exec shop_db.1 sh -c 'echo three books >/data/orders'
swarmctl backup create shop
swarmctl swarm unlock-key --quiet >unlock-key
swarmctl cluster backup --password-file passphrase swarm.backup
swarmctl config create after-backup motd
"""


def main() -> None:
    target = KEPT / VERSION.partition("+")[0]
    write_data(target)
    print(f"Wrote {target.relative_to(ROOT)}")


def write_data(target: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run_cluster(folder)
        # Reading the log changes its files, so this reads a copy.
        with tempfile.TemporaryDirectory() as copy:
            subprocess.run(["cp", "-a", f"{folder}/.", copy], check=True)
            rows = read_rows(Path(copy))
        (folder / "rows.json").write_text(json.dumps(rows, indent=1, sort_keys=True))
        check_data(folder, rows)
        target.mkdir(parents=True, exist_ok=True)
        names = sorted(path.name for path in folder.iterdir())
        tar = ["tar", "--numeric-owner", "--sparse", "--warning=no-file-ignored"]
        subprocess.run([*tar, "-caf", target / "cluster.tar.xz", *names], cwd=folder, check=True)
    (target / "messages.txt").write_text("\n".join(describe_protos()) + "\n")


def run_cluster(folder: Path) -> None:
    """Fill a cluster, cut its power while its tasks run, and copy its files into the folder."""
    with closing(installed_machines(["n1", "n2"])) as machines:
        n1, n2 = machines.all.values()
        for machine in (n1, n2):
            run_script(machine, _HIDE_REAL_MACHINE)
        start_swarmd(n1, n2)
        programs = [Entry(f"bin/{name}", link="busybox") for name in ("sh", "httpd", "echo")]
        entries = [Entry("bin"), *programs, Entry("www"), Entry("www/index.html", b"the shop\n")]
        write_archive(n1.path("/root/image.tar"), "shop/app:1", entries, {"Env": ["PATH=/bin"]})
        n1.path("/root/compose.yaml").write_text(_COMPOSE)
        run_script(n1, _CREATE)
        token = run_script(n1, "swarmctl join-token --quiet worker").strip()
        run_script(n2, f"swarmctl join --token {token} {n1.address}")
        run_script(n1, _FILL)
        for name in ("swarm.backup", "passphrase", "unlock-key", "token"):
            shutil.copy(n1.path(f"/root/{name}"), folder)
        for machine in (n1, n2):
            machine.cut_power()
            subprocess.run(["cp", "-a", machine.state, folder / machine.name], check=True)
            (folder / machine.name / "machine.json").unlink()  # The tests run on other hardware.


def check_data(folder: Path, rows: dict[str, dict[str, object]]) -> None:
    """Fail if a kind of object is missing, or if a file names this machine."""
    for source, found in rows.items():
        missing = [kind.field for kind in KINDS if kind.field not in found]
        assert not missing, f"The {source} has no {missing}. Create some in {__file__}."
    words = [str(ROOT), sys.prefix]
    command = ["grep", "-rlaF", *(f"--regexp={word}" for word in words), folder]
    named = subprocess.run(command, capture_output=True, text=True).stdout
    assert not named, f"These files contain one of {words}:\n{named}"


if __name__ == "__main__":
    main()
