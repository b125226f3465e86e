"""The shop with HTTPS and backups, on machines that get a real older release through SSH."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from swarm.version import VERSION
from tests.support.https.images import write_python_image
from tests.support.https.site import DOMAIN
from tests.support.images.debian import write_shop_images
from tests.support.images.registry import publish
from tests.support.loopback.shop import copy_shop
from tests.support.networks.lab import Node
from tests.support.ssh.faults import find_processes
from tests.support.ssh.internet import serve_internet
from tests.support.ssh.releases import read_released
from tests.support.ssh.site import LOG, SshSite, start_site
from tests.support.volumes.s3 import PASSWORD, S3
from tests.support.waiting import until

NEW = VERSION.partition("+")[0]
UPGRADE = "swarmctl cluster upgrade --password-file password"
DEPLOY = "cd shop; swarmctl stack deploy -c compose.yaml -c site.yaml shop"
DOMAINS = [f"{name}.{DOMAIN}" for name in ("www", "admin", "wiki")]
# Each of these requests needs the password. The web server would answer /health without it.
PROTECTED = [f"https://{name}/health" for name in (DOMAIN, *DOMAINS)]
LOGIN = "anna:secret"
HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
SECOND_SHOP = "<<: {build: app, secrets: [db_password], environment: [PGHOST=db, PGUSER=shop]}"
ADD_TARGET = (
    "swarmctl backup target add --password-file password --env-file keys.env offsite $(cat bucket)"
)


@contextmanager
def prepare_site(
    folder: Path, release: str, names: Sequence[str], overrides: str
) -> Generator[SshSite]:
    """Yield machines without a cluster, and a laptop with this release and the shop's files.

    `overrides` becomes the shop's site.yaml. Images are published in `folder`/hub.
    """
    (folder / "s3").mkdir()
    with (
        start_site(*names, version=release, others=["outside", "bucket"]) as site,
        serve_internet(site, folder) as root,
        S3(Node.on_machine(site.others["bucket"]), folder / "s3") as s3,
    ):
        laptop = site.laptop
        for machine, node in product((site.others["outside"], laptop), site.nodes.values()):
            machine.shell(f"echo {node.address} {' '.join(DOMAINS)} >>/etc/hosts")
        for archive in (*write_shop_images(folder), _write_old_base(folder, release, root)):
            publish(folder / "hub", archive, "library/")
        (copy_shop(laptop.path("/home/anna/shop")) / "site.yaml").write_text(overrides)
        files = {"keys.env": s3.format_keys("swarm"), "bucket": s3.location, "password": PASSWORD}
        for name, text in files.items():
            laptop.path(f"/home/anna/{name}").write_text(text)
        laptop.shell("chown -R anna /home/anna")
        yield site


def _write_old_base(folder: Path, release: str, root: str) -> Path:
    """Write the image on which the release builds its certificate service. Return the archive."""
    (source := folder / "certificates").mkdir()
    for name in ("Dockerfile", "requirements.txt"):
        (source / name).write_text(read_released(release, f"deploy/certificates/{name}"))
    write_python_image(archive := source / "base.image", root, is_bare=True, source=source)
    return archive


def visit(site: SshSite, url: str, options: str = "") -> list[str]:
    """Return each node's status for a request, or 000 if it has no answer."""
    curl = f"curl -s --retry 0 -m 2 -o /dev/null -w '%{{http_code}} ' {options} {url}"
    script = "".join(f"{curl} --connect-to ::{n.address}: || :;" for n in site.nodes.values())
    return subprocess.check_output(site.command(script), text=True).split()


def await_passwords(site: SshSite, urls: list[str]) -> None:
    def is_protected(url: str) -> bool:
        return set(visit(site, url)) == {"401"} and set(visit(site, url, f"-u {LOGIN}")) == {"200"}

    until(lambda: all(map(is_protected, urls)), saying="the pages ask for their password")


def order(site: SshSite) -> None:
    site.run(f"curl -fsS -X POST https://{DOMAIN}/order/1")


def count_orders(site: SshSite) -> int:
    return sum(map(int, re.findall(r"(\d+) sold", site.run(f"curl -fsS https://{DOMAIN}/"))))


def list_images(site: SshSite) -> set[str]:
    running = "--no-trunc --filter desired-state=running --format '{{.Image}}'"
    return set(site.run(f"swarmctl stack ps {running} shop").split())


def list_certificates(site: SshSite) -> list[str]:
    read = "curl -sS -o /dev/null -w '%{certs}' https://$name/ | grep -m1 'Serial Number'"
    return site.run(f"for name in {DOMAIN} {' '.join(DOMAINS)}; do {read}; done").splitlines()


def find_database(site: SshSite) -> dict[str, list[str]]:
    """Map the name of the database's machine to its processes."""
    found = {name: find_processes(node, "bin/postgres -c") for name, node in site.nodes.items()}
    return {name: processes for name, processes in found.items() if processes}


def await_standby(site: SshSite) -> None:
    until(lambda: " s old" in site.run("swarmctl volume ls"), saying="the standby has a copy")


def take_over(site: SshSite) -> None:
    """Cut the power of the database's machine, and confirm that the standby takes over."""
    (victim,) = find_database(site)
    site.nodes.pop(victim).cut_power()
    explain = "swarmctl explain cluster || :"
    until(lambda: "swarmctl volume move shop" in site.run(explain), saying="the data waits")
    site.run("swarmctl volume move --force shop")
    until(lambda: set(visit(site, f"https://{DOMAIN}/")) == {"200"}, 300, "the standby serves")


def check_daemon_logs(site: SshSite) -> None:
    for node in site.nodes.values():
        assert "Traceback" not in node.path(LOG).read_text(), node.name
