"""A store of an older level is converted once, and no task restarts or loses its password."""

import pytest

from swarm import api, migrations
from swarm.manager.core.alerts.problems import problems_of_cluster
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks.stack_rollback import rollback
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Store
from swarm.manager.core.store.domains import find_domain_address
from swarm.manager.core.store.objects import replacement_of
from swarm.migrations.from_0_4.domains import convert_domains
from swarm.migrations.from_0_4.routes import move_container_middlewares
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import gather_labels
from swarm.model.networks.routers import EXCEPT
from swarm.model.services.updates import is_paused
from tests.support.cores.routed_cluster import create_network
from tests.support.cores.stacks_with_users import StacksWithDomains, site_of
from tests.support.upgrades.old_labels import (
    BY_HAND,
    GENERATED,
    OLD_ADDON,
    ONE_PATH,
    ROUTERS,
    WHOLE_SITE,
    old_site,
)
from tests.support.users import ROOT

STICKY = {"traefik.http.services.shop_web-80.loadbalancer.sticky.cookie": "true"}


class OldCluster(StacksWithDomains):
    """Its store takes rows as they are until `restart`. Its node stays old until `upgrade`."""

    def __init__(self, level: int) -> None:
        super().__init__()
        create_network(self, "traefik-public")
        row = copy_with(self.store.cluster(), feature_level=level)
        self.apply([api.Transaction(changes=[replacement_of(row)])])

    def restart(self) -> None:
        pieces = self.store.snapshot(self.index, self.term, api.ConfState()).pieces()
        self.store = Store.restore(pieces, check_mutation=True)
        self.store.start_converting(migrations.convert_row)
        self.fail_over()

    def upgrade(self) -> None:
        engine = api.EngineDescription(feature_level=FEATURE_LEVEL)
        self.change_node("n1", lambda row: row.description.engine.MergeFrom(engine))

    def release(self, spec: api.ServiceSpec, stack: str = "shop") -> None:
        if self.level < FEATURE_LEVEL:
            self.deploy_as_older_version(stack, spec)
        else:
            self.deploy(ROOT, stack, spec)
        self.pass_time(30)

    @property
    def site(self) -> api.ServiceSpec:
        return self.store.current_spec(self.id_of("shop_web"))

    @property
    def level(self) -> int:
        return self.store.cluster().feature_level


@pytest.fixture(params=[4, 5])
def cluster(request) -> OldCluster:
    return OldCluster(request.param)


def list_middlewares(spec: api.ServiceSpec) -> list[list[str]]:
    return [list(one.middlewares) for one in spec.domains]


@pytest.mark.parametrize("is_on_container", [False, True])
def test_password_of_a_site_stays_without_new_tasks(cluster, is_on_container: bool) -> None:
    spec = old_site(GENERATED, WHOLE_SITE) if is_on_container else old_site(GENERATED | WHOLE_SITE)
    cluster.release(spec)
    task, revision = cluster.task_of("shop_web"), cluster.store.service_by_name("shop_web").revision
    cluster.restart()
    cluster.upgrade()
    row = cluster.store.service_by_name("shop_web")
    assert (cluster.level, row.revision) == (FEATURE_LEVEL, revision)
    assert list_middlewares(cluster.site) == [["auth"], ["auth"]]
    assert find_domain_address(cluster.store, row)
    scaled = copy_with(cluster.site)
    scaled.replicated.replicas = 2
    cluster.release(scaled)
    assert task.id in [one.id for one in cluster.running(row.id)]
    cluster.store.check()


def test_rollback_reaches_a_release_from_before_the_upgrade(cluster) -> None:
    cluster.release(old_site(GENERATED, WHOLE_SITE))
    cluster.release(site_of("shop_web", "a.test:81", middlewares=["sso"]))
    cluster.restart()
    cluster.upgrade()
    request = api.RollbackStackRequest(name="shop")
    cluster.request(rollback(cluster.store, request, cluster.ids, cluster.now_ns, "")[0])
    assert list(cluster.site.domains) == [api.Domain(name="a.test", port=80, middlewares=["sso"])]


def test_converted_site_with_a_router_survives_a_rollback(cluster) -> None:
    cluster.release(old_site(GENERATED | ONE_PATH))
    cluster.restart()
    cluster.upgrade()
    converted, newer = cluster.site, copy_with(cluster.site)
    newer.task.container.image = "newer"
    cluster.release(newer)
    request = api.RollbackStackRequest(name="shop")
    cluster.write(ROOT, lambda: rollback(cluster.store, request, cluster.ids, 0, "")[0])
    assert converted.domains
    assert cluster.site == converted


def test_rollback_reaches_routers_that_no_domain_can_replace(cluster) -> None:
    cluster.release(old_site(GENERATED | STICKY, WHOLE_SITE))
    cluster.release(site_of("shop_web", ""))
    cluster.restart()
    cluster.upgrade()
    request = api.RollbackStackRequest(name="shop")
    cluster.request(rollback(cluster.store, request, cluster.ids, cluster.now_ns, "")[0])
    assert cluster.level == FEATURE_LEVEL
    assert gather_labels(cluster.site).items() >= WHOLE_SITE.items()


def test_service_that_0_5_0_has_converted_keeps_its_tasks() -> None:
    cluster = OldCluster(5)
    cluster.release(old_site(GENERATED, WHOLE_SITE))
    key, task = cluster.id_of("shop_web"), cluster.task_of("shop_web")
    converted = convert_domains(move_container_middlewares(cluster.site), [])
    converted.task.CopyFrom(cluster.site.task)
    cluster.update_service(key, converted)
    cluster.restart()
    assert cluster.site.task == converted.task  # A leader of 0.5.0 may get this spec back.
    for replicas in (2, 3):
        scaled = copy_with(cluster.site)
        scaled.replicated.replicas = replicas
        cluster.request(service.update(cluster.store, key, 0, scaled, ""))
        cluster.upgrade()
        cluster.pass_time(30)
        assert task.id in [one.id for one in cluster.running(key)]
    assert f"{ROUTERS}.shop_web-80.middlewares" not in cluster.site.task.container.labels


def test_hand_written_routes_change_only_if_0_4_0_changed_them(cluster) -> None:
    cluster.release(old_site(BY_HAND | ONE_PATH))
    before, level = cluster.site, cluster.level
    cluster.restart()
    cluster.upgrade()
    assert (cluster.level, cluster.site == before) == (FEATURE_LEVEL, level == 5)


def test_earlier_revision_keeps_its_protected_path(cluster) -> None:
    cluster.release(old_site(BY_HAND | ONE_PATH))
    cluster.release(site_of("shop_web", ""))
    cluster.restart()
    cluster.upgrade()
    earlier = cluster.store.spec(cluster.id_of("shop_web"), 2)
    assert EXCEPT in earlier.annotations.labels[f"{ROUTERS}.by_hand.rule"]


@pytest.mark.parametrize("protected", [ONE_PATH, {}])
@pytest.mark.parametrize("rule", ["HostRegexp(`^.+[.]a-very-long-name.test$`)", "Host(`*.test`)"])
def test_deployment_cannot_raise_a_wildcard(cluster, rule: str, protected) -> None:
    spec = old_site({"traefik.enable": "true"}, {f"{ROUTERS}.all.rule": rule} | protected)
    cluster.release(spec)
    cluster.restart()
    cluster.upgrade()
    with pytest.raises(InvalidRequest, match="priority"):
        cluster.release(spec)
    spec.task.container.labels[f"{ROUTERS}.all.priority"] = "2"
    cluster.release(spec)


def test_old_proxy_cannot_return_to_converted_sites(cluster) -> None:
    cluster.release(old_site(GENERATED))
    cluster.release(site_of("traefik_traefik", "", OLD_ADDON), "traefik")
    cluster.restart()
    cluster.upgrade()
    (proxy := site_of("traefik_traefik", "")).task.networks.add(network_id="swarm-proxy")
    cluster.release(proxy, "traefik")
    assert cluster.site.domains
    request = api.RollbackStackRequest(name="traefik")
    with pytest.raises(InvalidRequest, match="need the add-on https"):
        cluster.write(ROOT, lambda: rollback(cluster.store, request, cluster.ids, 0, "")[0])


def test_release_of_a_removed_service_is_converted(cluster) -> None:
    cluster.release(old_site(GENERATED))
    cluster.release(site_of("shop_other", ""))
    key = cluster.id_of("shop_web")
    cluster.remove_service(key)
    cluster.restart()
    cluster.upgrade()
    assert cluster.store.spec(key, 2).domains


def test_path_is_protected_before_all_nodes_are_upgraded(cluster) -> None:
    cluster.release(old_site(BY_HAND, ONE_PATH))
    cluster.restart()
    assert EXCEPT in gather_labels(cluster.site)[f"{ROUTERS}.by_hand.rule"]
    # An older leader may store such a spec again.
    spec = old_site(BY_HAND, ONE_PATH)
    cluster.add_rows(api.ServiceRevision(id="x.1", service_id="x", revision=1, spec=spec))
    assert EXCEPT in gather_labels(cluster.store.spec("x", 1))[f"{ROUTERS}.by_hand.rule"]


def test_deployment_cannot_drop_a_converted_protection(cluster) -> None:
    cluster.release(spec := old_site(BY_HAND, ONE_PATH))
    cluster.restart()
    cluster.upgrade()
    with pytest.raises(InvalidRequest, match=r"by_hand to admin.*admin\.priority=37\."):
        cluster.release(spec)
    spec.task.container.labels[f"{ROUTERS}.admin.priority"] = "37"
    cluster.release(spec)
    assert dict(cluster.site.annotations.labels).items() >= BY_HAND.items()


def test_new_service_is_stored_as_it_was_written(cluster) -> None:
    cluster.restart()
    cluster.upgrade()
    cluster.release(old_site(GENERATED | ONE_PATH))
    assert dict(cluster.site.annotations.labels).items() >= GENERATED.items()


@pytest.mark.parametrize(
    ("labels", "other", "advice"),
    [
        (STICKY, None, "no domain can have. Deploy it again"),
        ({}, site_of("proxy_traefik", "", OLD_ADDON), "in the place of proxy_traefik"),
        ({}, site_of("blog_web", "a.test:80"), "because blog_web has it"),
    ],
)
def test_obstacle_keeps_the_level_and_the_password(cluster, labels, other, advice: str) -> None:
    cluster.release(old_site(GENERATED | WHOLE_SITE | labels))
    if other:
        cluster.release(other, other.annotations.name.partition("_")[0])
    cluster.restart()
    cluster.upgrade()
    assert cluster.level < FEATURE_LEVEL
    assert gather_labels(cluster.site).items() >= WHOLE_SITE.items()
    texts = " ".join(one.text for one in problems_of_cluster(cluster.store, cluster.now_ns))
    assert "shop_web isn't converted" in texts
    assert advice in texts
    if other:
        cluster.remove_service(cluster.id_of(other.annotations.name))
    else:
        cluster.release(site_of("shop_web", "a.test:80"))
    assert cluster.site.domains
    assert (cluster.level, cluster.store.cluster().level_obstacle) == (FEATURE_LEVEL, "")


def test_old_proxy_of_0_5_0_got_all_labels_changed() -> None:
    cluster = OldCluster(5)
    cluster.release(old_site(BY_HAND | ONE_PATH))
    cluster.release(site_of("proxy_traefik", "", OLD_ADDON), "proxy")
    cluster.restart()
    assert EXCEPT in cluster.site.annotations.labels[f"{ROUTERS}.by_hand.rule"]


@pytest.mark.parametrize("fault", ["restart", "drop"])
def test_lost_conversion_is_repeated(cluster, fault: str) -> None:
    cluster.release(old_site(GENERATED | WHOLE_SITE))
    cluster.restart()
    cluster.slow = True
    cluster.upgrade()
    assert cluster.in_flight
    assert not cluster.site.domains
    getattr(cluster, fault)()
    cluster.run()
    assert (cluster.level, list_middlewares(cluster.site)) == (FEATURE_LEVEL, [["auth"]] * 2)


def test_paused_update_stays_paused(cluster) -> None:
    cluster.release(spec := old_site(GENERATED))
    spec.task.container.image = "bad"
    cluster.deploy(ROOT, "shop", spec)
    row = copy_with(cluster.store.service_by_name("shop_web"))
    row.update.state = api.UPDATE_STATE_PAUSED
    cluster.apply([api.Transaction(changes=[replacement_of(row)])])
    cluster.restart()
    cluster.upgrade()
    assert cluster.site.domains
    assert is_paused(cluster.store.service_by_name("shop_web"))


def test_encrypted_network_replaces_no_task(cluster) -> None:
    old = copy_with(new := copy_with(cluster.site))
    old.task.networks[0].encrypted = True
    cluster.update_service(key := cluster.id_of("shop_web"), old)
    cluster.pass_time(30)
    task = cluster.task_of("shop_web")
    cluster.restart()
    cluster.upgrade()
    cluster.request(service.update(cluster.store, key, 0, new, ""))
    assert cluster.task_of("shop_web").id == task.id


def test_drills_findings_are_forgotten(cluster) -> None:
    notices = [api.Notice(problem_id=key) for key in ("drill:x", "node:x")]
    cluster.add_rows(api.Channel(id="c", name="ops", notices=notices))
    cluster.restart()
    assert list(cluster.store.get(api.Channel, "c").notices) == notices[1:]


@pytest.mark.parametrize(("name", "is_late"), [("a", False), ("a", True), ("b", False)])
def test_log_entry_that_lost_a_race_stays_rejected(name: str, is_late: bool) -> None:
    cluster = OldCluster(4)
    cluster.restart()
    version = cluster.store.store_version

    def add(key: str, name: str, checked: int) -> int:
        row = api.ServiceRevision(id=f"{key}.1", service_id=key, revision=1)
        row.added_proxy_names.append(name)
        row.checked_at_version = checked
        return cluster.apply([objects.create(row, "")]).results[0].code

    assert add("first", "a", version) == api.RESULT_OK
    is_race = name == "a" and not is_late
    assert (add("second", name, version + is_late) == api.RESULT_VERSION) == is_race
    cluster.restart()
    assert cluster.store.spec("first", 1) is not None
