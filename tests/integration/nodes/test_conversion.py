"""A site of 0.4.0 keeps its passwords and its key, also if 0.5.0 has run it meanwhile.

tests/support/upgrades/kept.py describes the data. No domain can replace the routers of site_chat.
"""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.linux.machines import Machine, Machines
from tests.support.needs import TRANSFERS, needs
from tests.support.pages import install, installed_machines
from tests.support.upgrades.kept import KEPT, run_script, start_swarmd, unpack
from tests.support.waiting import until

pytestmark = [
    needs(*TRANSFERS),
    # The nodes have the same ids in all tests, and so the same cgroups.
    pytest.mark.xdist_group("conversion"),
]

ADMIN_RULE = "(Host(`chat.test`) || Host(`www.chat.test`)) && PathPrefix(`/a`)"
NEW_FILE = """
services:
  web:
    image: shop/app:1
    init: true
    command: httpd -f -h /www
    environment: [RELEASE=3]
    volumes: [/bin/busybox:/bin/busybox:ro, ./files:/files]
"""


@pytest.fixture(params=sorted(path.parent.name for path in KEPT.glob("*/site.tar.xz")))
def machines(request: pytest.FixtureRequest) -> Iterator[Machines]:
    """Yield two machines with the kept files in n1's /root. Only n2 has its state in place."""
    with closing(installed_machines(["n1", "n2"])) as machines:
        n1, n2 = machines.all.values()
        unpack(KEPT / request.param, n1.path("/root"), "site")
        subprocess.run(["cp", "-a", f"{n1.path('/root/n2')}/.", n2.state], check=True)
        yield machines


def read_routes(manager: Machine) -> dict[str, str]:
    """Return the labels of all services, as Traefik gets them."""
    ask = "curl -sf --unix-socket /var/run/swarm/docker-read.sock http://docker/services || echo []"
    services = until(lambda: json.loads(run_script(manager, ask)), saying="the socket answers")
    return {key: value for one in services for key, value in one["Spec"]["Labels"].items()}


def check_chat(manager: Machine) -> None:
    routes = read_routes(manager)
    assert routes["traefik.http.routers.site_admin.rule"] == ADMIN_RULE
    assert routes["traefik.http.routers.site_admin.middlewares"] == "site_login"
    assert routes["traefik.http.routers.site_chat-80.rule"].endswith(f" && !({ADMIN_RULE})")


def has_protected_domains(manager: Machine) -> bool:
    shown = run_script(manager, "swarmctl service inspect --pretty site_web")
    return shown.count("Middlewares = site_login") == 2


def await_web(manager: Machine, release: int) -> None:
    ask = "swarmctl exec site_web.1 sh -c 'echo $RELEASE; cat /files/signing.key' || true"
    until(lambda: run_script(manager, ask) == f"{release}\nnot-a-real-key\n", saying="web's key")


def is_converting(manager: Machine, text: str = "New features are off") -> bool:
    return text in run_script(manager, "swarmctl explain cluster || true")


def test_conversion_survives_a_power_cut_and_a_rollback(machines: Machines) -> None:
    n1, n2 = machines.all.values()
    run_script(n1, "cp -a n1/. /var/lib/swarm")
    start_swarmd(n1)
    check_chat(n1)
    start_swarmd(n2)
    until(lambda: is_converting(n1, "site_chat isn't converted"), saying="only chat is left")
    assert has_protected_domains(n1)

    n1 = install(machines.reboot("n1"))
    start_swarmd(n1)
    check_chat(n1)
    assert has_protected_domains(n1)
    assert is_converting(n1)
    await_web(n1, 2)

    n1.path("/root/compose.yaml").write_text(NEW_FILE)
    clone = "mkdir files; echo 'name: shop' >files/settings.yaml; git init -q; git add files"
    run_script(n1, f"{clone}; swarmctl stack deploy --prune -c compose.yaml site")
    until(lambda: not is_converting(n1), saying="the level rises")
    await_web(n1, 3)
    run_script(n1, "swarmctl backup restore --force site")
    await_web(n1, 3)

    run_script(n1, "swarmctl stack rollback --detach --to 1 site")
    await_web(n1, 1)
    # The new file has removed the domains, and only a deployment brings them back.
    assert "Domains:" not in run_script(n1, "swarmctl service inspect --pretty site_web")
    check_chat(n1)


def test_restored_cluster_has_its_passwords_and_its_key(machines: Machines) -> None:
    n1, n2 = machines.all.values()
    start_swarmd(n1, n2)
    restore = "swarmctl cluster restore --advertise-addr eth0 --password-file passphrase"
    said = run_script(n1, f"{restore} --volumes swarm.backup 2>&1 || echo Exit code $?")
    assert "Service site_web runs again." in said
    # No proxy runs here, so the site fails as soon as it has domains.
    assert ("Exit code 1" in said) == ("no service publishes port 443" in said), said
    check_chat(n1)
    is_labelled = read_routes(n1).get("traefik.http.routers.site_web-80.middlewares")
    assert is_labelled == "site_login" or has_protected_domains(n1)
    await_web(n1, 2)
