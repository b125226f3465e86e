"""The certificate service of deploy/traefik.yml, with the real Traefik and a real authority."""

from __future__ import annotations

import json
import re
import ssl
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from swarm.client import Client, NotFoundError
from swarm.gateways.certificates.keys import Keys
from tests.support.docker.cli import DockerCli
from tests.support.https.images import load_images
from tests.support.https.programs import DIRECTORY_URL, PEBBLE_URL
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.networks.callers import TIMEOUT_S, Answer
from tests.support.networks.lab import STATE, Lab, Node
from tests.support.networks.settings import FULL_SIZE
from tests.support.networks.traffic import Target, send_traffic, wait_for_more, wait_until_served
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("certificates")]

SERVICE = "traefik_certificates"
PEBBLE_ROOT = "/run/pebble.crt"
# The rule matches only new connections. The authority keeps the connections of earlier orders open,
# and their keep-alive packets would look like a validation.
HOLD_VALIDATIONS = """table ip hold {
  chain out { type filter hook output priority raw; tcp dport 80 tcp flags syn counter drop; }
}"""


@dataclass(frozen=True)
class SerialReader(Visitor):
    """Verifies the certificate, and returns its serial number in place of a task's id."""

    def ask(
        self, host: str, port: int = 443, *, udp: bool = False, timeout_s: float = TIMEOUT_S
    ) -> Answer:
        with self.connect_tls(host, port, timeout_s) as connection:
            return Answer(connection.getpeercert()["serialNumber"], "")


class SharedSite:
    """Starts the site for the first test, and again after a test has closed it."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self.get = cache(self._start)

    def close(self) -> None:
        self.get.cache_clear()
        self._stack.close()

    def _start(self) -> HttpsSite:
        site = self._stack.enter_context(start_site())
        site.authority.start()
        started = time.monotonic()
        site.deploy_traefik()
        print(f"The stack ran after {time.monotonic() - started:.1f} s.")
        started = time.monotonic()
        site.deploy_application()
        wait_for_serial(site, DOMAIN)
        wait_until_served(list_verified(site), site.lab.wait_for_tasks("shop_web", 3))
        print(f"All nodes served the shop {time.monotonic() - started:.1f} s after its deployment.")
        return site


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedSite]:
    shared = SharedSite()
    yield shared
    shared.close()


@pytest.fixture
def site(shared: SharedSite) -> HttpsSite:
    return shared.get()


def list_verified(
    site: HttpsSite, domain: str = DOMAIN, kind: type[Visitor] = Visitor, nodes: Sequence[Node] = ()
) -> list[Target]:
    """Return port 443 of the nodes, for a visitor that trusts only the test's authorities."""
    tls = ssl.create_default_context(cafile=site.authority.root)
    if (pebble_root := site.lab.outside.path(PEBBLE_ROOT)).exists():
        tls.load_verify_locations(pebble_root)
    visitor = kind(site.lab.outside.process, domain, tls)
    return [Target(visitor, node.address, 443) for node in nodes or site.lab.nodes]


def wait_for_serial(site: HttpsSite, domain: str, nodes: Sequence[Node] = (), old: str = "") -> str:
    """Wait until the nodes serve the same valid certificate, and its serial number isn't `old`."""
    # Each node chooses one of three Traefiks for a connection. With this many connections, a
    # Traefik that is dead or has another certificate is almost never missed.
    targets = 6 * list_verified(site, domain, SerialReader, nodes)

    def find_serial() -> str | None:
        with suppress(OSError):
            serials = {reader.ask(host, timeout_s=2).task_id for reader, host, _ in targets}
            return serials.pop() if len(serials) == 1 and old not in serials else None

    return until(find_serial, 2 * WAIT_S, f"all nodes serve a certificate for {domain}")


def count_orders(site: HttpsSite) -> int:
    return site.lab.outside.read_log("caddy").count('"uri":"/acme/local/new-order"')


def count_in_task_logs(nodes: Sequence[Node], text: str) -> int:
    segments = (one for n in nodes for one in n.path(STATE).glob("node/worker/logs/*/[0-9]*"))
    return sum(segment.read_bytes().count(text.encode()) for segment in segments)


def read_label(client: Client, name: str, label: str) -> str:
    try:
        return client.configs.get(f"certificates.{name}").spec.annotations.labels[label]
    except NotFoundError:
        return ""


def wait_for_status(lab: Lab, domain: str, pattern: str) -> str:
    """Wait until the domain's status matches. Return its line from the command in the docs."""
    until(
        lambda: re.search(pattern, read_label(lab.client, domain, "status")),
        2 * WAIT_S,
        pattern,
    )
    columns = '{{.Label "swarm.certificate"}} {{.Label "status"}}'
    lines = lab.swarmctl(f"config ls --filter label=status --format '{columns}'").splitlines()
    (line,) = (line for line in lines if line.startswith(f"{domain} "))
    print(line)
    return line


def add_domain(site: HttpsSite, domain: str) -> None:
    """Deploy a domain without tasks. The domain leads to a worker."""
    with site.lab.outside.path("/etc/hosts").open("a") as hosts:
        hosts.write(f"{site.lab.nodes[-1].address} {domain}\n")
    site.deploy_application(domain.partition(".")[0], domain, replicas=0)


def count_configs(lab: Lab, domain: str) -> int:
    labels = (config.spec.annotations.labels for config in lab.client.configs.list())
    return sum(each.get("swarm.certificate") == domain for each in labels)


def test_keys_need_the_token_and_are_stored_encrypted(site: HttpsSite) -> None:
    lab, token = site.lab, Keys(site.secret.encode()).token
    traefik = lab.wait_for_tasks("traefik_traefik", 3)[0]
    application = lab.wait_for_tasks("shop_web", 3)[0]
    answers = set()
    for replica in lab.wait_for_tasks(SERVICE, 2):
        address = replica.address_by_network["traefik-certificates"]
        curl = f"curl -s -w ' %{{http_code}}' http://{address}:8095"
        assert traefik.run(f"{curl}/traefik").endswith(" 403")
        assert "PRIVATE KEY" in traefik.run(f"{curl}/traefik -H 'Authorization: Bearer {token}'")
        assert application.run(f"{curl}/traefik --max-time 1 || true") == " 000"
        answers.add(traefik.run(f"{curl}/.well-known/acme-challenge/abc"))
    (answer,) = answers
    assert re.fullmatch(r"abc\.[\w-]{43} 200", answer)
    assert not any(node.find_processes(token) for node in lab.managers)
    for config in lab.client.configs.list():
        assert b"PRIVATE KEY" not in config.SerializeToString()


def test_domain_too_long_for_a_config_name_works(site: HttpsSite) -> None:
    domain = f"long.{'x' * 42}.example.com"
    add_domain(site, domain)
    wait_for_serial(site, domain)
    site.lab.client.services.remove("long_web")


def test_hand_written_labels_work_and_get_a_certificate(site: HttpsSite) -> None:
    lab, domain = site.lab, "labels.example.com"
    site.point_domain(domain)
    file = site.application_file("labels", domain, 1, has_labels=True)
    lab.swarmctl(f"stack deploy -c {file} labels")
    wait_for_serial(site, domain)
    wait_until_served(list_verified(site, domain), lab.wait_for_tasks("labels_web", 1))

    with DockerCli(lab.managers[0].path("/run/swarm/docker-read.sock")).get("/services") as answer:
        [read] = [one["Spec"] for one in json.load(answer) if one["Spec"]["Name"] == "labels_web"]
    written = json.loads(file.read_text())["services"]["web"]["deploy"]["labels"]
    assert {f"{k}={v}" for k, v in read["Labels"].items() if "traefik" in k} == set(written)
    lab.client.services.remove("labels_web")


def test_new_authority_is_down_and_then_renews_in_time(site: HttpsSite) -> None:
    lab, first, orders = site.lab, wait_for_serial(site, DOMAIN), count_orders(site)
    # A slow machine needs more than the last third of 60 s.
    lifetime_s, renewals = (60, 2) if FULL_SIZE else (90, 1)
    switch_to = f"service update {SERVICE} --quiet --env-add ACME_DIRECTORY="

    with send_traffic(list_verified(site, DOMAIN, SerialReader), 5) as outcomes:
        lab.swarmctl(switch_to + PEBBLE_URL)
        assert PEBBLE_URL in wait_for_status(lab, DOMAIN, "Attempt [3-9] follows")
    assert {(outcome.task_id, outcome.error) for outcome in outcomes} == {(first, "")}

    lab.outside.path(PEBBLE_ROOT).write_text(site.authority.start_pebble(lifetime_s))
    with send_traffic(list_verified(site, DOMAIN, SerialReader), 5) as outcomes:
        # Removing a domain's status ends its wait.
        lab.swarmctl(f"config rm certificates.{DOMAIN}")
        serial = first
        for _ in range(1 + renewals):
            serial = wait_for_serial(site, DOMAIN, old=serial)
            wait_for_status(lab, DOMAIN, "Valid until")
        # The domain keeps its status, and one certificate of each authority.
        until(lambda: count_configs(lab, DOMAIN) == 3, WAIT_S, "the old one is removed")
    assert [outcome for outcome in outcomes if outcome.error] == []

    lab.swarmctl(switch_to + DIRECTORY_URL)
    until(lambda: wait_for_serial(site, DOMAIN) == first, WAIT_S, "the first certificate is back")
    assert count_orders(site) == orders


@contextmanager
def held_validations(site: HttpsSite) -> Generator[Callable[[], bool]]:
    """Block the authority's connections to port 80. Yield a function that says if it tried one."""
    outside = site.lab.outside
    outside.run(f"nft '{HOLD_VALIDATIONS}'")
    yield lambda: "packets 0 " not in outside.run("nft list table ip hold")
    outside.run("nft delete table ip hold")


def cut_power_during_order(site: HttpsSite, domain: str) -> list[Node]:
    """Cut the power of the node whose replica orders `domain`, and return the other nodes."""
    lab, serial, orders = site.lab, wait_for_serial(site, DOMAIN), count_orders(site)
    replicas = lab.wait_for_tasks(SERVICE, 2)
    with held_validations(site) as is_validating:
        add_domain(site, domain)
        until(is_validating, WAIT_S, "the authority validates the order")
        holder = until(lambda: read_label(lab.client, "lease", "holder"), WAIT_S)
        (victim,) = {task.node for task in replicas if holder.startswith(f"{task.node.name}-")}
        victim.machine.cut_power()
        cut_at = time.time()
    others = [node for node in lab.nodes if node != victim]
    with send_traffic(list_verified(site, DOMAIN, SerialReader, others), 10) as outcomes:
        wait_for_serial(site, domain, others)
        ordered_at = time.time()
        wait_for_more(outcomes, 20)

    failed_at = [outcome.started_at for outcome in outcomes if outcome.error]
    print(
        f"The new domain was served {ordered_at - cut_at:.1f} s after the power cut. "
        f"{len(failed_at)} of {len(outcomes)} connections failed, and "
        f"{sum(outcome.duration_s > 1 for outcome in outcomes)} took over a second. "
        f"The slowest took {max(outcome.duration_s for outcome in outcomes):.1f} s."
    )
    # Connections are sent to the dead node's Traefik until the node counts as down.
    assert all(at < ordered_at for at in failed_at)
    assert not [outcome for outcome in outcomes if "SSL" in outcome.error]
    assert {outcome.task_id for outcome in outcomes if not outcome.error} == {serial}
    assert count_in_task_logs(others, f"{domain}: continuing the order")
    # On a slow machine the held validation can time out. A failed validation needs a new order.
    failed_validations = count_in_task_logs(others, f"Check that {domain} leads to port 80")
    assert count_orders(site) == orders + 1 + failed_validations
    return others


def restore_on_outside_machine(site: HttpsSite, backup: Path, passphrase: Path) -> Node:
    """Restore the cluster on a machine that has never been a node. The backup has no images."""
    machine = site.lab.outside
    machine.shell(f"cd /etc; rm -f resolv.conf; echo nameserver {machine.address} >resolv.conf")
    machine.start_swarmd("oci")
    socket = machine.path("/run/swarm/swarmd.sock")
    until(socket.exists, WAIT_S, "swarmd listens")
    with Client.from_env({}, hosts=[f"unix://{socket}"]) as client:
        client.daemon.info(deadline_s=WAIT_S)

    def swarmctl(arguments: str) -> str:
        return machine.run(f"SWARM_HOST=unix://{socket} {sys.executable} -m swarm.cli {arguments}")

    swarmctl(f"cluster restore --password-file {passphrase} {backup}")
    load_images(lambda archive: swarmctl(f"image load <{archive}"))
    swarmctl("addon enable https")
    return machine


def test_certificates_outlive_node_quorum_and_cluster(shared: SharedSite, tmp_path: Path) -> None:
    site, domains = shared.get(), (DOMAIN, "new.example.com")
    lab = site.lab
    try:
        nodes = cut_power_during_order(site, domains[1])
        first, second = nodes[:2]
        serials = [wait_for_serial(site, domain, nodes) for domain in domains]
        orders = count_orders(site)
        backup, passphrase = tmp_path / "backup", tmp_path / "passphrase"
        passphrase.write_text("a long passphrase")
        lab.swarmctl(f"cluster backup --no-images --password-file {passphrase} {backup}")

        def count_refusals() -> int:
            return count_in_task_logs([first], "code: 503")

        refusals = count_refusals()
        with second.paused():
            until(lambda: count_refusals() > refusals, WAIT_S, "Traefik is refused without quorum")
            assert [wait_for_serial(site, domain, nodes) for domain in domains] == serials

        for node in nodes:
            node.machine.cut_power()
        new = [restore_on_outside_machine(site, backup, passphrase)]
        assert [wait_for_serial(site, domain, new) for domain in domains] == serials
        assert count_orders(site) == orders
    finally:
        shared.close()
