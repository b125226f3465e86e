"""Tests of which record answers if several stacks, services or tasks have the same name."""

import itertools

import pytest

from swarm import api
from swarm.worker.core.network.names import Asker, NameTable
from tests.support.agent.routes import RouteFeed

NUMBERS = {"proxy": 1, "shop": 2, "wiki": 3, "zvault": 4}  # The network zvault is encrypted.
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


def build_service(name, networks, host, *tasks, **fields):
    """Return a service named STACK_ALIAS. `host` ends its virtual addresses, and is also its age.

    Each task is a hostname and a state. The tasks' addresses end with the next numbers.
    """
    stack, _, alias = name.rpartition("_")
    service = api.IngressService(service_id=name, service_name=name, stack=stack, **fields)
    service.created_at_ns = host
    for link in build_links(networks, host):
        service.networks.add(network_id=link.network_id, aliases=[alias])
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
    networks = [
        api.Network(id=key, spec={"annotations": {"name": key}, "encrypted": key == "zvault"})
        for key in NUMBERS
    ]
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


SHOP_DB, BLOG_DB = build_service("shop_db", "proxy", 10), build_service("blog_db", "proxy", 20)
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
        ("db", [BLOG_DB, build_service("shop_pg", "proxy", 10, ("db", READY))], ["10.0.1.20"]),
        ("db.proxy", [SHOP_DB, WIKI_DB], ["10.0.1.10"]),
        ("shop_db", [SHOP_DB, WIKI_DB], ["10.0.1.10"]),
        ("db", [build_service("wiki_db", "proxy zvault", 30)], ["10.0.4.30"]),
    ],
)
def test_own_stack_wins_and_stacks_never_mix(name, services, expected):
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


def test_missing_replica_is_not_replaced_by_another_stacks():
    theirs = build_service("shop_mq", "proxy", 10, ("mq-2", READY), first_hostname="mq-1")
    ours = build_service("wiki_mq", "wiki", 20, first_hostname="mq-1")
    assert resolve("mq-2", [theirs]) == ["10.0.1.11"]
    assert resolve("mq-2", [theirs, ours]) == []
    older = build_service("blog_mq", "proxy", 5, first_hostname="mq-1")
    assert resolve("mq-2", [theirs, older]) == []


def test_running_task_never_gets_a_foreign_service_for_a_removed_one():
    table, feed = build_table([SHOP_DB, WIKI_DB])
    old, new = (Asker(key, build_links("proxy wiki", 250), stack="wiki") for key in "ab")
    table.set_asker(old)
    feed.send(removed_service_ids=["wiki_db"])
    table.set_asker(new)
    assert table.resolve_name(old, "db") is table.resolve_name(old, "tasks.db") is None
    assert table.resolve_name(old, "db.proxy") == table.resolve_name(new, "db") == ["10.0.1.10"]
    feed.send(WIKI_DB)
    assert table.resolve_name(old, "db") == ["10.0.3.30"]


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


def test_deployer_takes_no_name_from_another_stack() -> None:
    taker = build_service("shop_db", "proxy", 10, ("api.example.com", READY), confined=True)
    taker.services[0].networks[0].aliases.extend(["mq-1", "blog_db", "pay.example.com"])
    blog = build_service("blog_db", "proxy", 20, ("mq-1", READY))
    for name, expected in ("db", 20), ("blog_db", 20), ("mq-1", 21), ("shop_db", 10):
        assert resolve(name, [taker, blog]) == [f"10.0.1.{expected}"]
    assert resolve("db", [taker]) == ["10.0.1.10"]
    for name in ("api.example.com", "pay.example.com"):
        assert resolve(name, [taker]) == []
        assert resolve(name, [taker], "shop_web")


@pytest.mark.parametrize("confined", [True, False])
def test_older_service_does_not_get_a_late_name(confined: bool) -> None:
    late = {"confined": confined, "late_names": ["proxy/api"]}
    shop = build_service("shop_api", "proxy", 10, ("tasks.api", READY), **late)
    bank = build_service("bank_api", "proxy", 20, ("b", READY), confined=confined)
    assert resolve("API", [shop, bank]) == ["10.0.1.20"]
    assert resolve("tasks.api", [shop, bank]) == ["10.0.1.21"]
    assert resolve("api", [shop, bank], "shop_web") == ["10.0.1.10"]
    for name in ("api", "tasks.api", "api.proxy"):
        assert bool(resolve(name, [shop])) is not confined


def test_placeholders_in_a_hostname_take_no_name() -> None:
    tasks = ((name, READY) for name in ("mq", "tasks.api", "bank_api"))
    shop = build_service("shop_app", "proxy", 10, *tasks, confined=True)
    bank = build_service("bank_q", "proxy", 20, ("mq", READY), confined=True, first_hostname="mq")
    assert resolve("mq", [shop, bank]) == ["10.0.1.21"]
    assert resolve("tasks.api", [shop]) == resolve("bank_api", [shop]) == []
    assert resolve("mq", [shop]) == []


def test_stalled_update_does_not_free_an_old_hostname() -> None:
    shop = build_service("shop_q", "proxy", 10, ("mq", READY), confined=True, first_hostname="new")
    assert resolve("mq", [shop]) == []
    assert resolve("mq", [shop], "shop_web")


def test_only_the_own_stack_reserves_a_dropped_alias() -> None:
    table, feed = build_table([SHOP_DB, build_service("wiki_db", "proxy", 5)])
    wiki, blog = (Asker(key, build_links("proxy", 250), stack=key) for key in ("wiki", "blog"))
    for asker in wiki, blog:
        table.set_asker(asker)
        assert table.resolve_name(asker, "db") == ["10.0.1.5"]
    renamed = build_service("wiki_db", "proxy", 5)
    renamed.services[0].networks[0].aliases[:] = ["pg"]
    feed.send(renamed)
    assert table.resolve_name(wiki, "db") is None
    assert table.resolve_name(blog, "db") == ["10.0.1.10"]


def test_task_finds_no_peers_in_another_stack() -> None:
    hosts = {"shop_es": 10, "wiki_es": 20}
    table, _ = build_table([build_service(key, "proxy", hosts[key], ("a", READY)) for key in hosts])
    own = {("proxy", "es"): "10.0.1.250"}
    asker = Asker("t", build_links("proxy", 250), stack="wiki", own_address_by_name=own)
    assert table.resolve_name(asker, "es") == ["10.0.1.250", "10.0.1.21"]
