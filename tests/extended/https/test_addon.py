"""The add-on replaces a stack of its exported files, and then runs behind a load balancer."""

from __future__ import annotations

import ssl
from collections.abc import Iterator

import pytest

from tests.support.https.images import load_images
from tests.support.https.programs import PEBBLE_URL
from tests.support.https.site import DOMAIN, HttpsSite
from tests.support.https.visitor import Visitor
from tests.support.needs import find_program
from tests.support.networks.lab import STATE, start_lab
from tests.support.networks.traffic import send_traffic, wait_for_more, wait_until_served
from tests.support.waiting import WAIT_S

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("addon")]

ROOT_FILE = f"{STATE}/pebble.crt"
# The outside machine gets this second address. Visitors use its first one.
BALANCER = "10.77.0.100"
HAPROXY_SETTINGS = f"""defaults
    mode tcp
    timeout connect 90s
    timeout client 90s
    timeout server 90s
    source {BALANCER}
"""


def trust_pebble(site: HttpsSite) -> Visitor:
    tls = ssl.create_default_context(cafile=site.lab.outside.path(ROOT_FILE))
    return Visitor(site.lab.outside.process, DOMAIN, tls)


def read_certificates(site: HttpsSite) -> set[bytes]:
    found = set()
    for visitor, host, _ in 6 * site.list_targets(trust_pebble(site)):
        with visitor.connect_tls(host) as connection:
            found.add(connection.getpeercert(binary_form=True))
    return found


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HttpsSite]:
    """Yield three managers with a shop, and with the add-on's exported files as a stack."""
    files = tmp_path_factory.mktemp("exported")
    with start_lab(workers=0) as lab:
        site = HttpsSite(lab)
        site.point_domain(DOMAIN)
        site.authority.start()
        lab.outside.path(ROOT_FILE).write_text(site.authority.start_pebble())
        root = site.authority.root.read_text()
        load_images(lambda archive: lab.swarmctl(f"image load <{archive}"), root)
        lab.swarmctl(f"addon export https {files}")
        (files / "key").write_text(f"{site.secret}\n")
        values = f"ACME_DIRECTORY={PEBBLE_URL}\nDOMAIN_EMAIL=a@example.com"
        (files / "deploy/.env").write_text(values)
        lab.swarmctl(f"secret create certificates-key {files}/key")
        lab.swarmctl(f"stack deploy -c {files}/deploy/traefik.yml traefik")
        site.deploy_application()
        targets = 6 * site.list_targets(trust_pebble(site))
        wait_until_served(targets, lab.wait_for_tasks("shop_web", 3))
        yield site


def test_exported_stack_keeps_its_certificates_and_values(site: HttpsSite) -> None:
    lab, before = site.lab, read_certificates(site)
    with send_traffic(site.list_targets(trust_pebble(site)), 10, WAIT_S) as outcomes:
        lines = lab.swarmctl("addon enable https --yes 2>&1").splitlines()
        assert "Updating services traefik_certificates, traefik_traefik" in lines
        assert len(lines) <= 15, lines
        wait_for_more(outcomes, 20)
    assert [outcome for outcome in outcomes if outcome.error] == []
    variables = lab.client.services.get("traefik_certificates").spec.task.container.env
    assert {f"ACME_DIRECTORY={PEBBLE_URL}", "DOMAIN_EMAIL=a@example.com"} <= set(variables)

    for domain in ("new.example.com", "www.new.example.com"):
        site.point_domain(domain)
    domains = "--domain new.example.com:8000 --domain www.new.example.com=new.example.com"
    lab.swarmctl(f"service create --name new {domains} swarm/demo")
    lab.outside.shell(f"curl -fsSL --cacert {ROOT_FILE} https://www.new.example.com/")
    assert read_certificates(site) == before
    assert lab.outside.read_log("pebble").count("Issued certificate") == 3


def test_only_the_balancer_can_name_a_visitor(site: HttpsSite) -> None:
    lab, outside = site.lab, site.lab.outside
    lab.swarmctl(f"addon enable https --yes TRUSTED_PROXIES=192.168.0.0/24,{BALANCER}")
    settings = HAPROXY_SETTINGS
    for port in (80, 443):
        settings += f"listen port{port}\n bind {BALANCER}:{8000 + port}\n"
        settings += "".join(
            f" server {n.name} {n.address}:{port} send-proxy-v2\n" for n in lab.nodes
        )
    outside.path(f"{STATE}/haproxy.cfg").write_text(settings)
    outside.shell(f"ip address add {BALANCER}/24 dev eth0")
    outside.shell(f"{find_program('haproxy')} -D -f {STATE}/haproxy.cfg")
    curl = f"curl -fsSL --cacert {ROOT_FILE} --interface {outside.address} http://{DOMAIN}/"
    curl += " -H 'X-Forwarded-For: 203.0.113.9'"
    through = f"--connect-to :80:{BALANCER}:8080 --connect-to :443:{BALANCER}:8443"
    visitor = trust_pebble(site)
    for node in lab.nodes:
        for route in (through, f"--connect-to ::{node.address}:"):
            assert outside.shell(f"{curl} {route}").split()[1:] == [outside.address]
        with visitor.connect(node.address, 443) as connection:
            connection.sendall(f"PROXY TCP4 203.0.113.9 {node.address} 1234 443\r\n".encode())
            with visitor.tls.wrap_socket(connection, server_hostname=DOMAIN) as secured:
                assert visitor.request_page(secured).client == outside.address
