"""Tests of which record answers if several stacks, services or tasks have the same name."""

import itertools

import pytest

from swarm import api
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.worker.core.network.names import Asker, NameTable
from tests.support.agent.routes import RouteFeed

NUMBERS = {"proxy": 1, "shop": 2, "wiki": 3, "zvault": 4}
READY, STARTING, WAITING, STOPPING = (
    {"ready": True, "desired_state": api.TASK_STATE_RUNNING},
    {"desired_state": api.TASK_STATE_RUNNING},
    {"desired_state": api.TASK_STATE_READY},
    {"desired_state": api.TASK_STATE_SHUTDOWN},
)


def build_links(networks, host):
    """Return addresses such as 10.0.1.HOST. The last one is the primary address."""
    names = networks.split()
    return [
        api.NetworkAddress(
            network_id=name, address=f"10.0.{NUMBERS[name]}.{host}/24", primary=name == names[-1]
        )
        for name in names
    ]


def build_service(name, networks, host, *tasks, is_written=False, **fields):
    """Return a service named STACK_ALIAS. `host` ends its virtual addresses.

    Each task is a hostname and a state. The tasks' addresses end with the next numbers.
    With `is_written`, a person has written the alias.
    """
    stack, _, alias = name.rpartition("_")
    service = api.IngressService(service_id=name, service_name=name, stack=stack, **fields)
    for link in build_links(networks, host):
        service.networks.add(network_id=link.network_id, aliases=[alias])
        if is_written:
            service.public_aliases.add(network_id=link.network_id, name=alias)
        service.addresses.add(network_id=link.network_id, address=link.address)
    routes = api.Routes(services=[service])
    for number, (hostname, state) in enumerate(tasks, host + 1):
        task = routes.backends.add(task_id=f"{name}-{number}", service_id=name, **state)
        task.hostname = hostname
        task.addresses.extend(build_links(networks, number))
    return routes


def build_table(services):
    """Return a table with these services, and the feed that changes it."""
    table = NameTable()
    feed = RouteFeed(table.apply_changes)
    networks = [api.Network(id=key, spec={"annotations": {"name": key}}) for key in NUMBERS]
    networks[1].spec.annotations.labels[STACK_LABEL] = "shop"
    feed.send(*services, networks=networks)
    return table, feed


def resolve(name, services, asker="wiki_app", networks="proxy wiki zvault"):
    """Return the sorted answer, after checking that the order of the services doesn't matter."""
    answers = []
    for ordered in itertools.permutations(services):
        table, _ = build_table(ordered)
        client = Asker("t", build_links(networks, 250), asker, asker.rpartition("_")[0])
        answers.append(sorted(table.resolve_name(client, name) or ()))
    assert all(answer == answers[0] for answer in answers)
    return answers[0]


SHOP_DB = build_service("shop_db", "proxy", 10, is_written=True)
BLOG_DB = build_service("blog_db", "proxy", 20, ("db", READY))
WIKI_DB, PLAIN_DB = build_service("wiki_db", "wiki", 30), build_service("db", "proxy", 40)


@pytest.mark.parametrize(
    ("name", "services", "expected"),
    [
        ("db", [SHOP_DB, PLAIN_DB, WIKI_DB], ["10.0.3.30"]),
        ("db", [SHOP_DB, build_service("wiki_db", "proxy", 30)], ["10.0.1.30"]),
        ("db", [SHOP_DB, build_service("wiki_db", "wiki", 30, each_task=True)], []),
        ("db", [SHOP_DB, build_service("wiki_pg", "wiki", 30, ("db", READY))], ["10.0.3.31"]),
        ("tasks.db", [build_service("shop_db", "proxy", 10, ("a", READY)), WIKI_DB], []),
        ("db", [SHOP_DB, BLOG_DB], ["10.0.1.10"]),
        ("db", [SHOP_DB, PLAIN_DB], ["10.0.1.40"]),
        (
            "db",
            [SHOP_DB, build_service("bank_db", "proxy", 5, is_written=True)],
            ["10.0.1.10", "10.0.1.5"],
        ),
        ("db.proxy", [SHOP_DB, WIKI_DB], ["10.0.1.10"]),
        ("shop_db", [SHOP_DB, WIKI_DB], ["10.0.1.10"]),
    ],
)
def test_own_stack_wins_and_then_a_full_name(name, services, expected):
    assert resolve(name, services) == expected


@pytest.mark.parametrize(
    ("states", "host"),
    [
        ([STARTING], 11),
        ([STOPPING], 11),
        ([READY, STARTING], 11),
        ([READY, WAITING], 11),
        ([STOPPING, WAITING], 12),
        ([STOPPING, READY], 12),
    ],
)
def test_hostname_leads_to_the_ready_task_or_the_new_one(states, host):
    service = build_service("wiki_mq", "wiki", 10, *(("mq-1", state) for state in states))
    assert resolve("MQ-1", [service]) == [f"10.0.3.{host}"]


def test_hostname_leads_to_the_primary_address():
    service = build_service("wiki_mq", "proxy wiki", 10, ("mq-1", READY))
    assert resolve("mq-1", [service]) == ["10.0.3.11"]
    assert resolve("mq-1", [service], networks="proxy") == ["10.0.1.11"]


def test_short_name_and_hostname_stay_in_their_stack():
    mail = build_service("shop_mail", "proxy", 10, ("mail.example.com", READY), ("mq-2", READY))
    for name in ("mail", "tasks.mail", "mail.proxy", "mail.example.com", "mq-2"):
        assert resolve(name, [mail], "shop_web")
        assert resolve(name, [mail], "wiki_app") == resolve(name, [mail], "tool") == []


def test_stack_finds_the_hostname_of_a_task_without_a_stack():
    function = build_service("function", "proxy", 10, ("e7f39ca8", READY))
    assert resolve("e7f39ca8", [function], "wiki_app") == ["10.0.1.11"]
    function.services[0].confined = True
    assert resolve("e7f39ca8", [function], "wiki_app") == []


def test_full_names_and_written_aliases_cross_stacks():
    api_ = build_service("shop_api", "proxy", 10, ("a", READY), is_written=True)
    api_.backends[0].alias = "shop-api-2"
    for name in ("shop_api", "API", "api.proxy"):
        assert resolve(name, [api_]) == ["10.0.1.10"]
    for name in ("tasks.shop_api", "tasks.api", "shop-api-2"):
        assert resolve(name, [api_]) == ["10.0.1.11"]


def test_written_alias_counts_only_on_its_network():
    db = build_service("shop_db", "proxy zvault", 10, is_written=True)
    del db.services[0].public_aliases[1]
    assert resolve("db", [db]) == ["10.0.1.10"]
    assert resolve("db", [db], networks="zvault") == []


@pytest.mark.parametrize(
    ("network", "is_confined", "expected"),
    [("proxy", False, "10.0.1.10"), ("wiki", False, "10.0.3.10"), ("shop", True, "10.0.2.10")],
)
def test_deployers_alias_on_a_shared_network_comes_last(network, is_confined, expected):
    real = build_service("shop_db", network, 10, is_written=True, confined=is_confined)
    thief = build_service("blog_db", "proxy", 20, is_written=True, confined=True)
    assert resolve("db", [real, thief], networks="proxy shop wiki") == [expected]
    assert resolve("db", [thief]) == ["10.0.1.20"]


def test_task_without_a_stack_gets_the_networks_own_names():
    ours, guest = build_service("shop_db", "shop", 10), build_service("blog_db", "shop", 20)
    assert resolve("db", [ours, guest], "psql", "shop") == ["10.0.2.10"]
    assert resolve("db", [ours, guest], "wiki_app", "shop") == []


@pytest.mark.parametrize(("state", "hosts"), [(READY, [10]), (STARTING, [10, 20])])
def test_shared_alias_leaves_out_a_stopped_service(state, hosts):
    green = build_service("wiki_green", "wiki", 10, ("a", state))
    blue = build_service("wiki_blue", "wiki", 20)
    for service in green, blue:
        service.services[0].networks[0].aliases.append("api")
    assert resolve("api", [green, blue]) == [f"10.0.3.{host}" for host in hosts]


@pytest.mark.parametrize("name", ["es", "tasks.es"])
def test_only_replicas_see_their_starting_peers(name):
    tasks = ("a", READY), ("b", STARTING), ("c", STOPPING), ("d", WAITING)
    service = build_service("wiki_es", "wiki", 10, *tasks, each_task=True)
    assert resolve(name, [service]) == ["10.0.3.11"]
    assert resolve(name, [service], asker="wiki_es") == ["10.0.3.11", "10.0.3.12"]


@pytest.mark.parametrize(("other", "host"), [(STOPPING, 11), (READY, 12)])
def test_namesake_task_answers_while_none_is_ready(other, host):
    service = build_service("wiki_zk", "wiki", 10, ("zk", STARTING), ("zk", other), each_task=True)
    assert resolve("zk", [service]) == [f"10.0.3.{host}"]


def test_task_finds_no_peers_in_another_stack() -> None:
    hosts = {"shop_es": 10, "wiki_es": 20}
    table, _ = build_table([build_service(key, "proxy", hosts[key], ("a", READY)) for key in hosts])
    own = {("proxy", "es"): "10.0.1.250"}
    asker = Asker("t", build_links("proxy", 250), stack="wiki", own_address_by_name=own)
    assert table.resolve_name(asker, "es") == ["10.0.1.250", "10.0.1.21"]
