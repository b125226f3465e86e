"""Anna types the command of `make test-readme` on her laptop. All that she names is a stand-in."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.demo.images import PATH, write_image
from tests.support.https.site import DOMAIN
from tests.support.images.debian import write_debian_image, write_postgres_image
from tests.support.images.registry import Registry, publish
from tests.support.linux.leftovers import check_log
from tests.support.needs import POOL, find_program, needs
from tests.support.networks.lab import Node
from tests.support.paths import ROOT
from tests.support.ssh.faults import replace_program, start_swarmd, stop_swarmd
from tests.support.ssh.internet import serve_internet
from tests.support.ssh.site import LOG, SshSite, start_site
from tests.support.volumes.pools import POOL_FREE_BYTES
from tests.support.volumes.s3 import HTTPS_HOST, S3, SECRET_KEY

pytestmark = [needs(*POOL), pytest.mark.timeout(3600)]

COMMAND = (
    "/opt/swarmctl/bin/python -m tests.support.readme ssh://root@n1 ssh://anna@n2 ssh://anna@n3 "
    f"--domain {DOMAIN} --bucket s3:https://{HTTPS_HOST}/backups --keys keys.env"
)
# These machines have no systemd. The test watches for /run/stopping, and then does its work.
SYSTEMCTL = """case $1 in
  reboot) touch /run/stopping ;;
  is-system-running) [ ! -e /run/stopping ] || echo stopping ;;
  start) setsid -f dockerd --data-root /var/tmp/docker >/var/log/dockerd.log 2>&1 </dev/null
    until docker info >/dev/null 2>&1; do sleep 1; done ;;
  stop) kill $(cat /run/docker.pid) ;;
esac"""
GITHUB = "github.com {\n tls internal\n root /srv\n rewrite /docker-compose\n file_server\n}\n"


def publish_images(folder: Path) -> None:
    caddy = find_program("caddy")
    config = {"Env": [f"PATH={PATH}:{caddy.parent}", "XDG_DATA_HOME=/data"]}
    write_image(folder / "caddy.image", "caddy:2", [caddy], {}, config)
    write_debian_image(folder / "debian.image", "debian:13-slim")
    write_postgres_image(folder / "postgres.image", "postgres:17", "psql")
    for archive in folder.glob("*.image"):
        publish(folder / "hub", archive, "library/")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    with (
        start_site("n1", "n2", "n3", others=["outside", "bucket"]) as site,
        serve_internet(site, tmp_path, GITHUB),
    ):
        publish_images(tmp_path)
        outside = site.others["outside"]
        shutil.copy(find_program("docker-compose"), outside.path("/srv/docker-compose"))
        for node in site.nodes.values():
            replace_program(node, "systemctl", SYSTEMCTL)
            node.shell(f"""echo {outside.address} github.com >>/etc/hosts; mkdir /etc/swarm
                echo pool-free-bytes = {POOL_FREE_BYTES} >/etc/swarm/swarmd.toml""")
        for name in ("docs/how-to", "examples", "tests/support"):
            shutil.copytree(ROOT / name, site.laptop.path(f"/home/anna/{name}"))
        shutil.copy(ROOT / "README.md", site.laptop.path("/home/anna"))
        site.laptop.path("/home/anna/keys.env").write_text(S3.format_keys("swarm"))
        yield site


@pytest.fixture
def s3(site: SshSite, tmp_path: Path) -> Iterator[S3]:
    with S3(Node.on_machine(site.others["bucket"]), tmp_path) as s3:
        for node in site.nodes.values():
            s3.introduce(Node.on_machine(node))
            node.shell("cat /etc/private-ca.pem >>/etc/ssl/certs/ca-certificates.crt")
        yield s3


def test_readme_leads_through_failures_and_back_out(site: SshSite, s3: S3) -> None:
    def list_stopping() -> list[str]:
        return [name for name, node in site.nodes.items() if node.path("/run/stopping").exists()]

    others_objects = s3.digest_objects()
    site.run(f"echo n | {COMMAND}", exit_code=1)
    for node in site.nodes.values():
        assert "Accepted" not in node.shell("cat /var/log/sshd.log")

    try:
        with site.running(f"{COMMAND} <<<y") as job:
            for step in ("addon enable", "stack deploy", "backup create", "Reboot"):
                job.await_output(step)
            job.await_step(list_stopping, "a machine reboots")
            (name,) = list_stopping()
            stop_swarmd(site[name])
            start_swarmd(site.reboot(name))
            # From now on, only the digest leads to the database's image.
            Registry.tags["library/postgres:17"] = Registry.tags["library/caddy:2"]

            refusal = site.run(f"echo y | {COMMAND}", exit_code=1)
            assert "n1 already belongs to a cluster" in refusal
            assert "| Uninstall | not run |" in refusal
            assert refusal.endswith("No machine was changed.\n")
            for step in ("Cut", "Restore", "Go back"):
                job.await_output(step)
            for node in site.nodes.values():
                check_log(node.name, node.path(LOG).read_text())
            assert job.process.wait() == 0
    finally:
        logs = site.run("cat .state/*/log.txt .state/*/report.md")
    assert SECRET_KEY not in logs
    assert others_objects.items() < s3.digest_objects().items()
    site.run("test ! -e .swarm")
