"""Dead machines leave the real PowerDNS, and come back (docs/how-to/one-address.md)."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from tests.support.https.name_server import NameServer
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.networks.lab import STATE, Node
from tests.support.networks.power import boot_on_disk, cut_power, expose_identity
from tests.support.volumes.failovers import without_power
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("dns-failover")]

# The outside machine gets this second address.
NAME_SERVER = "10.77.0.53"
ZONE = "example.com"
# This allows for a lease that runs out, and for a provider's call that hangs.
CHANGE_S = 180


@dataclass
class World:
    site: HttpsSite
    dns: NameServer

    def await_records(self, *absent: Node) -> None:
        """Wait until the domain leads to all nodes except these. It must never lose another one."""
        lost = {node.address for node in absent}
        wanted = {node.address for node in self.site.lab.nodes} - lost
        kept = wanted & self.dns.list_addresses(ZONE, DOMAIN)

        def has_arrived() -> bool:
            found = self.dns.list_addresses(ZONE, DOMAIN)
            assert kept <= found
            return found == wanted

        until(has_arrived, CHANGE_S, f"{DOMAIN} leads to {sorted(wanted)}")

    def find_holder(self) -> Node:
        label = '{{index .Spec.Labels "holder"}}'
        command = f"config inspect --format '{label}' certificates.addresses 2>/dev/null || true"
        holder = until(lambda: self.site.lab.swarmctl(command).strip(), CHANGE_S, "a lease is held")
        return next(node for node in self.site.lab.nodes if holder.startswith(f"{node.name}-"))

    @contextmanager
    def without_api(self, verdict: str) -> Generator[None]:
        chain = f"chain in {{ type filter hook input priority 0; tcp dport 8081 {verdict}; }}"
        self.site.lab.outside.run(f"nft 'table ip api {{ {chain}; }}'")
        try:
            yield
        finally:
            self.site.lab.outside.run("nft delete table ip api")


def start_node(node: Node, runtime: str) -> None:
    node.shell(f"echo nameserver {NAME_SERVER} >/etc/resolv.conf")
    boot_on_disk(node, runtime)


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with start_site(workers=1, start_node=start_node) as site:
        lab, outside = site.lab, site.lab.outside
        outside.shell(f"ip address add {NAME_SERVER}/24 dev eth0; mkdir {STATE}/dns")
        dns = NameServer(outside.shell, f"{STATE}/dns", NAME_SERVER)
        command = dns.prepare()
        dns.add_zone(ZONE, *(f"shop A 60 {node.address}" for node in lab.nodes))
        outside.spawn("pdns", command)
        dns.wait_until_ready()
        for node in lab.nodes:
            expose_identity(node)
        site.authority.start()
        site.deploy_traefik()
        site.deploy_application()
        lab.wait_for_tasks("shop_web", 3)
        drill = lab.swarmctl("drill --lose n4; echo exit $?")
        assert f"some visitors of {DOMAIN} to the lost machine" in drill
        assert "exit 2" in drill
        options = outside.path("/run/dns.env")
        options.write_text("".join(f"{k}={v}\n" for k, v in dns.list_options("powerdns").items()))
        provider = f"DNS_PROVIDER=powerdns DNS_CREDENTIALS={options} DNS_RESOLVERS={NAME_SERVER}"
        lab.swarmctl(f"addon enable https DNS_FAILOVER=true {provider}")
        assert DOMAIN not in lab.swarmctl("drill --lose n4")
        yield World(site, dns)


def test_leader_leaves_dns_and_comes_back(world: World) -> None:
    leader = world.site.lab.find_leader()
    with without_power(world.site.lab, leader):
        world.await_records(leader)
    world.await_records()


def test_holder_that_is_cut_off_withdraws_nobody(world: World) -> None:
    lab = world.site.lab
    worker = lab.nodes[-1]
    with without_power(lab, worker):
        with ExitStack() as partition:
            # The hanging provider keeps the holder busy. Afterwards the holder can still reach it.
            with world.without_api("drop"):
                holder = world.find_holder()
                partition.enter_context(holder.cut_off(*(n for n in lab.nodes if n != holder)))
            world.await_records(worker, holder)
        world.await_records(worker)
    world.await_records()


def test_failing_provider_is_reported_and_tried_again(world: World) -> None:
    lab, problem = world.site.lab, f"{DOMAIN} still leads to a node that is down"
    worker = lab.nodes[-1]
    with without_power(lab, worker):
        with world.without_api("reject with tcp reset"):
            until(lambda: problem in lab.swarmctl("explain cluster || true"), CHANGE_S, problem)
        world.await_records(worker)
        until(lambda: problem not in lab.swarmctl("explain cluster || true"), CHANGE_S, "it ends")
    world.await_records()


def test_withdrawn_record_outlasts_a_power_cut_of_all(world: World) -> None:
    lab = world.site.lab
    worker = lab.nodes[-1]
    with without_power(lab, worker):
        world.await_records(worker)
        for node in [cut_power(lab, node) for node in lab.nodes[:-1]]:
            start_node(node, lab.runtime)
    world.await_records()
