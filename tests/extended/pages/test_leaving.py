"""The commands of docs/how-to/leave.md bring a stack from three nodes to Docker Compose."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from deploy.demo.images import PATH, write_image
from tests.support.clients.docker_hub import TRUST, start_docker_hub
from tests.support.https.images import load_images
from tests.support.https.site import replace_internet
from tests.support.images.debian import write_postgres_image
from tests.support.needs import POOL, TRANSFERS, find_program, needs
from tests.support.networks.lab import Node, use_machines
from tests.support.pages import LEAVING_PAGE, blocks_of, installed_machines, run_blocks
from tests.support.volumes.rows import Rows
from tests.support.waiting import WAIT_S, until

pytestmark = [
    needs(*POOL, *TRANSFERS, "caddy", "docker-compose", "docker-registry", "skopeo"),
    needs("dockerd", "pebble", "traefik"),
    pytest.mark.timeout(900),
]

DEPLOY = """
cd /srv/blog
mkdir site uploads
echo hello >site/index.html
echo deleted later >uploads/old
echo default >settings.ini
printf 'FROM swarm/demo\nRUN date +%s >/built\n' >Dockerfile
echo secret | swarmctl secret create db_password -
swarmctl stack deploy blog
swarmctl volume move --to n2 blog
"""
WRITE = """
cd /srv/blog
swarmctl compose exec -T db sh -c 'echo report >/exports/file'
swarmctl compose exec -T --user 0 web sh -ec '
    rm /uploads/old; echo photo >/uploads/new; echo page >/cache/file; echo saved >/settings.ini
    chown 7:8 /uploads /uploads/new /settings.ini; chmod 750 /uploads'
"""
# Each command must print the same in the cluster and on Docker.
READS = [
    "db cat /exports/file /run/secrets/db_password",
    "--user 0 web sh -c 'cat /built /www/index.html /uploads/* /cache/file /settings.ini'",
    "--user 0 web stat -c '%n %u %g %a' /uploads /uploads/new /cache /settings.ini",
]


def push_image(hub: Node, name: str) -> None:
    hub.shell(f"{TRUST} skopeo copy -q docker-archive:/run/image docker://docker.io/library/{name}")


def start_cluster(nodes: list[Node], outside: Node, hub: Node) -> None:
    """Start three managers with HTTPS, and stand-ins for Docker Hub and Let's Encrypt."""
    n1, *others = nodes
    start_docker_hub([node.machine for node in (hub, *nodes)])
    root = replace_internet(outside, nodes, visitor=n1)
    outside.shell(f"echo {n1.address} blog.example.com >>/etc/hosts")
    install = f"{TRUST} /root/swarm/deploy/install.sh"
    n1.machine.shell(f"{install} --init")
    token = n1.machine.shell("swarmctl join-token --quiet manager").strip()
    for node in others:
        node.machine.shell(f"{install} --join {token} n1")

    def load(archive: Path) -> None:
        shutil.copy(archive, n1.path("/run/image"))
        n1.machine.shell("swarmctl image load -i /run/image")

    load_images(load, root)
    n1.machine.shell("swarmctl addon enable https --yes")


def start_blog(n1: Node, hub: Node) -> None:
    """Deploy the page's Compose file, with its data on n2."""
    write_postgres_image(hub.path("/run/image"), "postgres:17", "psql")
    push_image(hub, "postgres:17")
    n1.path("/srv/blog").mkdir()
    project = re.findall(r"```yaml\n(.*?)```", LEAVING_PAGE.read_text(), re.DOTALL)[0]
    n1.path("/srv/blog/compose.yaml").write_text(project)
    n1.machine.shell(f"export {TRUST}\n{DEPLOY}")


def start_docker(node: Node, hub: Node) -> None:
    """Start Docker. Its registry has Caddy, and a broken image under the database's tag."""
    caddy = find_program("caddy")
    config = {"Env": [f"PATH={PATH}:{caddy.parent}", "XDG_DATA_HOME=/data"]}
    write_image(hub.path("/run/image"), "caddy:2", [caddy], {}, config)
    push_image(hub, "caddy:2")
    push_image(hub, "postgres:17")
    node.shell("mkdir -p /usr/local/lib/docker/cli-plugins")
    node.shell("cp /root/hub/cert.pem /etc/ssl/certs/hub.pem")
    shutil.copy(find_program("docker-compose"), node.path("/usr/local/lib/docker/cli-plugins"))
    node.start_dockerd()


def test_stack_leaves_with_all_its_data() -> None:
    # Caddy signs a certificate for this name by itself.
    blocks = [
        replace(block, text=block.text.replace("example.com", "localhost"))
        for block in blocks_of(LEAVING_PAGE)
    ]
    machines = installed_machines(["n1", "n2", "n3", "outside", "hub"])
    with use_machines(machines) as (n1, n2, n3, outside, hub):

        def read_files(program: str) -> list[str]:
            run = n1.machine.shell
            return [run(f"cd /srv/blog; {program} compose exec -T {read}") for read in READS]

        start_cluster([n1, n2, n3], outside, hub)
        start_blog(n1, hub)
        rows = Rows(n1)
        rows.check_and_add("swarmctl exec blog_db.1")
        n1.machine.shell(WRITE)
        standbys = "swarmctl volume ls --format '{{.Standby}}'"
        until(lambda: re.match("n[13]", n1.machine.shell(standbys)), 3 * WAIT_S)
        before = read_files("swarmctl")
        start_docker(n1, hub)

        run_blocks([block for block in blocks if block.machine == "n1"], machines)
        rows.check_and_add("docker exec blog-db-1")
        assert read_files("docker") == before
        visit = "curl -q -fsk --noproxy '*' https://blog.localhost/index.html || true"
        until(lambda: n1.shell(visit) == "hello\n", saying="the site answers through Caddy")

        uninstall, read_disk = (block.text for block in blocks if block.machine == "n2")
        assert read_disk in re.sub(r"(?m)^ +(sudo )?", "", n2.machine.shell(uninstall))
        (exports,) = re.findall(r"/mnt/live/\w+/blog_exports/_data", n2.machine.shell(read_disk))
        assert n2.shell(f"cat {exports}/file; umount /mnt") == "report\n"
