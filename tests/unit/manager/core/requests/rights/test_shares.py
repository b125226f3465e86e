"""Stacks get a fair share of what they share, and a name stays with its owner.

See docs/design/security.md.
"""

import asyncio
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.gateways.certificates.domains import DOMAINS_MAX
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core.controlapi import objects, secrets_configs, service
from swarm.manager.core.errors import InvalidRequest, Refused
from swarm.manager.core.requests.rights import check_shares
from swarm.manager.core.store import capacity
from swarm.model.limits import CERTIFICATES_MAX
from swarm.model.messages import copy_with
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.stacks_with_users import StacksWithUsers, named, spec_of
from tests.support.users import ROOT

NOWHERE = "task {placement {constraints: 'node.hostname==nowhere'}}"
ON_PROXY = "task {networks {network_id: 'proxy'}}"
ONE_CPU = "task {resources {reservations {nano_cpus: 1000000000}}}"


def labels(pairs: dict[str, object]) -> str:
    entries = (f"labels {{key: '{key}' value: '{value}'}}" for key, value in pairs.items())
    return f"annotations {{{' '.join(entries)}}}"


def up_to(replicas: int) -> str:
    return labels({"swarm.autoscale.cpu": 1, "swarm.autoscale.max": replicas})


@pytest.fixture
def cluster() -> StacksWithUsers:
    return StacksWithUsers()


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("replicated {replicas: 1000}", "1000 replicas. Its share is 999,"),
        ("replicated_job {total_completions: 1000}", "1000 replicas"),
        (up_to(1000), "1000 replicas"),
        (ONE_CPU + "replicated_job {total_completions: 9 max_concurrent: 3}", "3 reserved CPUs"),
        ("task {resources {reservations {nano_cpus: 2500000000}}}", "2.5 reserved CPUs"),
        (f"task {{resources {{reservations {{memory_bytes: {5 << 30}}}}}}}", "5120 MiB"),
        (up_to(126) + ON_PROXY, "127 addresses on the network proxy"),
        ("".join(f"endpoint {{ports {{target_port: {n + 1}}}}}" for n in range(1385)), "ports"),
    ],
    ids=lambda text: text[:20],
)
def test_deployer_gets_half_of_what_is_left(cluster, text: str, words: str) -> None:
    remove(cluster, "shop_web")
    with pytest.raises(Refused, match=words):
        cluster.deploy(cluster.deployer, "shop", spec_of("shop_big", text))


@pytest.mark.parametrize(
    ("limit", "words"),
    [("NETWORKS_MAX", "2 networks"), ("SPECS_BYTES_MAX", "settings"), ("STORE_BYTES_MAX", "store")],
)
def test_stack_above_its_share_deploys_again(cluster, monkeypatch, limit: str, words: str) -> None:
    monkeypatch.setattr(capacity, "SPECS_BYTES_PER_NODE_MAX", 0)
    monkeypatch.setattr(capacity, "STORE_BYTES_PER_NODE_MAX", 0)
    monkeypatch.setattr(capacity, limit, cluster.store.size + 5000 if words == "store" else 5)
    with pytest.raises(Refused, match=words):
        cluster.deploy(cluster.deployer, "pr-1", spec_of("pr-1_web"))
    newer = spec_of("shop_web", "task {container {image: 'nginx:newer'}}")
    cluster.deploy(cluster.deployer, "shop", newer)


def test_certificates_have_a_share(cluster, monkeypatch) -> None:
    assert CERTIFICATES_MAX == DOMAINS_MAX
    monkeypatch.setattr(capacity, "CERTIFICATES_MAX", 4)
    allow_domains(cluster)
    sites = spec_of("shop_sites")
    sites.domains.extend(api.Domain(name=f"s{n}.shop.test", port=80) for n in range(3))
    lease = api.ConfigSpec(annotations=named("lease", **{"swarm.certificate": ""}), data=b"x")
    cluster.write(ROOT, lambda: secrets_configs.create(cluster.store, lease, cluster.ids, ""))
    with pytest.raises(Refused, match="3 certificates"):
        check_creation(cluster, sites)
    del sites.domains[0]
    check_creation(cluster, sites)


def check_creation(cluster: StacksWithUsers, spec: api.ServiceSpec) -> None:
    made = service.create(cluster.store, spec, cluster.ids, "")
    check_shares(cluster.store, cluster.user_of(cluster.deployer), made)


def check_row(cluster: StacksWithUsers, row) -> None:
    check_shares(cluster.store, cluster.user_of(cluster.deployer), objects.create(row, ""))


def test_only_subnets_from_the_pool_count(cluster) -> None:
    for key, fields in ("a", {"subnet": "172.20.0.0/24"}), ("b", {"ingress": True}):
        spec = api.NetworkSpec(annotations=named(f"shop_{key}"), **fields)
        check_row(cluster, api.Network(id=key, spec=spec, subnet="10.0.0.0/8"))
    with pytest.raises(Refused, match=f"{2**24 + 256} addresses of the pool"):
        check_row(cluster, api.Network(id="c", subnet="10.0.0.0/8"))


def test_each_kind_of_transfer_has_a_share(cluster, monkeypatch) -> None:
    monkeypatch.setattr(capacity, "TRANSFERS_MAX", 7)
    owners = (
        {"name": "shop", "is_stack": True},
        {"name": "shop_db"},
        {"name": "pr-1_a"},
        {"name": "shops", "is_stack": True},
    )
    for number, owner in enumerate(owners):
        cluster.add_rows(api.Transfer(id=str(number), kind=api.TRANSFER_KIND_BACKUP, owner=owner))
    check_row(cluster, api.Transfer(id="t", kind=api.TRANSFER_KIND_RESTORE))
    with pytest.raises(Refused, match=r"4 recent transfers .* share is 3, .* goes to stack shop\."):
        check_row(cluster, api.Transfer(id="t", kind=api.TRANSFER_KIND_BACKUP))


def test_images_and_unowned_rows_shrink_the_stores_share(cluster, monkeypatch) -> None:
    monkeypatch.setattr(capacity, "STORE_BYTES_PER_NODE_MAX", 0)
    monkeypatch.setattr(capacity, "STORE_BYTES_MAX", 1_000_000)
    config = api.Config(id="c", spec={"data": bytes(300_000)})
    cluster.add_rows(api.Image(id="i", user_id=cluster.deployer.user_id, os="x" * 100_000))
    check_row(cluster, config)
    cluster.add_rows(api.Channel(id="ch", name="chat", url="x" * 300_000))
    with pytest.raises(Refused, match="most goes to images"):
        check_row(cluster, config)


def test_admins_job_claims_no_cpu_and_global_service_one(cluster) -> None:
    cluster.add_node("n2")
    modes = {
        "bank_job": "replicated_job {total_completions: 2 max_concurrent: 2}",
        "bank_all": "global_service {}",
    }
    cluster.deploy(ROOT, "bank", *(spec_of(name, ONE_CPU + mode) for name, mode in modes.items()))
    with pytest.raises(Refused, match=r"have 4 reserved CPUs\. Its share is 3\.5, .* leave\."):
        cluster.deploy(cluster.deployer, "shop", spec_of("shop_big", ONE_CPU + up_to(4)))


@pytest.mark.parametrize(
    "state",
    [
        {"held": True},
        {"stable_revision": 1},
        {"update": {"state": api.UPDATE_STATE_UPDATING}},
        {"task_revision": 1, "run": {"number": 1, "state": api.RUN_STATE_RUNNING}},
    ],
)
def test_former_spec_counts_only_while_it_can_run(cluster, state: dict) -> None:
    for revision, replicas in (1, 900), (2, 1):
        spec = spec_of("shop_s", up_to(replicas))
        cluster.add_rows(
            api.ServiceRevision(id=f"s.{revision}", service_id="s", revision=revision, spec=spec)
        )
    cluster.add_rows(api.Service(id="s", name="shop_s", revision=2, previous_revision=1))
    check_creation(cluster, spec_of("shop_more", up_to(900)))
    row = copy_with(cluster.store.service("s"))
    row.MergeFrom(api.Service(**state))
    cluster.apply([objects.replace(row, "")])
    with pytest.raises(Refused, match="1801 replicas"):
        check_creation(cluster, spec_of("shop_more", up_to(900)))


def test_all_stacks_of_a_deployer_have_one_share(cluster) -> None:
    cluster.deploy(cluster.deployer, "pr-1", spec_of("pr-1_web", up_to(998)))
    with pytest.raises(Refused, match="1000 replicas"):
        cluster.deploy(cluster.deployer, "pr-2", spec_of("pr-2_web"))
    other = cluster.add_user("blog", stacks=["blog"])
    cluster.deploy(other, "blog", spec_of("blog_web", up_to(500)))
    cluster.deploy(ROOT, "wiki", spec_of("wiki_web", up_to(500)))
    with pytest.raises(InvalidRequest, match="Most go to stack pr-1"):
        cluster.deploy(ROOT, "more", spec_of("more_web"))


def test_global_service_counts_for_each_node(cluster) -> None:
    cluster.add_node("n2")
    text = "global_service {} task {resources {reservations {nano_cpus: 3000000000}}}"
    with pytest.raises(Refused, match="6 reserved CPUs"):
        cluster.deploy(cluster.deployer, "shop", spec_of("shop_all", text))


def test_large_stack_shrinks_but_does_not_roll_back(cluster) -> None:
    cluster.deploy(ROOT, "shop", spec_of("shop_web", up_to(1900)))
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", up_to(1500)))
    key = cluster.id_of("shop_web")
    with pytest.raises(Refused, match="1900 replicas"):
        cluster.write(cluster.deployer, lambda: service.rollback(cluster.store, key, 0, 0, ""))


def test_unfinished_update_keeps_room_for_its_rollback(cluster) -> None:
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", up_to(900)))
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", NOWHERE))
    with pytest.raises(Refused, match="1800 replicas"):
        cluster.deploy(cluster.deployer, "pr-1", spec_of("pr-1_web", up_to(900)))


def test_old_tasks_of_a_stalled_update_keep_their_claim(cluster) -> None:
    slow = f"replicated {{replicas: 4}} update {{parallelism: 1 delay_ns: {10**15}}}"
    reserving = "task {resources {reservations {nano_cpus: 500000000}}}"
    for text in (reserving, "task {force_update: 1}", "task {force_update: 2}"):
        cluster.deploy(cluster.deployer, "shop", spec_of("shop_db", slow + text))
    with pytest.raises(Refused, match=r"2\.5 reserved CPUs"):
        cluster.deploy(cluster.deployer, "pr-1", spec_of("pr-1_web", reserving))


@pytest.mark.parametrize("hangs_up", [False, True])
async def test_concurrent_requests_get_one_share(cluster, hangs_up: bool) -> None:
    proposed, committed = asyncio.Event(), asyncio.Event()

    async def propose(transaction: api.Transaction) -> api.Result:
        proposed.set()
        await committed.wait()
        return cluster.apply([transaction]).results[0]

    calls = ControlRequests(SimpleNamespace(store=cluster.store, propose=propose), None)

    async def create(name: str) -> None:
        made = service.create(cluster.store, spec_of(name, up_to(900)), cluster.ids, "")
        await calls.commit(cluster.deployer, "", lambda: made)

    first, second = (asyncio.create_task(create(name)) for name in ("shop_a", "shop_b"))
    await proposed.wait()
    if hangs_up:
        first.cancel()
    committed.set()
    with pytest.raises(Refused):
        await second


def remove(cluster: StacksWithUsers, name: str) -> None:
    cluster.write(ROOT, lambda: objects.remove(cluster.store, api.Service, cluster.id_of(name), ""))
